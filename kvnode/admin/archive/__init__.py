"""`kvnode archive`, which keeps a continuous copy of the committed log in a directory or a bucket.

service.py    the loop and the retries
upstream.py   fetches committed records and checkpoints from the members
archiver.py   decides what to upload
writing.py    stores and deletes objects
guard.py      compares the folder with the cluster, and records a contradiction
patrol.py     notices lost runs
pruning.py    merges small runs, and deletes old history
checking.py   the report of `kvnode verify`

../history/archive reads an archive, and docs/reference/ARCHIVE.md specifies the format.
"""
