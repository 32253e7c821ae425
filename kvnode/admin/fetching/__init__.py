"""Fetches records and checkpoints from running members, for backups, the archive, `recover` and `repair`.

fetcher.py      moves from member to member until one answers
client_port.py  asks one member with BACKUP
peer_port.py    asks one member as another node would
errors.py       what can go wrong at either port

Safety: Nothing here verifies a record. Each caller proves that its records are committed, or fit a gap in its log.
"""
