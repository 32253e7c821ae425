"""Reads past data for `restore`, `recover`, `verify` and `inspect-log`, from a backup, a data directory or an archive.

places.py         opens a source, and gives the three kinds one interface
restore_point.py  finds the entry at which a point-in-time recovery stops
conflicts.py      refuses sources that do not belong together, and chooses among the others
state_at.py       rebuilds one past state for `inspect-log`, also from a log that is corrupt elsewhere
"""
