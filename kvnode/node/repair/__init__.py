"""Detection of corrupt or diverged logs, and their repair from peers.

repair.py          builds the components of a serving node
scrubber.py        finds and repairs corruption while the node is serving
repair_mode.py     repairs gaps that were found at startup, while the node is offline
divergence.py      detects diverged logs and makes the node that disagrees with the quorum resync
record_fetcher.py  requests records and checkpoints from peers
record_server.py   answers those requests, and keeps what they still need (pins.py)
transfer.py        copies a checkpoint between members
"""
