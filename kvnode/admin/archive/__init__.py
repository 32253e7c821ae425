"""The archive: a continuous copy of the committed log in a directory or a bucket.

stores/       directories and object storage
names.py      the kinds of objects, and their names
listing.py    lists a bounded window of them
catalog.py    what a listing shows to be restorable (run_list.py holds its runs)
contents.py   verifies the bytes of runs and checkpoints
folder.py     reads and writes the objects of one cluster
histories.py  detects and separates the histories of clones in one folder

service.py    the loop and the retries of `kvnode archive`
upstream.py   fetches committed records and checkpoints from the members
archiver.py   decides what to upload
guard.py      compares the folder with the cluster, and records a contradiction
patrol.py     notices lost runs
pruning.py    merges small runs, and deletes old history

reader.py     reads an archive for `restore`, `recover` and `inspect-log`
checking.py   the report of `kvnode verify`

docs/reference/ARCHIVE.md specifies the format.
"""
