"""What the nodes report about their cluster. This package is internal, does no I/O, and serves kvnode's tools too.

node_info.py  one node's INFO, with types
view.py       the answers of several nodes, and the leader and the members that follow from them
strangers.py  finds the nodes that belong to another cluster
"""
