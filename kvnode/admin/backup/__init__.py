"""Creates backups, from what ../history reads.

create.py     the steps of `kvnode backup`
replacing.py  decides whether a backup may replace a file, and keeps the old one
"""
