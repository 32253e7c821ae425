"""Checkpoint (snapshot) files.

A checkpoint stores the state at one committed seq as the shortest list of entries that recreates it. It is a single
file that is written atomically:

    checkpoints/00000000000000000042.checkpoint
    checkpoints/00000000000000000042.received      received from a peer and not yet installed

The file is a sequence of frames (record.py):

    ["kvnode checkpoint", 1, cluster id, seq, term, checksum, time_ms]    header
    [entry, …] …                                                          blocks of entries
    ["end", blocks, entries, digest]                                      trailer

The header identifies the last record that the checkpoint covers. Keys are sorted bytewise, and a block ends as soon as
it reaches BLOCK_BYTES. The digest is a 16-byte BLAKE2b hash of all bytes before the trailer.

From cluster version 2 on, the format number is 2 and the header ends with the cluster version. Callers see that field
as a first entry ["VERSION", version]. The other entries of PREAMBLE follow it. The keys of database 0 come
next. Those of the other databases follow in order, with each entry wrapped as ["IN", number, entry].

The bytes depend only on the log up to that seq. Nodes can therefore compare digests, and a transfer that started from
one peer can resume from another.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Generator, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import blake2b
from itertools import dropwhile
from pathlib import Path
from typing import Any, Final

import msgpack

from kvnode import versions
from kvnode.log.errors import ForeignLogError
from kvnode.log.files import (
    CHUNK_BYTES,
    Files,
    file_size,
    make_directories,
    read_piece,
    replacing,
    sync_and_evict,
    write_paced,
)
from kvnode.log.mark import RecordEnd
from kvnode.log.record import HEADER_BYTES, PAYLOAD_BYTES_MAX, BadRecord, frame, read_error_to_bad_record, unframe
from kvnode.packing import Packing

DIRECTORY: Final = "checkpoints"
MAGIC: Final = "kvnode checkpoint"
HEADER_TYPES: Final = {1: [str, int, int, int, int], 2: [str, int, int, int, int, int]}
"""The types of the header's fields for each format number."""
PREAMBLE: Final = ("VERSION", "IDENTITY", "MEMBERS", "SETTING", "FUNCTIONLOAD", "SCRIPTLOAD")
"""The entries before the first key."""
BLOCK_BYTES = 64 * 1024
DIGEST_BYTES: Final = 16
ARRAY_HEADER_BYTES_MAX: Final = 5
_PACKED_END: Final[bytes] = msgpack.packb("end")
"""The first item of the trailer, which follows an array header of one byte."""
WHOLE: Final = ".checkpoint"
RECEIVED: Final = ".received"
_NAME: Final = re.compile(r"([0-9]{20})(\.[a-z]+)")


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """A complete, valid checkpoint file.

    `end` identifies the last record that it covers, and `time_ms` is that record's cluster time.
    """

    path: Path
    cluster_id: str
    end: RecordEnd
    time_ms: int
    entries: int
    size: int
    digest: bytes


def checkpoint_path(directory: Path, seq: int, suffix: str = WHOLE) -> Path:
    """Return the path of the checkpoint at `seq` in a data directory."""
    return directory / DIRECTORY / f"{seq:020d}{suffix}"


def checkpoint_seqs(files: Files, directory: Path, suffix: str = WHOLE) -> list[int]:
    """Return the seqs of a data directory's checkpoints in ascending order, based only on the file names."""
    if files.kind(directory / DIRECTORY) is None:
        return []
    found = [_NAME.fullmatch(name) for name in files.listdir(directory / DIRECTORY)]
    return [int(match[1]) for match in found if match is not None and match[2] == suffix]


def write_checkpoint(
    files: Files, directory: Path, cluster_id: str, end: RecordEnd, time_ms: int, entries: Iterable[Sequence[Any]]
) -> Checkpoint:
    """Durably write a checkpoint to a data directory. `entries` are the entries that recreate the state."""
    path = checkpoint_path(directory, end.seq)
    make_directories(files, path.parent)
    with replacing(files, path) as fd:
        return write_state(files, path, fd, cluster_id, end, time_ms, entries)


