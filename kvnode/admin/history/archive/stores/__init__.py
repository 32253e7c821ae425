"""The places that can hold an archive.

store.py          their common interface and errors
opening.py        chooses the store for a location that the user typed
directory.py      a directory
bucket.py         S3, Google Cloud Storage and Azure Blob Storage
patient.py        lets a reader outlast an outage of its bucket
services.py       checks the environment variables of those services
bucket_errors.py  explains their errors, without secrets
"""
