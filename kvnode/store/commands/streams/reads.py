"""XREAD and XREADGROUP, and what they wait for when they block."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final

from kvnode.reply import CommandError, NullArray, Pairs, Reply, Rows
from kvnode.store.commands.streams.arguments import check_name, parse_id, stream_of, stream_with_group
from kvnode.store.commands.streams.groups import SEEN_STEP_MS, put_group, see_consumer
from kvnode.store.commands.streams.replies import ROW_REPLY_BYTES, Portion, entry_reply
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import INT64_MAX, OPTIONS_MAX, keyword, parse_int64, syntax_error
from kvnode.store.execution.blocking import EVERYONE, Demand, Wait
from kvnode.store.execution.slicing import COPIES, LongCommand, run_read, run_write
from kvnode.store.execution.spec import command
from kvnode.store.types.sorted_table import after
from kvnode.store.types.stream_value import (
    DELIVERY,
    END,
    ID_BYTES,
    MAX_ID,
    NUMBER_MAX,
    UNKNOWN,
    Stream,
    format_id,
    scope,
)
from kvnode.store.view import View

LAST_IDS: Final = b"\0XLASTIDS"
STREAMS_MAX: Final = 2_000
"""The limit on the streams of one request, which are looked up in one step."""
DOLLAR_IN_GROUP: Final = (
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by "
    "specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
)
NEW_WITHOUT_GROUP: Final = (
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
)

Source = tuple[bytes, Stream, bytes]
"""A key of a request, its stream, and the id after which to read."""
PagesOf = Callable[[Stream, bytes, int], Iterator[list[bytes]]]
"""Returns pages of alternating ids and fields, for a stream, the id after which to read, and a count."""


class StreamReadRequest:
    """The arguments of XREAD or XREADGROUP. `ids` are not parsed yet, and `timeout_ms` is -1 without BLOCK."""

    def __init__(self, args: list[bytes]) -> None:
        self.count = INT64_MAX
        self.timeout_ms = -1
        self.group = self.consumer = b""
        self.has_group = self.skips_pending = False
        self._is_for_group = keyword(args[0]) == b"XREADGROUP"
        at = 1
        while at < min(len(args), OPTIONS_MAX) and (keyword(args[at]) != b"STREAMS" or at + 1 == len(args)):
            at += self._parse_option(keyword(args[at]), args[at + 1 : at + 3])
        if at >= min(len(args), OPTIONS_MAX):
            raise syntax_error()
        count, is_odd = divmod(len(args) - at - 1, 2)
        if is_odd:
            raise CommandError(
                "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified."
            )
        if self._is_for_group and not self.has_group:
            raise CommandError("ERR Missing GROUP option for XREADGROUP")
        if count > STREAMS_MAX:
            raise CommandError(f"ERR too many streams ({count}, the limit is {STREAMS_MAX})")
        self.keys, self.ids = args[at + 1 : -count], args[-count:]

    def _parse_option(self, name: bytes, values: list[bytes]) -> int:
        """Return the number of arguments that the option takes, including its name."""
        if name == b"COUNT" and values:
            self.count = max(0, parse_int64(values[0])) or INT64_MAX
            return 2
        if name == b"BLOCK" and values:
            self.timeout_ms = parse_int64(values[0], "ERR timeout is not an integer or out of range")
            if self.timeout_ms < 0:
                raise CommandError("ERR timeout is negative")
            return 2
        if name != b"NOACK" and (name != b"GROUP" or len(values) < 2):
            raise syntax_error()
        if not self._is_for_group:
            raise CommandError(
                f"ERR The {name.decode()} option is only supported by XREADGROUP. You called XREAD instead."
            )
        if name == b"NOACK":
            self.skips_pending = True
            return 1
        self.has_group = True
        self.group, self.consumer = values
        return 3


def _keys(args: list[bytes]) -> list[bytes]:
    with suppress(CommandError):
        return StreamReadRequest(args).keys
    return []


def asks_for_last_entry(args: list[bytes]) -> bool:
    with suppress(CommandError):
        return b"+" in StreamReadRequest(args).ids
    return False


def _reply(found: list[Reply]) -> Reply:
    return Pairs(found, is_map=True, is_nested=True) if found else NullArray()


def _new_entries(stream: Stream, last_id: bytes, count: int) -> Iterator[list[bytes]]:
    return stream.entries.pages(after(last_id), END, count)


def _share(meter: Portion, sources: list[Source], pages_of: PagesOf) -> Iterator[tuple[Source, bool]]:
    """Yield each stream of a request, and whether the reply has room for its first entry or is still empty.

    Room is reserved for the first entry of each later stream, so that a backlog in one does not starve the others."""
    sizes = [0] * len(sources)
    if len(sources) > 1:
        for number, (key, stream, id_) in enumerate(sources):
            first = next(pages_of(stream, id_, 1), [])
            sizes[number] = len(key) + sum(map(len, first)) + 2 * ROW_REPLY_BYTES
    later, all_bytes = sum(sizes), meter.free_bytes
    for source, size in zip(sources, sizes, strict=True):
        later -= size
        meter.reserved = later + len(source[0]) + ROW_REPLY_BYTES
        yield source, size <= meter.free_bytes or meter.free_bytes == all_bytes


# XREAD


class NewerEntry(Demand):
    """An entry above an id. Reading consumes nothing, so one entry serves all waiters."""

    def __init__(self, key: bytes, id_: bytes) -> None:
        super().__init__(key, ("after", id_))
        self._id = id_

    def supply(self, value: Any) -> int:
        return EVERYONE if isinstance(value, Stream) and value.has_entry_after(self._id) else 0


class ReadWait(Wait):
    """The wait of a blocking XREAD.

    Safety: `$` is resolved once. Resolving it at each attempt would skip the entry that woke the waiter."""

    def __init__(self, args: list[bytes], request: StreamReadRequest) -> None:
        super().__init__(args, [], request.timeout_ms)
        self._request = request
        self._demand(request.ids)
        if b"$" in request.ids:
            self.question = [LAST_IDS, *request.keys]

    def resolve(self, answer: bytes) -> None:
        ids = [last if text == b"$" else text for text, last in zip(self._request.ids, answer.split(), strict=True)]
        self.attempt = self.attempt[: -len(ids)] + ids
        self._demand(ids)

    def _demand(self, ids: list[bytes]) -> None:
        ids = [b"0" if text in (b"$", b"+") else text for text in ids]
        self.demands = [NewerEntry(key, parse_id(text)) for key, text in zip(self._request.keys, ids, strict=True)]


def _wait_for_entries(args: list[bytes]) -> Wait | None:
    request = StreamReadRequest(args)
    return None if request.timeout_ms < 0 else ReadWait(args, request)


@command(
    "XLASTIDS key [key ...]", "read", "Return the last ids of streams, separated by spaces", internal_name=LAST_IDS
)
def last_ids(view: View, args: list[bytes]) -> Reply:
    """A key of another type counts as missing. The XREAD that follows reports it."""
    if len(args) - 1 > STREAMS_MAX:
        raise syntax_error()
    values = [view.lookup(key) for key in args[1:]]
    return b" ".join([format_id(value.last_id()) if isinstance(value, Stream) else b"0-0" for value in values])


@command(
    "XREAD [COUNT count:int] [BLOCK milliseconds:int] STREAMS key [key ...] id [id ...]",
    "read",
    "Return the entries after an id from each stream, or the last one (id +), optionally waiting for one",
    more_keys=_keys,
    blocks=_wait_for_entries,
    complexity="O(N) for N streams and entries returned",
)
def xread(view: View, args: list[bytes]) -> Reply | LongCommand:
    request = StreamReadRequest(args)
    return run_read(view, request, _read, COPIES, request.keys)


def _id_to_read_after(stream: Stream | None, text: bytes) -> bytes:
    if text == b">":
        raise CommandError(NEW_WITHOUT_GROUP)
    if text == b"+" and stream is not None and stream.entries.count:
        return (int.from_bytes(stream.entries.last()) - 1).to_bytes(ID_BYTES)  # No entry has the id 0-0.
    return MAX_ID if text in (b"$", b"+") else parse_id(text)


def _read(view: View, request: StreamReadRequest) -> LongCommand:
    ready: list[Source] = []
    for key, text in zip(request.keys, request.ids, strict=True):
        stream = stream_of(view.lookup(key))
        id_ = _id_to_read_after(stream, text)
        if stream is not None and stream.has_entry_after(id_):
            ready.append((key, stream, id_))
    found: list[Reply] = []
    meter = Portion(view)
    for (key, source, id_), fits in _share(meter, ready, _new_entries):
        if not fits:
            continue
        rows = yield from meter.collect(meter.fitting(_new_entries(source, id_, request.count)), entry_reply)
        found += (key, rows)
        if meter.is_due(1, len(key)):
            yield
    return _reply(found)


# XREADGROUP


class UndeliveredEntry(Demand):
    """An entry that a group has not received. If the group is gone, all its waiters get an error."""

    def __init__(self, key: bytes, group: bytes) -> None:
        super().__init__(key, ("group", group))
        self._group = group

    def supply(self, value: Any) -> int:
        if not isinstance(value, Stream) or value.groups.get(self._group) is None:
            return EVERYONE
        return value.entries.count_between(after(value.group(self._group)[0]), END)


def _wait_for_delivery(args: list[bytes]) -> Wait | None:
    request = StreamReadRequest(args)
    if request.timeout_ms < 0 or set(request.ids) != {b">"}:
        return None
    return Wait(args, [UndeliveredEntry(key, request.group) for key in request.keys], request.timeout_ms)


@command(
    "XREADGROUP GROUP group consumer [COUNT count:int] [BLOCK milliseconds:int] [NOACK] "
    "STREAMS key [key ...] id [id ...]",
    "write",
    "Deliver new entries (id >) to a group's consumer, optionally waiting for one, or read its pending entries again",
    more_keys=_keys,
    blocks=_wait_for_delivery,
    complexity="O(N) for N streams and entries returned",
)
def xreadgroup(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    return run_write(store, args, _read_group)


def _read_group(store: Evaluation, args: list[bytes]) -> LongCommand:
    request = StreamReadRequest(args)
    sources: list[Source] = []
    for key, text in zip(request.keys, request.ids, strict=True):
        stream = stream_with_group(store.lookup(key), key, request.group, " in XREADGROUP with GROUP option")
        if text == b"$":
            raise CommandError(DOLLAR_IN_GROUP)
        sources.append((key, stream, MAX_ID if text == b">" else parse_id(text)))
    check_name("consumer", request.consumer)  # Each pending entry repeats it.
    found: list[Reply] = []
    meter = Portion(store, store.host.stopwatch)
    for (key, stream, id_), fits in _share(meter, sources, partial(_group_entries, request)):
        pages = meter.fitting(_group_entries(request, stream, id_, request.count))
        if id_ != MAX_ID:
            # Safety: a history that has no room is an error. Leaving it out would say that nothing is pending.
            rows = yield from _deliver_again(store, meter, request, key, stream, pages)
        else:
            rows = yield from _deliver(store, meter, request, key, stream, pages if fits else ())
        see_consumer(store, stream, key, request.group, request.consumer, 1 if rows.flat else SEEN_STEP_MS)
        if rows.flat or id_ != MAX_ID:
            found += (key, rows)
        if meter.is_due(1, len(key) if rows.flat or id_ != MAX_ID else 0):
            yield
    return _reply(found)


def _group_entries(request: StreamReadRequest, stream: Stream, last_id: bytes, count: int) -> Iterator[list[bytes]]:
    """Yield the consumer's pending entries after `last_id`. As in Redis, the highest id means the same as `>`."""
    if last_id == MAX_ID:
        yield from _new_entries(stream, stream.group(request.group)[0], count)
        return
    prefix = scope(request.group) + scope(request.consumer)
    for page in stream.owned.pages(after(prefix + last_id), prefix + END, count):
        entries: list[bytes] = []
        for name in page[::2]:
            id_ = name[-ID_BYTES:]
            entries += (id_, stream.entries.get(id_) or b"")
        yield entries


