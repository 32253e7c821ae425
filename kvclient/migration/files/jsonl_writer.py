"""Writes an export as JSON Lines, to a file that appears only when it is complete, or to a pipe."""

from __future__ import annotations

import codecs
import errno
import json
import os
import re
import secrets
import select
import stat
import sys
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from json.encoder import encode_basestring
from pathlib import Path
from typing import Any, Self

from kvclient.migration.files.file_kinds import HEAD_BYTES, is_database_file
from kvclient.migration.files.jsonl_streams import encode_stream
from kvclient.migration.files.jsonl_values import FORMAT, LINE_MAX, VERSION, encode, encode_bytes, encode_content
from kvclient.migration.pieces import (
    HASH,
    NO_EXPIRY,
    STREAM,
    STRING,
    Batch,
    Large,
    Libraries,
    MigrationError,
    Outcome,
    Report,
    Uncopyable,
    field_expiry,
)

_STDOUT = 1
_BUFFER_BYTES = 256 * 1024
_CONTROLS = re.compile("[\x7f-\x9f\u2028\u2029]")
"""JSON allows these unescaped, but terminals act on them and some programs take them for line breaks."""
_OTHER_FORMATS = (".rdb", ".aof", ".gz", ".zst", ".xz", ".bz2", ".zip")
_MEANT_IMPORT = "Did you mean `kvclient import`, which loads a file into the cluster?"
_dumps = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), check_circular=False).encode


def is_stdout(path: str | Path) -> bool:
    """Whether `path` is "-" or another name of standard output, such as /dev/stdout."""
    try:
        return str(path) in ("-", "/dev/stdout") or os.path.samestat(Path(path).stat(), os.fstat(_STDOUT))
    except OSError:
        return False


def is_stream(path: str | Path) -> bool:
    """Whether `path` is a pipe, a device or an open descriptor, which is written in place and cannot be read back."""
    if is_stdout(path) or re.fullmatch(r"/dev/stderr|/(dev|proc/self)/fd/\d+", str(path)):
        return True
    try:
        mode = Path(path).stat().st_mode
    except OSError:
        return False
    return not stat.S_ISREG(mode) and not stat.S_ISDIR(mode)


class JsonLinesTarget:
    """A Target that writes JSON Lines.

    It is a context manager. Leaving the context without `finish` removes the partial file."""

    def __init__(self, path: str | Path, *, replace: bool = False) -> None:
        self._path = Path(path)
        self._name = "standard output" if str(path) == "-" else str(path)
        self._replace = replace
        self._is_stdout, self._is_stream = is_stdout(path), is_stream(path)
        self._partial: Path | None = None
        self._descriptor = -1
        self._buffer = bytearray()
        self._keys = 0

    def __enter__(self) -> Self:
        with self._explaining_errors():
            if self._is_stdout:
                self._descriptor = os.dup(_STDOUT)
            elif self._is_stream:
                self._descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND)
            else:
                self._create_partial()
        self._add(_dumps({"format": FORMAT, "version": VERSION}) + "\n")
        return self

    def _create_partial(self) -> None:
        if self._path.suffix.lower() in _OTHER_FORMATS:
            raise MigrationError(
                f"{self._name}: an export is uncompressed JSON Lines, so give it a name such as export.jsonl. "
                "To compress it, export to - and use a pipe. For an RDB file, export to a Redis server and send SAVE."
            )
        self._path = Path(os.path.realpath(self._path))
        if self._path.is_dir():
            raise MigrationError(f"{self._name} is a directory; name the file to create")
        if is_database_file(self._existing_head()):  # Safety: it may be the only copy of the data.
            raise MigrationError(
                f"{self._name} is an RDB file, an AOF or a kvnode backup, which an export never replaces. Choose "
                "another name, or use `kvclient import` or `kvnode restore` to load it."
            )
        if self._path.exists() and not self._replace:
            raise FileExistsError
        if (descriptor := _open_unnamed(self._path.parent)) is not None:
            self._descriptor = descriptor
        else:
            self._descriptor, partial = tempfile.mkstemp(".partial", self._prefix, self._path.parent)  # mode 0600
            self._partial = Path(partial)

    @property
    def _prefix(self) -> str:
        return f".{self._path.name[:40]}."

    def _existing_head(self) -> bytes:
        with suppress(FileNotFoundError), self._path.open("rb") as file:
            return file.read(HEAD_BYTES)
        return b""

    def _name_partial(self) -> Path:
        if self._partial is None:
            partial = self._path.with_name(f"{self._prefix}{secrets.token_hex(8)}.partial")
            # Without a `src_dir_fd`, Python calls link(2), which does not follow the link in /proc.
            os.link(f"/proc/self/fd/{self._descriptor}", partial, src_dir_fd=self._descriptor)
            self._partial = partial
        return self._partial

    def __exit__(self, *_: object) -> None:
        if self._partial is not None:
            with suppress(OSError):
                self._partial.unlink()
        with suppress(OSError):
            os.close(self._descriptor)

    def write(self, item: Batch | Large, report: Report) -> None:
        if isinstance(item, Batch):
            self._add("".join(_small_lines(item)))
            count = len(item.keys)
        else:
            count = 0
            try:
                for line in _large_lines(item):
                    self._add(line)
                    count = 1
            except Uncopyable as error:
                report.problem(str(error), item.db, item.key)
                return
            if not count:
                report.count(Outcome.EXPIRED)
        self._keys += count
        report.count(Outcome.COPIED, count)

    def write_libraries(self, libraries: Libraries, report: Report) -> None:
        for name, code in sorted(libraries.items()):
            self._add(_line({"library": name, "code": encode_bytes(code)}))
        report.libraries += len(libraries)

    def finish(self, report: Report) -> None:
        failed = report.counts[Outcome.FAILED] + len(report.unchecked)
        self._add(_dumps({"end": FORMAT, "keys": self._keys, "failed": failed}) + "\n")
        self._flush()
        with self._explaining_errors():
            if stat.S_ISREG(os.fstat(self._descriptor).st_mode):
                _sync(self._descriptor)
            if not self._is_stream:
                if not self._keys and self._existing_head():  # Safety: the user may have swapped the direction.
                    raise MigrationError(f"no keys were exported, so {self._name} was not replaced. {_MEANT_IMPORT}")
                if failed and self._existing_head():  # Safety: the file may have the keys that this export lacks.
                    raise MigrationError(f"the export is incomplete, so {self._name} was not replaced; use a new name")
                self._publish(self._name_partial())
                self._partial = None
                _sync_directory(self._path.parent)

    def _publish(self, partial: Path) -> None:
        if not self._replace:
            try:
                os.link(partial, self._path)  # Unlike a rename, this fails if the file has appeared in the meantime.
            except OSError:  # Some file systems have no hard links.
                if self._path.exists():
                    raise FileExistsError from None
            else:
                partial.unlink()
                return
        partial.replace(self._path)

    def _add(self, text: str) -> None:
        if not text.isascii() or "\x7f" in text:
            text = _CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", text)
        self._buffer += text.encode()
        if len(self._buffer) >= _BUFFER_BYTES:
            self._flush()

    def _flush(self) -> None:
        with self._explaining_errors():
            while self._buffer:
                try:
                    del self._buffer[: os.write(self._descriptor, self._buffer)]
                except BlockingIOError:  # Another process made the pipe non-blocking.
                    select.select([], [self._descriptor], [])

    @contextmanager
    def _explaining_errors(self) -> Iterator[None]:
        try:
            yield
        except FileExistsError:
            text = f"{self._name} already exists. {_MEANT_IMPORT} To overwrite the file instead, add --replace."
            raise MigrationError(text) from None
        except BrokenPipeError:
            raise MigrationError(f"the reader of {self._name} closed the pipe, so the export is incomplete") from None
        except OSError as error:
            result = "The export is incomplete" if self._is_stream else "No export was saved"
            raise MigrationError(f"cannot write {self._name}: {error.strerror}. {result}.") from None


