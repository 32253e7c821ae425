"""Session commands: those about a connection, the node or the cluster, which the client's own node answers.

Each is declared above its handler, in a module that table.py lists. A handler takes a `Host`, the session and the
arguments. It returns a reply, or a `LongCommand` if the work may take long, and raises CommandError to reject the
command.
"""
