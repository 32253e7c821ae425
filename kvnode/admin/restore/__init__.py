"""Restoring a member of a new cluster from backups or from copied data directories.

restore.py           the steps of `kvnode restore`, and the writes that its result may lack
source_conflicts.py  refuses sources that do not belong together, and chooses among the others
restore_point.py     finds the entry at which a point-in-time recovery stops
bootstrap.py         creates the data directory
"""
