"""Lists and corrupts the checkpoints of an in-process node."""

from __future__ import annotations

from kvnode.log.checkpoint import checkpoint_path, checkpoint_seqs
from tests.support.small_cluster import DIRECTORY, Host


def seqs(host: Host) -> list[int]:
    return checkpoint_seqs(host.disk, DIRECTORY)


def corrupt(host: Host, seq: int) -> None:
    path = checkpoint_path(DIRECTORY, seq)
    data = bytes(host.disk.file(path).data)
    host.disk.put(path, data[:-60] + bytes([data[-60] ^ 1]) + data[-59:])
