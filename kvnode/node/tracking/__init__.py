"""CLIENT TRACKING: tells clients when keys that they cache have changed. See docs/internals/design/tracking.md.

tracking.py    all tracking connections of the node; start here
tracker.py     one connection: its modes, and the order of its replies and invalidations
inbox.py       the invalidations that it has yet to be sent
stamps.py      the seq at which each reply was valid
changes.py     the keys that applied records have changed
tables.py      which connections have read a key or follow a prefix
probes.py      the proof that this node is up to date
"""
