"""Reads keys from a server. It learns each value's size before it asks for the value, so that memory stays bounded."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator
from itertools import count, repeat
from typing import Any

from kvclient.migration.exclusion import Exclusion
from kvclient.migration.pieces import (
    BATCH_BYTES,
    BATCH_KEYS,
    HASH,
    LIST,
    PIECE_BYTES,
    PIECE_ELEMENTS,
    SET,
    STREAM,
    STRING,
    ZSET,
    Batch,
    Large,
    Libraries,
    MigrationError,
    Outcome,
    Report,
    Small,
    Uncopyable,
    is_temporary,
    size_of,
)
from kvclient.migration.reading.field_expiry import FieldExpiry
from kvclient.migration.reading.paging import LENGTH, Pages, small_stream
from kvclient.migration.servers.checks import check_source
from kvclient.migration.servers.connection import ReplyTooLarge
from kvclient.migration.servers.libraries import list_libraries
from kvclient.migration.servers.receipts import RECEIPTS, has_receipts, warn_if_unreadable
from kvclient.migration.servers.server import Interrupted, NoDatabase, Server, fields
from kvclient.replies import ErrorReply
from kvclient.wire import pack

_WHOLE = {
    LIST: (b"LRANGE", b"0", b"-1"),
    SET: (b"SMEMBERS",),
    HASH: (b"HGETALL",),
    ZSET: (b"ZRANGE", b"0", b"-1", b"WITHSCORES"),
    STREAM: (b"XINFO STREAM", b"FULL", b"COUNT", b"250"),  # A longer stream is read in pages.
}
ASSUMED_ELEMENT_BYTES = 1000
"""The size of an element when sizes are guessed."""
MGET_KEYS = 1000
DATABASES_MAX = 10_000
OF_A_MODULE = "belongs to a module and cannot be copied"
AN_ARRAY = "it is an array, a type of Redis 8.8 that cannot be copied"
USES_IDMP = "a producer uses XADD with IDMP or IDMPAUTO, which kvnode lacks; the IDs that it remembers are not copied"

Unread = Callable[[bytes, str | None], None]
"""Called with a key that cannot be read and the reason, or with None if the key does not exist."""


def for_each(keys: list[bytes], name: bytes, *arguments: bytes) -> list[bytes]:
    """Pack the command `name KEY arguments…` for each key. `name` may have two words."""
    words = name.split()
    head, tail = (b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in part) for part in (words, arguments))
    template = b"*%d\r\n%b$%%d\r\n%%b\r\n%b" % (len(words) + 1 + len(arguments), head, tail)
    return [template % (len(key), key) for key in keys]


class ServerSource:
    """A Source that is a server. The comparison also reads its target through this class."""

    def __init__(self, server: Server, exclusion: Exclusion | None = None) -> None:
        self.server, self.servers, self.name = server, [server], server.name
        self.exclusion = exclusion or Exclusion()
        self._can_measure: bool | None = False if server.is_kvnode else None
        self.has_skipped = False
        """Whether `read` has left out temporary keys."""
        self._field_expiry = FieldExpiry(server)
        self.uses_idmp = False  # a stream has entries from idempotent producers (XADD IDMP)

    def check(self) -> None:
        """Raise MigrationError if keys may have moved between `servers`."""

    def by_server(self, keys: list[bytes]) -> dict[Server, list[bytes]]:
        return {self.server: keys}

    def _guesses(self, db: int, key: bytes) -> bool:
        """Where MEMORY USAGE is slow or denied, sizes are guessed, and a reply that exceeds the guess is abandoned."""
        if self._can_measure is None:
            self._can_measure = not isinstance(self.server.ask(db, b"MEMORY", b"USAGE", key), ErrorReply)
        return not self._can_measure

    def count(self, databases: Collection[int] | None) -> int | None:
        silent = Report(lambda _: None)
        sizes = [size for db, size in self.sizes(silent).items() if databases is None or db in databases]
        return None if None in sizes or (silent.unchecked and databases is None) else sum(filter(None, sizes))

    def sizes(self, report: Report | None = None) -> dict[int, int | None]:
        """Return the number of keys in each database that may have any. It is None if the server does not say."""
        server = self.server
        # A kvnode follower's INFO may lag, but its DBSIZE does not.
        text = None if server.is_kvnode else server.ask(0, b"INFO", b"keyspace")
        if isinstance(text, bytes) and b"# Keyspace" in text:
            return {int(db): int(size) for db, size in re.findall(rb"^db(\d+):keys=(\d+)", text, re.MULTILINE)}
        sizes = {}
        for db in count():
            try:
                size = server.ask(db, b"DBSIZE") or int(has_receipts(server, db) or 0)
            except NoDatabase as error:
                if not re.search("out of range|in cluster mode", error.reply) and report is not None:
                    report.cannot_check("databases", f"for more databases, because {error}; allow SELECT, or pass --db")
                break
            if size:
                sizes[db] = size if isinstance(size, int) else None
            if db == DATABASES_MAX:
                raise MigrationError(f"cannot list the databases of {server.name}; allow INFO, or pass --db")
        return sizes

    def read(self, databases: Collection[int] | None, report: Report) -> Iterator[Batch | Large]:
        for server in self.servers:
            check_source(server, report)
        warn_if_unreadable(self.server, min(databases or [0]), report)
        sizes = self.sizes(report if databases is None else None)
        for db in sorted(sizes.keys() - databases) if databases is not None else ():
            holds = "may have" if sizes[db] is None else f"has {sizes[db]:,}"
            report.warn(f"--db leaves out database {db} of {self.name}, which {holds} keys")
        for db in sorted(sizes if databases is None else databases):

            def unread(key: bytes, reason: str | None, db: int = db) -> None:
                if reason is None:
                    report.count(Outcome.EXPIRED)
                else:
                    report.problem(reason, db, key)

            try:
                for keys in map(self.exclusion.keep, self.scan(db)):
                    if b":kvclient-" in b"".join(keys) and any(map(is_temporary, keys)):
                        report.warn(f"{self.name} holds temporary keys of an interrupted copy; they are skipped")
                        self.has_skipped = True
                        keys = [key for key in keys if not is_temporary(key)]
                    if self.server.is_kvnode and RECEIPTS in keys:
                        report.warn(
                            f"database {db} of {self.server.name} has popped jobs in {RECEIPTS.decode()}, which only "
                            "kvnode puts back into their queues. Stop the workers, wait 10 s and repeat the command"
                        )
                    yield from self.fetch(db, keys, unread)
            except Uncopyable as error:
                raise MigrationError(f"cannot list the keys of database {db}, because {error}") from None
        if self.uses_idmp:
            report.warn(USES_IDMP)

    def libraries(self, report: Report) -> Libraries | None:
        return list_libraries(self.server, report)

    def scan(self, db: int, *options: bytes) -> Iterator[list[bytes]]:
        """Yield the names of the keys. Raises Uncopyable."""
        if not options and has_receipts(self.server, db):
            yield [RECEIPTS]  # They come first, so that a job which returns meanwhile is found in its queue.
        cursor, wanted = b"0", 100
        while True:
            reply = self.server.ask(db, b"SCAN", cursor, b"COUNT", wanted, *options)
            self.server.check([reply])
            cursor, keys = reply
            wanted = max(10, min(BATCH_KEYS, 8 * wanted, PIECE_BYTES * wanted // (size_of(keys) + 1)))
            if self.server.is_kvnode and RECEIPTS in keys:  # Releases before 0.5.0 list them.
                keys.remove(RECEIPTS)
            if keys:
                yield keys
            if cursor == b"0":
                return

    def fetch(self, db: int, keys: list[bytes], unread: Unread, *, in_pieces: bool = False) -> Iterator[Batch | Large]:
        """Yield the given keys, in any order. With `in_pieces`, each is a Large. Raises NoDatabase."""
        replies = self.server.each(db, for_each(keys, b"TYPE") + for_each(keys, b"PEXPIRETIME"))
        by_type: dict[bytes, dict[bytes, int]] = {type: {} for type in LENGTH}
        for key, type, expires_ms in zip(keys, replies, replies[len(keys) :], strict=False):
            if type in by_type and expires_ms.__class__ is int and expires_ms != -2:
                by_type[type][key] = expires_ms
            elif isinstance(error := type, ErrorReply) or isinstance(error := expires_ms, ErrorReply):
                unread(key, self.server.refusal(error))
            elif type == b"none" or expires_ms == -2:
                unread(key, None)
            elif type == b"array":
                unread(key, AN_ARRAY)
            else:
                unread(key, f"its type {type.decode(errors='replace')} {OF_A_MODULE}")
        for type, expiries in by_type.items():
            if expiries:
                yield from self._fetch_type(db, type, expiries, unread, in_pieces, self._guesses(db, min(expiries)))

    def _fetch_type(
        self, db: int, type: bytes, expiries: dict[bytes, int], unread: Unread, in_pieces: bool, guesses: bool
    ) -> Iterator[Batch | Large]:
        keys = list(expiries)
        lengths = dict(zip(keys, self.server.each(db, for_each(keys, LENGTH[type])), strict=True))
        for key in [key for key, length in lengths.items() if length.__class__ is not int]:
            unread(key, self.server.refusal(lengths.pop(key)))
        sizes = {} if in_pieces else lengths
        if sizes and type != STRING:
            sizes = self._measure(db, lengths, guesses)

        def read(keys: list[bytes]) -> Iterator[Batch | Large]:
            try:
                rows = self._read_small(db, type, keys, expiries, unread, guesses)
            except ReplyTooLarge:
                yield from self._fetch_type(db, type, {key: expiries[key] for key in keys}, unread, False, False)
                return
            if type == STREAM:
                self._note_idmp([row[3] for row in rows])
                rows = [(key, type, expires_ms, small_stream(reply)) for key, _, expires_ms, reply in rows]
                large.extend(row[0] for row in rows if row[3] is None)
                rows = [row for row in rows if row[3] is not None]
            yield Batch(db, rows)

        small: list[bytes] = []
        large: list[bytes] = []
        total = 0
        for key in lengths:
            if (size := sizes.get(key, PIECE_BYTES + 1)) > PIECE_BYTES:
                large.append(key)
                continue
            small.append(key)
            total += size
            if total >= BATCH_BYTES:
                yield from read(small)
                small, total = [], 0
        if small:
            yield from read(small)
        for key in large:
            if type == STREAM and not self.server.is_kvnode:
                self._note_idmp([self.server.ask(db, b"XINFO", b"STREAM", key)])
            pieces = iter(Pages(self.server, db, key, type, expiries[key], lengths[key], self._field_expiry))
            yield Large(db, key, type, expiries[key], pieces, lengths[key])

    def _note_idmp(self, streams: list[Any]) -> None:
        self.uses_idmp |= any(isinstance(each, list) and fields(each).get(b"iids-added") for each in streams)

    def _measure(self, db: int, lengths: dict[bytes, int], guesses: bool) -> dict[bytes, int]:
        """Return the size in bytes of each collection that has few elements and can be measured."""
        keys = [key for key, length in lengths.items() if length <= PIECE_ELEMENTS]
        commands = for_each(keys, b"MEMORY USAGE", b"SAMPLES", b"0")
        sizes = [None] * len(keys) if guesses else self.server.each(db, commands)
        return {
            key: size if isinstance(size, int) else lengths[key] * ASSUMED_ELEMENT_BYTES
            for key, size in zip(keys, sizes, strict=True)
            if not isinstance(size, ErrorReply)
        }

    def _read_small(
        self, db: int, type: bytes, keys: list[bytes], expiries: dict[bytes, int], unread: Unread, guesses: bool
    ) -> list[Small]:
        """Raises ReplyTooLarge if the sizes were guessed, and may have been guessed too low."""
        needs_times = type == HASH and not self._field_expiry.is_unused(db)
        if type == STRING and self.server.is_shard:  # MGET cannot cross slots.
            values = self.server.each(db, for_each(keys, b"GET"))
        elif type == STRING:
            parts = [keys[start : start + MGET_KEYS] for start in range(0, len(keys), MGET_KEYS)]
            values = []
            for part, reply in zip(parts, self.server.each(db, [pack((b"MGET", *p)) for p in parts]), strict=True):
                is_whole = isinstance(reply, list) and None not in reply  # MGET returns nil for another type too.
                values += reply if is_whole else self.server.each(db, for_each(part, b"GET"))
        elif guesses:
            try:
                values = self.server.exchange(db, for_each(keys, *_WHOLE[type]), 2 * BATCH_BYTES)
            except Interrupted:
                raise ReplyTooLarge from None
            if not all(isinstance(value, list) and value for value in values):
                raise ReplyTooLarge
            if type != STREAM and max(map(size_of, values)) > PIECE_BYTES:
                raise ReplyTooLarge
        else:
            values = [value or None for value in self.server.each(db, for_each(keys, *_WHOLE[type]))]
        rows = list(zip(keys, repeat(type), map(expiries.__getitem__, keys), values, strict=False))
        if not set(map(_class_of, values)) <= {bytes, list}:
            for key, value in zip(keys, values, strict=True):
                if not isinstance(value, bytes | list):
                    unread(key, None if value in (None, "ERR no such key") else self.server.refusal(value))
            rows = [row for row in rows if isinstance(row[3], bytes | list)]
        return [*self._with_field_expiry(db, rows, unread)] if needs_times else rows

    def _with_field_expiry(self, db: int, rows: list[Small], unread: Unread) -> Iterator[Small]:
        attach = self._field_expiry.attach
        for row, piece in zip(rows, attach(db, [(row[0], row[3]) for row in rows]), strict=True):
            key, type, expires_ms, flat = row
            # A field that has disappeared since HGETALL has expired, or a client has rewritten the hash.
            has_shrunk = isinstance(piece, list) and len(piece) < len(flat)
            if has_shrunk and (flat := self.server.ask(db, b"HGETALL", key)) and isinstance(flat, list):
                [piece] = attach(db, [(key, flat)])
            if isinstance(piece, Uncopyable):
                unread(key, str(piece))
            elif piece:
                yield key, type, expires_ms, piece
            else:
                unread(key, None)


_class_of: Callable[[Any], type] = type
