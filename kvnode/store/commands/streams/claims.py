"""XCLAIM and XAUTOCLAIM, which move pending entries to another consumer."""

from __future__ import annotations

from typing import Final

from kvnode.reply import CommandError, Reply, Rows
from kvnode.store.commands.streams.arguments import check_name, id_or_none, parse_id, parse_start, stream_with_group
from kvnode.store.commands.streams.groups import put_group, see_consumer
from kvnode.store.commands.streams.replies import Portion, entry_reply, id_reply
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import (
    INT64_MAX,
    OPTIONS_MAX,
    each_option,
    keyword,
    parse_int64,
    printable,
    syntax_error,
)
from kvnode.store.execution.slicing import LongCommand, run_write
from kvnode.store.execution.spec import command
from kvnode.store.types.sorted_table import after
from kvnode.store.types.stream_value import DELIVERY, END, ID_BYTES, NUMBER_MAX, ZERO_ID, format_id, scope

DEFAULT_COUNT: Final = 100
COUNT_MAX: Final = INT64_MAX // 16
SCANNED_PER_CLAIM: Final = 10
"""XAUTOCLAIM examines at most this many pending entries for each one that it may claim."""
LOGGED_TOGETHER_MAX: Final = 500


class Claim:
    """Claims entries one by one and logs them in batches. `rows` and `deleted` collect the results."""

    def __init__(self, store: Evaluation, args: list[bytes]) -> None:
        self._store = store
        self._key, self._group, self._consumer = args[1:4]
        self.stream = stream_with_group(store.lookup(self._key), self._key, self._group)
        check_name("consumer", self._consumer)
        self.prefix = scope(self._group)
        self.idle_min_ms = 0
        self.delivered_ms = store.now_ms
        self.delivery_count = -1  # A negative number counts a delivery, unless only ids are returned.
        self.is_forced = False
        self.rows = Rows([], entry_reply)
        self.deleted = Rows([], id_reply)
        self.meter = Portion(store, store.host.stopwatch)
        self._unlogged: dict[bytes, bytes] = {}  # maps an id to its new delivery count, or to b"" if it is dropped

    def take(self, id_: bytes) -> bool:
        """Claim an entry if it is idle, or drop it if it was deleted from the stream. Return whether to pause."""
        if id_ in self._unlogged or len(self._unlogged) >= LOGGED_TOGETHER_MAX:
            self.log()
        delivery, fields = self.stream.pending.get(self.prefix + id_), self.stream.entries.get(id_)
        if delivery is None and (fields is None or not self.is_forced):
            return self.meter.is_due(1)
        if fields is None:
            self._unlogged[id_] = b""
            self.deleted.flat += (id_, b"")
            return self.meter.is_due(1, ID_BYTES)
        count = 1
        if delivery is not None:
            delivered_ms, count = DELIVERY.unpack_from(delivery)
            if max(0, self._store.now_ms - delivered_ms) < self.idle_min_ms:
                return self.meter.is_due(1)
        if self.rows.decode is id_reply:
            fields = b""
        else:
            count = min(count + 1, NUMBER_MAX)
        self._unlogged[id_] = b"%d" % (count if self.delivery_count < 0 else self.delivery_count)
        self.rows.flat += (id_, fields)
        return self.meter.is_due(1, ID_BYTES + len(fields))

    def has_room_for(self, id_: bytes) -> bool:
        """Whether the reply could take this entry too, and there is time left."""
        fields = None if self.rows.decode is id_reply else self.stream.entries.get(id_)
        return self.meter.has_room(1, ID_BYTES + len(fields or b""))

    def log(self) -> None:
        dropped: list[bytes] = []
        deliveries: list[bytes] = []
        for id_, count in self._unlogged.items():
            if count:
                deliveries += (format_id(id_), count)
            else:
                dropped.append(format_id(id_))
        self._unlogged.clear()
        if dropped:
            self._store.apply(("XACK", self._key, self._group, *dropped))
        if deliveries:
            see_consumer(self._store, self.stream, self._key, self._group, self._consumer, 1)
            self._store.apply(("XCLAIM", self._key, self._group, self._consumer, self.delivered_ms, *deliveries))


