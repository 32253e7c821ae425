"""Runs `kvnode`, but its archiver merges and prunes within seconds.

The file $JOURNAL gets a line for each upload that the bucket has acknowledged, and for each deletion before it is sent.
A test can then tell an object that the archiver has deleted from one that the server has lost.
"""

import os
from hashlib import sha256

from kvnode.__main__ import main
from kvnode.admin.archive import pruning, service
from kvnode.admin.history.archive.stores import bucket


class JournaledStore(bucket.BucketStore):
    def create(self, name, data):
        if is_new := super().create(name, data):
            os.write(journal, f"{name} {sha256(data).hexdigest()}\n".encode())
        return is_new

    def delete(self, names):
        os.write(journal, "".join(f"{name} deleted\n" for name in names).encode())
        super().delete(names)


if __name__ == "__main__":
    journal = os.open(os.environ["JOURNAL"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    bucket.BucketStore, pruning.MERGE_MS, service.UPKEEP_S = JournaledStore, 5000, 0
    main()