def _deliver(
    store: Evaluation,
    meter: Portion,
    request: StreamReadRequest,
    key: bytes,
    stream: Stream,
    pages: Iterable[list[bytes]],
) -> Generator[Any, None, Rows]:
    """Safety: the group moves past the delivered entries, so that no other consumer receives them."""
    rows = Rows([], entry_reply)
    read = stream.group(request.group)[1]
    for page in pages:
        deliveries: list[bytes] = []
        for id_ in page[::2]:
            is_countable = read != UNKNOWN and not stream.has_gap_from(id_)
            read = min(read + 1, NUMBER_MAX) if is_countable else stream.added_up_to(id_)
            deliveries += (format_id(id_), b"1")
        put_group(store, key, request.group, page[-2], read)
        if not request.skips_pending:
            store.apply(("XCLAIM", key, request.group, request.consumer, store.now_ms, *deliveries))
        rows.flat += page
        if meter.is_due_after(page):
            yield
    return rows


def _deliver_again(
    store: Evaluation,
    meter: Portion,
    request: StreamReadRequest,
    key: bytes,
    stream: Stream,
    pages: Iterable[list[bytes]],
) -> Generator[Any, None, Rows]:
    """Return pending entries. Those that still exist count as delivered again."""
    rows = Rows([], entry_reply)
    prefix = scope(request.group)
    for page in pages:
        deliveries: list[bytes] = []
        for i in range(0, len(page), 2):
            if page[i + 1]:
                count = DELIVERY.unpack_from(stream.pending.get(prefix + page[i]))[1]
                deliveries += (format_id(page[i]), b"%d" % min(count + 1, NUMBER_MAX))
        if deliveries:
            store.apply(("XCLAIM", key, request.group, request.consumer, store.now_ms, *deliveries))
        rows.flat += page
        if meter.is_due_after(page):
            yield
    return rows
