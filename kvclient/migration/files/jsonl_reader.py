"""Reads JSON Lines from a file or a pipe. An invalid line is reported and skipped."""

from __future__ import annotations

import io
import json
import os
import re
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, TextIO

from kvclient.migration.files.file_kinds import HEAD_BYTES, RDB_MAGIC, describe_directory, why_unusable
from kvclient.migration.files.jsonl_streams import StreamDecoder
from kvclient.migration.files.jsonl_values import (
    FIELD_EXPIRY,
    FORMAT,
    INTEGER_MAX,
    LINE_MAX,
    VERSION,
    Invalid,
    decode,
    decode_bytes,
    decode_expiry,
    decode_integer,
    decode_object,
    shown,
    split,
)
from kvclient.migration.pieces import (
    BATCH_BYTES,
    BATCH_KEYS,
    HASH,
    NO_EXPIRY,
    PIECE_BYTES,
    PIECE_ELEMENTS,
    STREAM,
    STREAM_WEIGHT_MAX,
    STRING,
    TYPES,
    Batch,
    Large,
    Libraries,
    MigrationError,
    Report,
    Small,
    Uncopyable,
    weight,
)

INVALID_LINES_MAX = 100
_TYPES = {type_.decode(): type_ for type_ in TYPES}
_OPTIONAL = ("db", "type", "expires_ms", "part", "last", FIELD_EXPIRY)
_FIELDS = frozenset(("key", "value", *_OPTIONAL))
_PADDING = " \t\n\ufeff\x1a\x1e\xa0"
"""Besides whitespace: the BOM of a concatenated file, the DOS end-of-file mark, and the separator of `jq --seq`."""
_LIBRARY_NAME = re.compile(rb"""#!.*?[ \t]["']?name=["']?(\w+)""", re.IGNORECASE)
_parse = json.JSONDecoder().raw_decode


class _Line(NamedTuple):
    """A line with a key. Its content is still in JSON form. A whole value is part 1 and the last part."""

    db: int
    key: bytes
    type: bytes
    expires_ms: int
    part: int
    is_last: bool
    value: Any
    field_times: Any


def is_pipe(path: str | Path) -> bool:
    """Whether `path` can be read only once."""
    return str(path) == "-" or (os.path.exists(path) and not os.path.isfile(path) and not os.path.isdir(path))  # noqa: PTH110, PTH112, PTH113


class JsonLinesSource:
    """A Source that reads JSON Lines. The path "-" means standard input."""

    def __init__(self, path: str | Path) -> None:
        self._path = path
        self._name = "standard input" if str(path) == "-" else str(path)
        self._libraries: Libraries = {}

    def count(self, databases: Collection[int] | None) -> int | None:
        """Take the number from the closing line."""
        if databases is None and not is_pipe(self._path):
            with suppress(OSError, ValueError, LookupError, TypeError, Invalid), Path(self._path).open("rb") as file:
                file.seek(max(file.seek(0, os.SEEK_END) - 200, 0))
                return decode_integer(json.loads(file.read().strip().splitlines()[-1])["keys"], "keys")
        return None

    def read(self, databases: Collection[int] | None, report: Report) -> Iterator[Batch | Large]:
        with self._open() as file:
            reader = _Reader(file, self._name, databases, report)
            self._libraries = reader.libraries
            yield from reader.items()

    def libraries(self, report: Report) -> Libraries:
        return self._libraries

    @contextmanager
    def _open(self) -> Iterator[TextIO]:
        is_stdin = str(self._path) == "-"
        try:
            with open(0 if is_stdin else self._path, "rb", closefd=not is_stdin) as file:
                head = file.peek(HEAD_BYTES)[:HEAD_BYTES]
                if reason := why_unusable(head):
                    raise MigrationError(f"{self._name} {reason}.")
                if RDB_MAGIC.match(head):
                    raise MigrationError(
                        f"{self._name} is an RDB file, which cannot be piped. Save it to a file first."
                    )
                encoding = json.detect_encoding(head)
                # Invalid bytes become surrogates, which `decode_bytes` reports with the number of their line.
                errors = "surrogateescape" if encoding.startswith("utf-8") else "surrogatepass"
                with io.TextIOWrapper(file, encoding, errors) as text:
                    yield text
        except IsADirectoryError:
            raise MigrationError(f"{self._name} {describe_directory(Path(self._path))}.") from None
        except OSError as error:
            raise MigrationError(f"cannot read {self._name}: {error.strerror}") from None