def write_state(
    files: Files,
    path: Path,
    fd: int | None,
    cluster_id: str,
    end: RecordEnd,
    time_ms: int,
    entries: Iterable[Sequence[Any]],
    start: int = 0,
) -> Checkpoint:
    """Write a checkpoint to an open file at offset `start`. If `fd` is None, only compute the result."""
    writer = _Writer(files, fd, start)
    fields = [cluster_id, end.seq, end.term, end.checksum, time_ms]
    rest = iter(entries)
    first = next(rest, None)
    if first is not None and first[0] == "VERSION":
        writer.write(writer.pack([MAGIC, 2, *fields, first[1]]))
    else:
        writer.write(writer.pack([MAGIC, 1, *fields]))
        if first is not None:
            writer.add(first)
    for entry in rest:
        writer.add(entry)
    writer.end_block()
    digest = writer.digest.digest()
    writer.write(writer.pack(["end", writer.blocks, writer.entries, digest]))
    return Checkpoint(path, cluster_id, end, time_ms, writer.entries, writer.size, digest)


class _Writer:
    """Groups entries into blocks and writes them as frames. `size` and `digest` cover the bytes written so far."""

    def __init__(self, files: Files, fd: int | None, start: int) -> None:
        self.size = self.blocks = self.entries = 0
        self.digest = blake2b(digest_size=DIGEST_BYTES)
        self._files = files
        self._fd = fd
        self._start = start
        self._packing = Packing()
        self._block_entries: list[Sequence[Any]] = []
        self._block_bytes = 0

    def pack(self, value: Any) -> bytes:
        return self._packing.pack(value)

    def add(self, entry: Sequence[Any]) -> None:
        """Add an entry to the current block. Its size is estimated, because the block is only packed when it ends."""
        self._block_entries.append(entry)
        fields = tuple(entry)  # Compiled code indexes a tuple directly.
        verb: str = fields[0]
        if verb == "IN":
            self._block_bytes += 5
            fields = tuple(fields[2])
            verb = fields[0]
        self._block_bytes += 2 + len(verb)
        for position in range(1, len(fields)):
            each: object = fields[position]
            self._block_bytes += _packed_bytes(len(each)) if type(each) is bytes else 9
        if self._block_bytes >= BLOCK_BYTES:
            self.end_block()

    def end_block(self) -> None:
        if self._block_entries:
            self.write(self.pack(self._block_entries))
            self.blocks += 1
            self.entries += len(self._block_entries)
            self._block_entries, self._block_bytes = [], 0

    def write(self, payload: bytes) -> None:
        data = frame(payload)[0]
        if self._fd is not None:
            write_paced(self._files, self._fd, data, self._start + self.size)
        self.digest.update(data)
        self.size += len(data)


def _packed_bytes(length: int) -> int:
    """Return the size of a msgpack binary with `length` bytes of data."""
    return length + (2 if length < 256 else 3 if length < 65536 else 5)


def read_checkpoint(
    files: Files, path: Path, on_entries: Callable[[Sequence[Any]], None] | None = None, start: int = 0
) -> Checkpoint:
    """Read and verify a checkpoint. See `blocks` for `start` and for the exceptions.

    `on_entries` is called with each block in order, before the file as a whole has been verified. Without it, the
    entries are parsed and counted, but no objects are created for them.
    """
    reading = blocks(files, path, start, decodes=on_entries is not None)
    while True:
        try:
            block = next(reading)
        except StopIteration as end:
            found: Checkpoint = end.value
            return found
        if on_entries is not None:
            on_entries(block)


def blocks(
    files: Files, path: Path, start: int = 0, *, decodes: bool = True, verified_digest: bytes = b""
) -> Generator[Sequence[Any], None, Checkpoint]:
    """Yield a checkpoint's entries block by block. The digest is only verified after the last block.

    If `start` is above 0, the checkpoint is embedded in a larger file at that offset, and other data may follow it.
    If `decodes` is false, only the length of a block has a meaning.
    With the `verified_digest` from an earlier read, the file is not hashed again. The frames' checksums still apply.
    Raises BadRecord if the checkpoint is corrupt, ForeignLogError if its format is newer, or OSError.
    """
    fd = files.open_read(path)
    try:
        head, data = _read_frame(files, fd, start)
        if head[0] != MAGIC:
            raise BadRecord("not a checkpoint file")
        version = head[1] if len(head) > 1 else None
        if version not in (1, 2):
            raise ForeignLogError(
                f"{path} has format version {version!r}, but this release supports only versions 1 and 2. "
                "Use a newer release of kvnode."
            )
        types = HEADER_TYPES[head[1]]
        if [type(field) for field in head[2 : 2 + len(types)]] != types:
            raise BadRecord("a checkpoint header field is missing or has the wrong type")
        if head[1] == 2:
            if head[7] > versions.SUPPORTED:
                raise ForeignLogError(f"{path} needs cluster version {head[7]}. Use a newer release of kvnode.")
            yield (("VERSION", head[7]),)
        hashed = blake2b(digest_size=DIGEST_BYTES)
        size = count = entries = 0
        while True:
            if not verified_digest:
                hashed.update(data)
            size += len(data)
            block, data = _read_frame(files, fd, start + size, decodes=decodes)
            if block[0] == "end":
                break
            count += 1
            entries += len(block)
            yield block
        digest = verified_digest or hashed.digest()
        if block != ("end", count, entries, digest):
            raise BadRecord("digest or block count mismatch in the checkpoint trailer", start + size)
        size += len(data)
        if not start and files.size(fd) != size:
            raise BadRecord("unexpected data after the checkpoint trailer", size)
        cluster_id, seq, term, checksum, time_ms = head[2:7]
        return Checkpoint(path, cluster_id, RecordEnd(seq, term, checksum), time_ms, entries, size, digest)
    finally:
        files.close(fd)


