"""The archive: a continuous copy of the committed log in a directory or a bucket.

stores/       directories and object storage
catalog.py    the names of objects, and what a listing shows to be restorable
contents.py   verifies the bytes of runs and checkpoints
folder.py     reads and writes the objects of one cluster

service.py    the loop and the retries of `kvnode archive`
upstream.py   fetches committed records and checkpoints from the members
archiver.py   decides what to upload
pruning.py    merges small runs, and deletes old history

reader.py     reads an archive for `restore`, `recover` and `inspect-log`
checking.py   the report of `kvnode verify`

docs/reference/ARCHIVE.md specifies the format.
"""
