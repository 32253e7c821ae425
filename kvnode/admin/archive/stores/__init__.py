"""The places that can hold an archive.

store.py          their common interface and errors
opening.py        chooses the store for a location that the user typed
directory.py      a directory
bucket.py         S3, Google Cloud Storage and Azure Blob Storage
bucket_errors.py  explains the errors of those services, without secrets
"""
