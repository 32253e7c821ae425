"""Parsing and encoding for the client and peer protocols. This package does no I/O and does not interpret commands.

requests.py  parses client requests: RESP arrays and inline commands
refused.py   the placeholder for a request that exceeds a size limit
replies.py   encodes replies as RESP2 or RESP3
frames.py    frames peer messages as length-prefixed msgpack
"""
