"""The messages between members, apart from those of Raft. peers/wire.py encodes and validates them."""
