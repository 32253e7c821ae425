"""Forwarding of client requests from a follower to the leader, so that each command is applied exactly once.

    sender.py     the follower's side: sends requests, and settles those whose reply was lost
    outcomes.py   the record field from which a follower learns what its requests did
    scripts.py    delivers the sources of scripts

service/receiver.py is the leader's side. docs/internals/design/forwarding.md explains the protocol.
"""
