"""Reads an archive, which admin/archive writes.

stores/       directories and object storage
names.py      the kinds of objects, and their names
listing.py    lists a bounded window of them
catalog.py    what a listing shows to be restorable (run_list.py holds its runs)
contents.py   verifies the bytes of runs and checkpoints
folder.py     lists and reads the objects of one cluster
histories.py  detects and separates the histories of clones in one folder
reader.py     reads the log and past states from them

docs/reference/ARCHIVE.md specifies the format.
"""
