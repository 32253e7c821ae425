"""Finds the mistake, and the history that has it.

selection.py  the keys and entries that the operator selects
removals.py   tells what an entry removes
deletions.py  lists the deletions in a log (sketch.py has the little that this needs to know about each key)
flushes.py    finds the flushes, and tells those of a cache from the others
point.py      finds the requested point in a place
sources.py    chooses that place, and saves the cluster's log
clones.py     refuses the history of a clone
"""