def key_entries(entries: Iterable[Any]) -> Iterator[Any]:
    """Skip the PREAMBLE at the start of a checkpoint's entries."""
    return dropwhile(lambda entry: entry[0] in PREAMBLE, entries)


def place_of(entry: Sequence[Any]) -> tuple[int, bytes]:
    """Return the database and the key of a key entry. A checkpoint is sorted by this."""
    return (entry[1], entry[2][1]) if entry[0] == "IN" else (0, entry[1])


def log_time(files: Files, path: Path) -> int:
    """Return the cluster time of a checkpoint in milliseconds, from its header. Raises BadRecord or OSError."""
    fd = files.open_read(path)
    try:
        head, _ = _read_frame(files, fd, 0)
    finally:
        files.close(fd)
    time_ms: int = head[6]
    return time_ms


def find_key(files: Files, path: Path, key: bytes, number: int | None = 0) -> list[Any]:
    """Return the entries that recreate `key` in database `number`, or in all databases if that is None.

    Raises the same exceptions as `blocks`, but stops reading once it has passed the key.
    """
    found: list[Any] = []
    for block in blocks(files, path):
        if block[-1][0] in PREAMBLE:
            continue
        keys = list(key_entries(block))
        first, last = place_of(keys[0]), place_of(keys[-1])
        for each in range(first[0], last[0] + 1):
            if number in (None, each) and first <= (each, key) <= last:
                found += [entry for entry in keys if place_of(entry) == (each, key)]
        if number is not None and last > (number, key):
            break
    return found


@dataclass(frozen=True, slots=True)
class StoredState:
    """The checkpoint at offset `start` of a file. The methods raise the same exceptions as `blocks`."""

    files: Files
    path: Path
    start: int = 0
    verified_digest: bytes = b""

    def blocks(self) -> Iterator[Sequence[Any]]:
        return blocks(self.files, self.path, self.start, verified_digest=self.verified_digest)

    def locate(self, number: int, keys: Container[bytes], rest: Callable[[], None]) -> dict[bytes, int]:
        """Return the offset of the first block of each of `keys` in a database. The digest is not verified."""
        offsets: dict[bytes, int] = {}
        for offset, block in self._blocks_from(self.start):
            rest()
            for entry in key_entries(block):
                its_number, key = place_of(entry)
                if its_number > number:
                    return offsets
                if its_number == number and key in keys:
                    offsets.setdefault(key, offset)
        return offsets

    def read_key(self, number: int, key: bytes, offset: int) -> Iterator[Any]:
        """Yield the entries of `key`, without their database. `offset` comes from `locate`."""
        for _, block in self._blocks_from(offset):
            for entry in key_entries(block):
                place = place_of(entry)
                if place > (number, key):
                    return
                if place == (number, key):
                    yield entry[2] if number else entry

    def _blocks_from(self, offset: int) -> Iterator[tuple[int, Sequence[Any]]]:
        fd = self.files.open_read(self.path)
        try:
            while True:
                block, data = _read_frame(self.files, fd, offset)
                if block[0] == "end":
                    return
                if block[0] != MAGIC:
                    yield offset, block
                offset += len(data)
        finally:
            self.files.close(fd)