@command(
    "XCLAIM key group consumer min-idle-time:int id [id ...] [IDLE ms:int] [TIME unix-time-milliseconds:time] "
    "[RETRYCOUNT count:int] [FORCE] [JUSTID] [LASTID lastid]",
    "write fast",
    "Move pending entries that have been idle long enough to a consumer, and return them",
    complexity="O(N) for N ids",
)
def xclaim(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    return run_write(store, args, _claim)


def _claim(store: Evaluation, args: list[bytes]) -> LongCommand:
    claim = Claim(store, args)
    claim.idle_min_ms = parse_int64(args[4], "ERR Invalid min-idle-time argument for XCLAIM")
    ids: list[bytes] = []
    for i in range(5, len(args)):
        parsed = id_or_none(args[i])
        if parsed is None:
            break
        ids.append(parsed)
        if claim.meter.is_due(1):
            yield
    last_id = _parse_options(claim, args[5 + len(ids) :], store.now_ms)
    delivered_id, read = claim.stream.group(args[2])
    if last_id > delivered_id:
        put_group(store, args[1], args[2], last_id, read)
    for id_ in ids:
        if claim.take(id_):
            yield
    claim.log()
    return claim.rows


def _parse_options(claim: Claim, options: list[bytes], now_ms: int) -> bytes:
    """Set the options of XCLAIM in `claim`, and return the value of LASTID."""
    last_id = ZERO_ID
    rest = iter(options[: 2 * OPTIONS_MAX])
    for arg in rest:
        name = keyword(arg)
        if name == b"FORCE":
            claim.is_forced = True
        elif name == b"JUSTID":
            claim.rows.decode = id_reply
        elif name not in (b"IDLE", b"TIME", b"RETRYCOUNT", b"LASTID") or (value := next(rest, None)) is None:
            raise CommandError(f"ERR Unrecognized XCLAIM option '{printable(arg)}'")
        elif name == b"LASTID":
            last_id = parse_id(value)
        else:
            number = parse_int64(value, f"ERR Invalid {name.decode()} option argument for XCLAIM")
            if name == b"RETRYCOUNT":
                claim.delivery_count = number
            else:
                time_ms = number if name == b"TIME" else now_ms - number
                claim.delivered_ms = time_ms if 0 <= time_ms <= now_ms else now_ms
    if len(options) > 2 * OPTIONS_MAX:
        raise syntax_error()
    return last_id


@command(
    "XAUTOCLAIM key group consumer min-idle-time:int start [COUNT count:int] [JUSTID]",
    "write fast (RW access delete)",
    "Scan a group's pending entries and claim the idle ones; return the next start, the entries and the deleted ids",
    complexity="O(N) for N entries (COUNT, default 100)",
)
def xautoclaim(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    return run_write(store, args, _scan_and_claim)


def _scan_and_claim(store: Evaluation, args: list[bytes]) -> LongCommand:
    idle_min_ms = parse_int64(args[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM")
    start, count, decode = parse_start(args[5]), DEFAULT_COUNT, entry_reply
    for option, value in each_option(args[6:], (b"JUSTID",), (b"COUNT",)):
        if option == b"JUSTID":
            decode = id_reply
        elif not 0 < (count := parse_int64(value, "ERR COUNT must be > 0")) <= COUNT_MAX:
            raise CommandError("ERR COUNT must be > 0")
    claim = Claim(store, args)
    claim.idle_min_ms, claim.rows.decode = idle_min_ms, decode
    pending, end = claim.stream.pending, claim.prefix + END
    scans_left = SCANNED_PER_CLAIM * count
    following = pending.page_between(claim.prefix + start, end, 1)
    while following and scans_left and len(claim.rows.flat) + len(claim.deleted.flat) < 2 * count:
        scans_left -= 1
        if claim.take(following[0][-ID_BYTES:]):
            yield
        following = pending.page_between(after(following[0]), end, 1)
        if following and not claim.has_room_for(following[0][-ID_BYTES:]):
            break
    claim.log()
    return [format_id(following[0][-ID_BYTES:] if following else ZERO_ID), claim.rows, claim.deleted]
