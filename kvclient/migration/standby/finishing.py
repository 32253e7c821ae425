"""Makes a standby ready for an application. It needs no cluster, and can be repeated after an interruption."""

from __future__ import annotations

import zlib
from dataclasses import replace
from itertools import count
from typing import Any, NamedTuple

import msgpack

from kvclient.migration.pieces import STANDBY_MARKER, MigrationError, Report
from kvclient.migration.reading.server_source import ServerSource
from kvclient.migration.servers.receipts import RECEIPTS
from kvclient.migration.servers.server import Server, fields
from kvclient.migration.standby.parking import PARKED
from kvclient.migration.standby.standby import LOADING, Marker, State, check_kind, for_lua, read_marker, script

_TAKE_OVER = b"""#!lua flags=allow-oom
local state = redis.call('HGET', KEYS[1], 'state')
if state == ARGV[1] then redis.call('HSET', KEYS[1], 'state', ARGV[2]) end
return state == ARGV[1]"""


class Finished(NamedTuple):
    """The exporter's last state, the number of popped jobs that have returned, and Marker's `was_written`."""

    state: State
    returned: int
    was_written: bool


def finish(server: Server, report: Report) -> Finished:
    """Stop any exporter, restore the TTLs, return the open receipts and delete the marker. Raises MigrationError."""
    check_kind(server)
    marker, returned = _take_over(server), 0
    parked = PARKED.start, PARKED.stop, marker.state.has_field_ttls
    for db in sorted(ServerSource(server).sizes()):
        cursor = b"0"
        while (cursor := _step(server, "restore_ttls", db, cursor, *parked)) != b"0":
            pass
        returned += _return_pops(server, db, report)
    server.check([server.ask(0, b"DEL", STANDBY_MARKER)])
    return Finished(marker.state, returned, marker.was_written)


def _take_over(server: Server) -> Marker:
    """Safety: no exporter may write once the first TTL is restored."""
    while True:
        if (marker := server.retry(lambda: read_marker(server))) is None:
            if not (keys := ServerSource(server).count(None)):
                raise MigrationError(
                    f"{server.name} is empty. Either the URL is wrong, or the standby has lost its data"
                )
            raise MigrationError(
                f"{server.name} has data (keys: {keys:,}), but nothing to finish. If the URL is right, the standby is "
                "finished already, and ready for your applications"
            )
        state = marker.state
        if marker.fault or not state.seq:
            cause = f"a change has failed ({marker.fault})" if marker.fault else "the first copy has not ended"
            raise MigrationError(
                f"{server.name} holds only a part of the cluster's data, because {cause}. Let `kvclient export "
                "--follow` complete it, or restore a backup of the cluster"
            )
        reply = server.ask(0, b"EVAL", _TAKE_OVER, 1, STANDBY_MARKER, state.encode(), replace(state, owner="").encode())
        server.check([reply])
        if reply:
            return marker


def _step(server: Server, name: str, db: int, *arguments: object) -> Any:
    code = script("finishing", allows_full=True)
    reply = server.ask(0, b"EVAL", code, 2, STANDBY_MARKER, LOADING, for_lua([name, db, *arguments]))
    server.check([reply])
    return reply


def _return_pops(server: Server, db: int, report: Report) -> int:
    """Do what the cluster's leader does with a receipt. The newest pop is undone first, which restores the order."""
    receipts, returned = server.ask(db, b"HGETALL", RECEIPTS), 0
    for id, stored in sorted(fields(receipts if isinstance(receipts, list) else []).items(), reverse=True):
        try:
            verb, key, destination, items = msgpack.unpackb(stored)
            if isinstance(items[0], int):
                items = _with_checksum(server, db, destination, *items)
            if verb not in ("LPUSH", "RPUSH", "ZADD") or not all(isinstance(each, bytes) for each in (key, *items)):
                raise ValueError
        except (LookupError, TypeError, ValueError):
            report.problem("it has a malformed receipt, which stays", db, RECEIPTS)
            continue
        moved = () if destination is None else (destination,)
        if (elements := _step(server, "return_pop", db, RECEIPTS, id, verb, key, items, *moved)) < 0:
            report.problem(f"it now has another type, so a popped job stays in {RECEIPTS.decode()}", db, key)
        returned += max(0, elements)
    return returned


def _with_checksum(server: Server, db: int, key: bytes, length: int, checksum: int) -> list[bytes]:
    """The receipt of a large moved element has only its length and CRC-32."""
    for index in count():
        if not isinstance(element := server.ask(db, b"LINDEX", key, index), bytes):
            break
        if len(element) == length and zlib.crc32(element) == checksum:
            return [element]
    return []
