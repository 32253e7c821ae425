"""Commands that add, list and remove a stream's entries. https://redis.io/docs/latest/commands/?group=stream"""

from __future__ import annotations

from typing import Any, Final

from kvnode.reply import OK, CommandError, NullArray, Reply
from kvnode.store import events
from kvnode.store.commands.streams.arguments import UINT64_MAX, parse_end, parse_id, parse_start, stream_of
from kvnode.store.commands.streams.replies import Meter, entry_reply
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import INT64_MAX, OPTIONS_MAX, each_option, keyword, parse_int64, syntax_error
from kvnode.store.execution.slicing import COPIES, LongCommand, run_read
from kvnode.store.execution.spec import command
from kvnode.store.types.stream_value import FIELDS_MAX, ID_BYTES, MAX_ID, ZERO_ID, Stream, format_id, split_id
from kvnode.store.view import View

BATCH_ENTRIES: Final = 100
BATCH_BYTES: Final = 4_096
"""`~` trims in batches of about the size of Redis's nodes, so that most XADDs log no trim."""
DEFAULT_TRIM_LIMIT: Final = 100 * BATCH_ENTRIES
NOT_ABOVE_LAST: Final = "ERR The ID specified in XADD is equal or smaller than the target stream top item"


class Options:
    """The options of XADD or XTRIM. `end` is the position of the first argument after them."""

    def __init__(self, args: list[bytes], is_add: bool) -> None:
        self.creates = True
        self.trims = self.is_approximate = False
        self.length_max = self.limit = -1
        self.min_id = b""
        self.id = b""  # empty for `*`
        self.has_seq = True
        self.end = 2
        while self.end < len(args) and args[self.end] != b"*" and self._parse_option(args, is_add):
            if self.end > OPTIONS_MAX:
                raise syntax_error()
        if self.end < len(args):
            if not is_add:
                raise syntax_error()
            self._parse_id(args[self.end])
        if self.limit > 0 and not self.trims:
            raise CommandError("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy")
        if not is_add and not self.trims:
            raise CommandError("ERR syntax error, XTRIM must be called with a trimming strategy")
        if self.limit >= 0 and not self.is_approximate:
            raise CommandError("ERR syntax error, LIMIT cannot be used without the special ~ option")

    def _parse_option(self, args: list[bytes], is_add: bool) -> bool:
        name, left = keyword(args[self.end]), len(args) - self.end - 1
        if name == b"NOMKSTREAM" and is_add:
            self.creates = False
            self.end += 1
        elif name == b"LIMIT" and left:
            self.limit = _parse_count(args[self.end + 1], "ERR The LIMIT argument must be >= 0.")
            self.end += 2
        elif name in (b"MAXLEN", b"MINID") and left:
            if self.trims:
                raise CommandError("ERR syntax error, MAXLEN and MINID options at the same time are not compatible")
            self.trims = True
            if left > 1 and args[self.end + 1] in (b"~", b"="):
                self.end += 1
                self.is_approximate = args[self.end] == b"~"
            if name == b"MAXLEN":
                self.length_max = _parse_count(args[self.end + 1], "ERR The MAXLEN argument must be >= 0.")
            else:
                self.min_id = parse_id(args[self.end + 1])
            self.end += 2
        else:
            return False
        return True

    def _parse_id(self, text: bytes) -> None:
        if text != b"*":
            self.has_seq = not text.endswith(b"-*")
            self.id = parse_id(text if self.has_seq else text[:-1] + b"0")

    def excess(self, stream: Stream) -> int:
        """Return how many entries to remove from the front."""
        entries = stream.entries
        excess = entries.count_between(b"", self.min_id) if self.min_id else entries.count - self.length_max
        if excess <= 0 or not self.is_approximate:
            return max(excess, 0)
        if self.limit:
            excess = min(excess, DEFAULT_TRIM_LIMIT if self.limit < 0 else self.limit)
        batch = max(1, min(BATCH_ENTRIES, BATCH_BYTES // (entries.size // entries.count - ID_BYTES)))
        return excess if excess == entries.count else excess - excess % batch


def _parse_count(text: bytes, if_negative: str) -> int:
    count = parse_int64(text)
    if count < 0:
        raise CommandError(if_negative)
    return count


@command(
    "XADD key [NOMKSTREAM] [<MAXLEN|MINID> [=|~] threshold [LIMIT count:int]] <*|id> field value [field value ...]",
    "write grows fast (RW update)",
    "Append an entry to a stream, optionally trim the stream, and return the entry's id",
    complexity="O(1), and O(N) for N entries trimmed",
)
def xadd(store: Evaluation, args: list[bytes]) -> Reply:
    options = Options(args, True)
    words = len(args) - options.end - 1
    if words < 2 or words % 2:
        raise CommandError("ERR wrong number of arguments for 'xadd' command")
    if options.has_seq and options.id == ZERO_ID:
        raise CommandError("ERR The ID specified in XADD must be greater than 0-0")
    if words > 2 * FIELDS_MAX:
        raise CommandError(f"ERR stream entry has too many fields ({words // 2}, the limit is {FIELDS_MAX})")
    size = 0
    for i in range(options.end + 1, len(args)):
        size += len(args[i])
    store.limits.check_value_bytes(size)
    store.limits.check(args[1], b"")
    stream = stream_of(store.lookup(args[1]))
    if stream is None and not options.creates:
        return None
    id_ = _next_id(options, ZERO_ID if stream is None else stream.last_id(), store.now_ms)
    effect: list[Any] = args[options.end - 2 :]
    effect[0], effect[1], effect[2] = "XADD", args[1], id_
    store.apply(tuple(effect))
    store.notify(events.STREAM, b"xadd", args[1])
    if options.trims:
        _trim(store, args[1], stream_of(store.lookup(args[1])) if stream is None else stream, options)
    return id_


def _next_id(options: Options, last_id: bytes, now_ms: int) -> bytes:
    """Return the new entry's id as text. Safety: it is above the last id, even if time has gone back."""
    if last_id == MAX_ID:
        raise CommandError("ERR The stream has exhausted the last possible ID, unable to add more items")
    ms, seq = split_id(last_id)
    if not options.id:
        if now_ms > ms:
            return b"%d-0" % now_ms
        return b"%d-%d" % (ms, seq + 1) if seq < UINT64_MAX else b"%d-0" % (ms + 1)
    if options.id > last_id:
        return format_id(options.id)
    if options.has_seq or split_id(options.id)[0] != ms or seq == UINT64_MAX:
        raise CommandError(NOT_ABOVE_LAST)
    return b"%d-%d" % (ms, seq + 1)


@command(
    "XTRIM key <MAXLEN|MINID> [=|~] threshold [LIMIT count:int]",
    "write frees (RW delete)",
    "Remove a stream's oldest entries and return how many were removed",
    complexity="O(N) for N entries removed",
)
def xtrim(store: Evaluation, args: list[bytes]) -> Reply:
    options = Options(args, False)
    return _trim(store, args[1], stream_of(store.lookup(args[1])), options)


def _trim(store: Evaluation, key: bytes, stream: Stream | None, options: Options) -> int:
    excess = 0 if stream is None else options.excess(stream)
    if excess:
        store.apply(("XTRIM", key, excess))
        store.notify(events.STREAM, b"xtrim", key)
    return excess


@command(
    "XDEL key id [id ...]", "write frees splits fast (RW delete)", "Delete stream entries and return how many existed"
)
def xdel(store: Evaluation, args: list[bytes]) -> Reply:
    stream = stream_of(store.lookup(args[1]))
    if stream is None:
        return 0
    ids = dict.fromkeys([parse_id(text) for text in args[2:]])
    found = [format_id(id_) for id_ in ids if stream.entries.get(id_) is not None]
    if found:
        store.apply(("XDEL", args[1], *found))
        store.notify(events.STREAM, b"xdel", args[1])
    return len(found)


@command("XLEN key", "read fast (RO)", "Count the entries of a stream")
def xlen(view: View, args: list[bytes]) -> Reply:
    stream = stream_of(view.lookup(args[1]))
    return 0 if stream is None else stream.entries.count


@command(
    "XRANGE key start end [COUNT count:int]",
    "read",
    "Return the stream entries in a range of ids",
    complexity="O(N) for N entries returned",
)
@command(
    "XREVRANGE key end start [COUNT count:int]",
    "read",
    "Return the stream entries in a range of ids, newest first",
    complexity="O(N) for N entries returned",
)
def xrange(view: View, args: list[bytes]) -> Reply | LongCommand:
    return run_read(view, args, _range, COPIES, args[1:2])


def _range(view: View, args: list[bytes]) -> LongCommand:
    reverse = keyword(args[0]) == b"XREVRANGE"
    start, end = parse_start(args[3 if reverse else 2]), parse_end(args[2 if reverse else 3])
    count = INT64_MAX
    for _, number in each_option(args[4:], (), (b"COUNT",)):
        count = parse_int64(number)
    stream = stream_of(view.lookup(args[1]))
    if stream is None:
        return []
    if count <= 0:
        return NullArray()
    return (yield from Meter(view).collect(stream.entries.pages(start, end, count, reverse), entry_reply))


@command(
    "XSETID key last-id [ENTRIESADDED entries-added:int] [MAXDELETEDID max-deleted-id]",
    "write grows fast (RW update)",
    "Set a stream's last id and its counters",
)
def xsetid(store: Evaluation, args: list[bytes]) -> Reply:
    last_id, added, deleted_id = parse_id(args[2]), -1, ZERO_ID
    smaller = "ERR The ID specified in XSETID is smaller than"
    for option, value in each_option(args[3:], (), (b"ENTRIESADDED", b"MAXDELETEDID")):
        if option == b"ENTRIESADDED":
            added = _parse_count(value, "ERR entries_added must be positive")
        elif last_id < (deleted_id := parse_id(value)):
            raise CommandError(f"{smaller} the provided max_deleted_entry_id")
    stream = stream_of(store.lookup(args[1]))
    if stream is None:
        raise CommandError("ERR no such key")
    if stream.has_entry_after(last_id):
        raise CommandError(f"{smaller} the target stream top item")
    if 0 <= added < stream.entries.count:
        raise CommandError("ERR The entries_added specified in XSETID is smaller than the target stream length")
    added = stream.added() if added < 0 else added
    deleted_id = stream.deleted_id() if deleted_id == ZERO_ID else deleted_id
    if (last_id, added, deleted_id) != (stream.last_id(), stream.added(), stream.deleted_id()):
        store.apply(("XSETID", args[1], format_id(last_id), added, format_id(deleted_id)))
    store.notify(events.STREAM, b"xsetid", args[1])
    return OK
