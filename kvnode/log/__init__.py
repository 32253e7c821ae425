"""The write-ahead log (WAL) and the other files in a node's data directory.

Start with record.py (the format), recovery.py (opening the log) and wal.py (writing to it).

    repair/    detects corruption, distinguishes it from torn writes, and repairs it
    viewing/   reads a log without locking it, for tools such as `kvnode inspect-log`

docs/reference/LOG_FORMAT.md describes every file in a data directory.
"""
