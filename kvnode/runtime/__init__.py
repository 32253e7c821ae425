"""The node's I/O layer: the event loop, sockets, disk threads, clocks, signals and the server log.

The runtime converts I/O into events, passes them to the node in a turn, and performs the outputs that the node returns.
It makes few decisions itself: it reconnects to peers, disconnects clients that do not read their replies, and exits on
an exception in the data path. Start reading at serve.py.
"""
