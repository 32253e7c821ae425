"""Detection and repair of corruption in a data directory.

survey.py   lists everything that is wrong with a data directory and determines what startup does about it
origin.py   finds the checkpoint from which recovery starts
runs.py     reads a possibly corrupt segment file as runs of valid records
layout.py   selects the runs that form the log, and tells gaps from torn writes
damaged.py  opens a log with gaps so that it can be repaired from peers
filler.py   fills one gap with fetched records
draft.py    writes and verifies a replacement segment file, then renames it into place
demote.py   makes a node a non-voter and truncates its log so that it can resync from a leader
scrub.py    verifies the records of an open log and locates the bytes to rewrite
"""
