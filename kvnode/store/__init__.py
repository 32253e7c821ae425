"""Keys, values and the commands on them. This package is deterministic: it has no clock, disk or network.

commands/       the handlers, by Redis group
execution/      what handlers build on: declarations, argument parsing, blocking and long commands (slicing.py)
types/          the value types: their log entries, dumps and digests

command_table   finds the declaration for a request
running         runs long writes, and the commands inside a transaction or script
evaluation      how the leader executes writes
view            what reads see; copies and snapshots for long reads
keyspace        applies log entries, using the primitives of `contents`
verbs           tells readers of the log what an entry adds and removes
contents        all databases, and the primitives that change the selected one
journal         the leader's undo journal
database        the keys of one database, with their expiry times and a sorted index
table           the mapping that holds keys, expiry times and the elements of collections
sequence        the chunks that hold the elements of a list
"""
