"""Reads and compares past data for all tools. Start with places.py, which says how a point is read.

point.py          the seq, time or age that the operator asks for
places.py         reads a point from a backup, a data directory, an archive or a running cluster
history.py        the result: a state and the records after it, and their replay (narrow.py leaves out other keys)
relation.py       says how two histories relate, and so recognizes a clone
conflicts.py      chooses among several histories, and refuses those that do not belong together

What the places use:
restore_point.py  turns a time into a seq
backup_file.py    reads and writes backup files (log/backup_format.py defines the format)
data_dir.py       reads a data directory, including one that was copied while its node was running
archive/          reads an archive
choose_node.py    finds a member that has every acknowledged write
download.py       fetches its checkpoint and log as a backup
member_log.py     asks one member about its log, without a download

listed_log.py     reads one state for `inspect-log`, also from a log that is corrupt elsewhere
build.py          writes a state as a backup or a first checkpoint
bootstrap.py      creates a data directory around that checkpoint, for `restore` and `branch`
"""
