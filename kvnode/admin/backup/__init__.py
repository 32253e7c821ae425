"""Creating backups, and restoring a new cluster from a backup or from data directories.

source.py     the common interface of backups and data directories: a state and the records after it
file.py       reads and writes backup files (log/backup_format.py defines the format)
data_dir.py   reads a data directory, including one that was copied while its node was running
download.py   fetches a backup from a running cluster
build.py      replays a source into a backup, a checkpoint or a digest
bootstrap.py  creates the data directory of a member of the restored cluster
"""
