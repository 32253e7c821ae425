"""Recognizes files by their first bytes, and says what to do with those that `kvclient import` cannot read."""

from __future__ import annotations

import re
from pathlib import Path

HEAD_BYTES = 1024
RDB_MAGIC = re.compile(rb"REDIS(\d{4})|VALKEY(\d{3})")
"""Valkey uses its own name since 9.0. The digits are the RDB version."""

LOAD_AOF = (
    "Import the directory that has all parts and the manifest, which is usually `appendonlydir`. With Redis 6 or "
    "earlier, send the server SAVE, and import the dump.rdb that it writes"
)
_AOF_FLAG = re.compile(rb"\xfa(?:\x0caof-preamble|\x08aof-base)\xc0\x01")
"""The header field that a server sets in an RDB snapshot which is only the beginning of an AOF."""
_COMMANDS = re.compile(rb"(?:#TS:\d+\r\n)?\*\d+\r\n\$\d+\r\n")
_MANIFEST = re.compile(rb"file \S+ seq \d+ type [bhi]")
_KVNODE = re.compile(rb"\A[^{]{0,64}kvnode (?:backup|checkpoint)")
_COMPRESSORS = {b"\x1f\x8b": "gzip", b"\x28\xb5\x2f\xfd": "zstd", b"\xfd7zXZ": "xz", b"BZh": "bzip2"}
_RESTORE = "Use `kvnode restore`, which creates a new cluster from it"


def why_unusable(head: bytes) -> str | None:
    """Return the rest of a sentence about a file that is known to be neither an RDB file nor JSON Lines."""
    if RDB_MAGIC.match(head):
        if _AOF_FLAG.search(head):
            return f"is the beginning of an append-only file (AOF), whose later writes would be lost. {LOAD_AOF}"
        return None
    if _COMMANDS.match(head) or _MANIFEST.match(head):
        return f"is part of an append-only file (AOF). {LOAD_AOF}"
    if _KVNODE.match(head):
        return f"is a kvnode backup. {_RESTORE}"
    for magic, program in _COMPRESSORS.items():
        if head.startswith(magic):
            return f"is compressed. Decompress it with `{program} -d`, and import the result"
    if head.startswith(b"PK\x03\x04") or (head[257:263] in (b"ustar\0", b"ustar ") and b"\0" in head[:257]):
        return "is an archive. Unpack it, and import the dump.rdb or JSON Lines file in it"
    return None


def is_database_file(head: bytes) -> bool:
    """Whether the file is an RDB file, part of an AOF, or a kvnode backup or checkpoint."""
    return any(pattern.match(head) for pattern in (RDB_MAGIC, _COMMANDS, _MANIFEST, _KVNODE))


def describe_directory(path: Path) -> str:
    """Return the rest of a sentence about a directory that was given instead of a file."""
    if any(path.glob("*.aof")) or any(path.glob("*.manifest")) or any(path.glob("appendonlydir")):
        return f"is a directory with an append-only file (AOF). {LOAD_AOF}"
    if any(path.glob("identity")):
        return f"is a kvnode data directory. {_RESTORE}"
    return "is a directory. Name the dump.rdb or JSON Lines file itself"
