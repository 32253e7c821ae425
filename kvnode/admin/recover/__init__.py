"""Brings keys back into a running cluster.

recovery.py   the steps of `kvnode recover`
folder.py     keeps saved logs and plans, so that a recovery can be continued
history.py    finds the requested point in a source
deletions.py  lists the flushes and deletions in a log
undo.py       replays a log without some of its deletions
plan.py       chooses the keys to write
values.py     converts a key's entries into a command, or into the pieces of an import
writer.py     writes each key at most once
"""