def _open_unnamed(directory: Path) -> int | None:
    """Create a file that disappears even if the process is killed. Return None if the system cannot do that."""
    if hasattr(os, "O_TMPFILE") and Path("/proc/self/fd").is_dir():
        with suppress(OSError):
            return os.open(directory, os.O_TMPFILE | os.O_WRONLY, 0o600)
    return None


def _sync(descriptor: int) -> None:
    os.fsync(descriptor)
    if sys.platform == "darwin":  # There, fsync(2) leaves the data in the drive's cache.
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):  # The file system lacks this call.
                raise


def _sync_directory(path: Path) -> None:
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            _sync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.EINVAL):  # The directory is write-only, or cannot be synced.
            raise


def _small_lines(batch: Batch) -> Iterator[str]:
    start = f'{{"db":{batch.db},"key":'
    for key, type_, expires_ms, value in batch.keys:
        if type_ == STREAM:
            yield from _large_lines(Large(batch.db, key, type_, expires_ms, iter(value)))
            continue
        if type_ == HASH and field_expiry(value):
            yield from _large_lines(Large(batch.db, key, type_, expires_ms, iter([value])))
            continue
        expiry = "" if expires_ms == NO_EXPIRY else f',"expires_ms":{expires_ms}'
        try:
            name = encode_basestring(key.decode())
            text = encode_basestring(value.decode()) if type_ == STRING else _dumps(encode(type_, value))
        except UnicodeDecodeError:
            name, text = _dumps(encode_bytes(key)), _dumps(encode(type_, value))
        yield f'{start}{name},"type":"{type_.decode()}"{expiry},"value":{text}}}\n'


def _large_lines(item: Large) -> Iterator[str]:
    """Yield one line for each part. The last part is marked only after the source has delivered the whole value."""
    head: dict[str, Any] = {"db": item.db, "key": encode_bytes(item.key), "type": item.type.decode()}
    if item.expires_ms != NO_EXPIRY:
        head["expires_ms"] = item.expires_ms
    pieces: Iterator[Any] = _at_character_boundaries(item.pieces) if item.type == STRING else item.pieces
    if item.type == STREAM:
        contents = ({"value": value} for value in encode_stream(pieces))
    else:
        contents = (encode_content(item.type, piece) for piece in pieces if piece)
    content = next(contents, {"value": ""} if item.type == STRING else None)
    if content is None:
        if item.type == HASH:  # All its fields have expired.
            return
        raise Uncopyable("the key was deleted while it was being read")
    part = 1
    for following in contents:
        yield _line(head | {"part": part} | content)
        content, part = following, part + 1
    yield _line(head | ({"part": part, "last": True} if part > 1 else {}) | content)


def _line(fields: dict[str, Any]) -> str:
    line = _dumps(fields) + "\n"
    if len(line) > LINE_MAX:
        raise Uncopyable(f"one element needs a line of more than {LINE_MAX:,} characters")
    return line


def _at_character_boundaries(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Move an incomplete UTF-8 character to the next piece, so that long text does not turn into base64."""
    rest = b""
    for piece in pieces:
        data = rest + piece
        try:
            end = codecs.utf_8_decode(data, "strict", False)[1]
        except UnicodeDecodeError:
            end = len(data)
        yield data[:end]
        rest = data[end:]
    yield rest