def read_part(files: Files, directory: Path, seq: int, offset: int, bytes_max: int) -> tuple[int, int, bytes]:
    """Return (seq, file size, data at `offset`) for the checkpoint at `seq`.

    A `seq` of 0 selects the newest checkpoint, and 1 selects the oldest. Returns (0, 0, b"") if the checkpoint is
    missing or unreadable.
    """
    seqs = checkpoint_seqs(files, directory)
    found = {0: seqs[-1], 1: seqs[0]}.get(seq, seq) if seqs else seq
    if found in seqs:
        path = checkpoint_path(directory, found)
        with suppress(OSError):  # The file has just been deleted, or the disk reports a read error.
            return found, file_size(files, path), read_piece(files, path, offset, bytes_max)
    return 0, 0, b""


def read_later_frame(files: Files, path: Path, offset: int, skipped: int) -> tuple[list[int], tuple[Any, ...], int]:
    """Skip frames from `offset` on, but not the last one, and read the next. Raises BadRecord or OSError.

    Return the end offsets of all these frames, and the contents and the checksum of the one that was read."""
    fd = files.open_read(path)
    try:
        size, ends = files.size(fd), []
        for _ in range(skipped):
            end = offset + HEADER_BYTES + int.from_bytes(files.pread(fd, HEADER_BYTES, offset)[7:])
            if end >= size:
                break
            ends.append(offset := end)
        items, data = _read_frame(files, fd, offset)
        return [*ends, offset + len(data)], items, int.from_bytes(data[2:6])
    finally:
        files.close(fd)


def verify_checkpoint(files: Files, path: Path, rest: Callable[[], None]) -> bytes:
    """Check the bytes on the disk against the digest and return it. Decodes no entries. Raises BadRecord or OSError."""
    sync_and_evict(files, path)
    fd = files.open_read(path)
    try:
        size, offset, digest = files.size(fd), 0, blake2b(digest_size=DIGEST_BYTES)
        while (end := offset + HEADER_BYTES + int.from_bytes(files.pread(fd, HEADER_BYTES, offset)[7:])) < size:
            for start in range(offset, end, CHUNK_BYTES):
                digest.update(files.pread(fd, min(CHUNK_BYTES, end - start), start))
                rest()
            offset = end
        if _read_frame(files, fd, offset)[0][-1] != digest.digest():
            raise BadRecord("digest mismatch", offset)
        return digest.digest()
    finally:
        files.close(fd)


def end_of_frames(files: Files, path: Path) -> int:
    """Return the offset at which the file's leading valid frames end, excluding the trailer."""
    fd = files.open_read(path)
    size = 0
    try:
        while True:
            items, data = _read_frame(files, fd, size)
            if items[0] == "end":
                return size
            size += len(data)
    except BadRecord:
        return size
    finally:
        files.close(fd)


def _read_frame(files: Files, fd: int, offset: int, *, decodes: bool = True) -> tuple[tuple[Any, ...], bytes]:
    """Return the non-empty array in the frame at `offset`, and the frame's raw bytes. Raises BadRecord."""
    try:
        head = files.pread(fd, HEADER_BYTES, offset)
        data = head + files.pread(fd, min(int.from_bytes(head[7:]), PAYLOAD_BYTES_MAX), offset + HEADER_BYTES)
    except OSError as error:
        raise BadRecord(read_error_to_bad_record(error).reason, offset) from error
    try:
        payload = unframe(data)[1]
        count = 0 if decodes else _count_entries(payload)
        items = (None,) * count if count else msgpack.unpackb(payload, use_list=False)
    except BadRecord as bad:
        raise BadRecord(bad.reason, offset) from None
    except ValueError as error:
        raise BadRecord(f"the payload is not valid msgpack ({error})", offset) from None
    if type(items) is not tuple or not items:
        raise BadRecord("the payload is not an array", offset)
    return items, data


def _count_entries(payload: bytes) -> int:
    """Return the number of entries in a well-formed block that is not huge, or 0 for any other payload."""
    if not 0 < len(payload) < 4 * BLOCK_BYTES or payload.startswith(_PACKED_END, 1):
        return 0
    whole, head = msgpack.Unpacker(read_size=len(payload)), msgpack.Unpacker(read_size=ARRAY_HEADER_BYTES_MAX)
    whole.feed(payload)
    head.feed(payload[:ARRAY_HEADER_BYTES_MAX])
    try:
        whole.skip()
        count: int = head.read_array_header()
    except (ValueError, msgpack.OutOfData):
        return 0
    return count if whole.tell() == len(payload) else 0
