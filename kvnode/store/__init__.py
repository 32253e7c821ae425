"""Keys, values and the commands on them. This package is deterministic: it has no clock, disk or network.

table       the mapping that holds keys, expiry times and the elements of collections
sequence    the chunks that hold the elements of a list
database    the keys of one database, with their expiry times and a sorted index
contents    all databases, and the primitives that change the selected one
journal     the leader's undo journal
keyspace    applies log entries, using those primitives
view        what reads see; snapshots for reads that take several turns
evaluation  how the leader executes writes
types/      one module per value type: its log entries, dump and digest
commands/   one module per command group
"""