class _Reader:
    """One pass over the input."""

    def __init__(self, file: TextIO, name: str, databases: Collection[int] | None, report: Report) -> None:
        self.libraries: Libraries = {}
        self._name = name
        self._databases = databases
        self._report = report
        self._objects = self._parse_lines(file)
        self._held: dict[str, Any] | None = None
        """A line that was read as the next part of a value, but belongs to something else."""
        self._number = self._size = 0
        """The number and the length of the current line."""
        self._invalid = 0
        self._keys = 0
        """The keys since the header or the previous closing line."""
        self._header_line = 0
        """Where the export began whose closing line is still to come, or 0."""
        self._broken: tuple[int, bytes] | None = None
        """The latest key with parts. If it has failed or was abandoned, its remaining parts need no message."""

    def items(self) -> Iterator[Batch | Large]:
        keys: list[Small] = []
        db = size = 0
        skipped: set[int] = set()
        while (fields := self._next()) is not None:
            try:
                if "value" not in fields and self._is_marker(fields):
                    continue
                if "key" not in fields and ("library" in fields or "code" in fields):
                    self._add_library(fields)
                    continue
                line = _key_line(fields)
                self._keys += line.is_last
                if self._databases is not None and line.db not in self._databases:
                    skipped.add(line.db)
                    continue
                item = self._item(line)
            except Invalid as error:
                self._reject(str(error), fields)
                continue
            if keys and (line.db != db or isinstance(item, Large) or len(keys) >= BATCH_KEYS or size >= BATCH_BYTES):
                yield Batch(db, keys)
                keys, size = [], 0
            if isinstance(item, Large):
                yield item
            elif item is not None:
                keys.append(item)
                db = line.db
                size += self._size
        if keys:
            yield Batch(db, keys)
        self._require_closed()
        if skipped:
            self._report.warn(f"{self._name} also has keys in database {', '.join(map(str, sorted(skipped)))}")

    def _next(self) -> dict[str, Any] | None:
        if self._held is None:
            return next(self._objects, None)
        held, self._held = self._held, None
        return held

    def _parse_lines(self, file: TextIO) -> Iterator[dict[str, Any]]:
        is_first = True
        try:
            for self._number, raw in enumerate(iter(partial(file.readline, LINE_MAX + 1), ""), 1):
                self._size = len(raw)
                if self._size > LINE_MAX:
                    raise MigrationError(
                        f"{self._where()} is longer than {LINE_MAX:,} characters. Write a large value in parts."
                    )
                if not (text := raw.strip(_PADDING)):
                    continue
                try:
                    yield _parse_object(text)
                except Invalid as error:
                    if is_first:
                        raise MigrationError(f"{self._where()}: {error}. {_advice(text)}") from None
                    self._reject(str(error))
                is_first = False
        except UnicodeDecodeError as error:
            raise MigrationError(f"{self._name} is truncated or is not valid {error.encoding.upper()} text") from None
        except OSError as error:
            raise MigrationError(f"cannot read {self._name}: {error.strerror}") from None
        if is_first:
            raise MigrationError(f"{self._name} is empty")

    def _where(self) -> str:
        return f"line {self._number} of {self._name}"

    def _reject(self, reason: str, fields: dict[str, Any] | None = None) -> None:
        try:
            name = _name_of(fields or {})
        except Invalid:
            name = None
        self._broken = name or self._broken
        self._report.problem(f"{self._where()}: {reason}", *(name or (None, None)))
        self._invalid += 1
        if self._invalid == INVALID_LINES_MAX:
            raise MigrationError(f"stopped at {self._where()}, after {INVALID_LINES_MAX} invalid lines")

    def _is_marker(self, fields: dict[str, Any]) -> bool:
        """Handle a header or a closing line."""
        if fields.get("format") == FORMAT:
            if fields.get("version") not in (VERSION, str(VERSION)):
                raise MigrationError(
                    f"{self._name} has format version {shown(fields.get('version'))}, but this release reads only "
                    f"version {VERSION}. Use a newer release of kvclient."
                )
            self._require_closed()
            self._header_line = self._number
        elif fields.get("end") == FORMAT:
            self._header_line = 0
            if (keys := decode_integer(fields.get("keys", self._keys), "keys")) != self._keys and not self._invalid:
                self._report.warn(f"{self._name} was edited: it had {keys} keys and now has {self._keys}")
            if failed := decode_integer(fields.get("failed") or 0, "failed"):
                # Safety: in `export - | import -`, the shell returns only the exit code of the import.
                self._report.incomplete(f"the export in {self._name} is incomplete: it reported {failed} failures")
        else:
            return False
        self._keys = 0
        return True

    def _add_library(self, fields: dict[str, Any]) -> None:
        decode_object(fields, "the line", ("library", "code"), ())
        name = decode_bytes(fields["library"], "the library's name").decode(errors="replace").strip()
        code = decode_bytes(fields["code"], "the code")
        # A server takes the name from the code, so with another name --replace would overwrite another library.
        if not (found := _LIBRARY_NAME.match(code)) or found[1].decode() != name:
            raise Invalid(f"the code of the library {shown(name)} must start with {shown(f'#!lua name={name}')}")
        if self.libraries.setdefault(name, code) != code:
            raise Invalid(f"an earlier line has other code for the library {shown(name)}")

    def _require_closed(self) -> None:
        if self._header_line:
            self._report.incomplete(
                f"{self._name} is truncated: the export that starts on line {self._header_line} has no closing line. "
                "If you shortened it on purpose, remove that first line too"
            )

    def _item(self, line: _Line) -> Small | Large | None:
        db, key, type_, expires_ms, part, is_last, value, field_times = line
        if part > 1:
            if self._broken == (db, key):
                return None
            raise Invalid(f"part {part} does not follow part {part - 1}")
        if not is_last or (type_ == STREAM and self._size > PIECE_BYTES):
            self._broken = db, key
            return Large(db, key, type_, expires_ms, self._pieces(line))
        if type_ == STREAM:
            value = list(StreamDecoder().decode(value, is_last=True))
            is_small = weight(type_, value) <= STREAM_WEIGHT_MAX
            return (key, type_, expires_ms, value) if is_small else Large(db, key, type_, expires_ms, iter(value))
        value = decode(type_, value, field_times)
        if type_ != STRING and not value:
            raise Invalid(f"a {type_.decode()} cannot be empty")
        if self._size > min(PIECE_ELEMENTS, PIECE_BYTES // 4) and len(pieces := list(split(type_, value))) > 1:
            return Large(db, key, type_, expires_ms, iter(pieces))
        return key, type_, expires_ms, value

    def _pieces(self, line: _Line) -> Iterator[Any]:
        stream = StreamDecoder()
        is_empty = True
        try:
            while True:
                if line.type == STREAM:
                    pieces: Iterator[Any] = stream.decode(line.value, is_last=line.is_last)
                else:
                    pieces = split(line.type, decode(line.type, line.value, line.field_times))
                for piece in pieces:
                    is_empty = False
                    yield piece
                if line.is_last:
                    break
                line = self._next_part(line)
            if is_empty:
                raise Invalid(f"a {line.type.decode()} cannot be empty")
        except Invalid as error:
            raise Uncopyable(f"{self._where()}: {error}") from None

    def _next_part(self, previous: _Line) -> _Line:
        """Safety: a value is whole only if its parts are consecutive and the final one is marked as the last."""
        self._held = self._next()
        with suppress(Invalid):
            line = _key_line(self._held or {})
            if (line.db, line.key, line.part) == (previous.db, previous.key, previous.part + 1):
                if (line.type, line.expires_ms) != (previous.type, previous.expires_ms):
                    raise Uncopyable(f'{self._where()}: all parts must have the same "type" and "expires_ms"')
                self._held = None
                self._keys += line.is_last
                return line
        raise Invalid(
            f'part {previous.part + 1} is missing or has another key, or part {previous.part} lacks "last": true'
        )


def _parse_object(text: str) -> dict[str, Any]:
    try:
        fields, end = _parse(text)
    except json.JSONDecodeError as error:
        if text.startswith(("#", "//", "```")):
            raise Invalid("JSON Lines cannot contain comments or Markdown fences") from None
        raise Invalid(f"invalid JSON at column {error.colno}: {error.msg.removesuffix(' at')}") from None
    except (ValueError, RecursionError):
        raise Invalid("a number is too long, or the JSON is nested too deeply") from None
    if type(fields) is not dict:
        raise Invalid("expected a JSON object")
    if end < len(text):
        raise Invalid(f"unexpected text after the object, at column {end + 1}")
    return fields


def _advice(first_line: str) -> str:
    if first_line.startswith("["):
        return "If the file is a JSON array, convert it with `jq -c '.[]'`."
    if first_line.startswith("{"):
        return "Each object must be on one line, as `jq -c .` writes it."
    return "The source must be a JSON Lines file, an RDB file or a redis:// URL."


def _name_of(fields: dict[str, Any]) -> tuple[int, bytes]:
    db = fields.get("db", 0)
    if type(db) is not int or not 0 <= db <= INTEGER_MAX:
        db = decode_integer(db, "db")
    return db, decode_bytes(fields.get("key"), "the key")


def _key_line(fields: dict[str, Any]) -> _Line:
    if not (_FIELDS.issuperset(fields) and "key" in fields and "value" in fields):
        decode_object(fields, "the line", ("key", "value"), _OPTIONAL)
    db, key = _name_of(fields)
    value, name = fields["value"], fields.get("type", "string")
    type_ = _TYPES.get(name) or _TYPES.get(name.strip().lower()) if type(name) is str else None
    if type_ is None or ("type" not in fields and type(value) in (list, dict) and list(value) != ["b64"]):
        raise Invalid(f'"type" must be one of {", ".join(_TYPES)}, not {shown(fields.get("type"))}')
    expires_ms = fields.get("expires_ms")
    expires_ms = NO_EXPIRY if expires_ms is None else decode_expiry(expires_ms, "expires_ms", "key")
    if (field_times := fields.get(FIELD_EXPIRY)) is not None and type_ != HASH:
        raise Invalid(f'only a hash can have "{FIELD_EXPIRY}"; the expiry time of a key is "expires_ms"')
    if fields.get("part") is None:
        if fields.get("last") is not None:
            raise Invalid('"last" needs "part"')
        return _Line(db, key, type_, expires_ms, 1, True, value, field_times)
    part, is_last = decode_integer(fields["part"], "part"), fields.get("last")
    if part == 0 or not isinstance(is_last, bool | None):
        raise Invalid('"part" counts from 1, and "last" must be true or false')
    return _Line(db, key, type_, expires_ms, part, bool(is_last), value, field_times)
