"""Creating and reading backups.

create.py       the steps of `kvnode backup`
choose_node.py  finds a node that has every acknowledged write
download.py     fetches a backup from a running cluster
replacing.py    decides whether a backup may replace a file, and keeps the old one
source.py       the common interface of backups and data directories: a state and the records after it
file.py         reads and writes backup files (log/backup_format.py defines the format)
data_dir.py     reads a data directory, including one that was copied while its node was running
narrow.py       reduces a source to a few keys
build.py        replays a source into a backup, a checkpoint or a digest
"""
