"""Read-only access to the log of a running or stopped node, for tools such as `kvnode inspect-log`.

These modules take no lock, continue past corruption, and use bounded memory.

    listing.py    lists the files of a log at one point in time
    reader.py     reads records in order, reports corruption, and follows a growing log
    compare.py    finds the point at which two logs diverge
"""
