"""Forwarding of client requests from a follower to the leader, so that each command is applied exactly once.

    messages.py   the peer messages
    sender.py     the follower's side: sends requests, and settles those whose reply was lost
    receiver.py   the leader's side: accepts requests and fences
    outcomes.py   the record field from which a follower learns what its requests did
    scripts.py    delivers the sources of scripts

docs/internals/design/forwarding.md explains the protocol.
"""
