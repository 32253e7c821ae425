"""EXEC and WATCH on the leader. A transaction becomes one log entry, so it is atomic on every member.

The client's node queues the commands and sends them as the arguments of one internal command:

    EXEC  watch name or ""  [argument count, argument, ...] ...

As in Redis, a command that fails does not keep the others from taking effect.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

from kvnode.reply import (
    OK,
    CommandAborted,
    CommandError,
    Encoded,
    Members,
    NullArray,
    Pairs,
    Reply,
    Resp3Value,
    over_limit,
)
from kvnode.store.commands import scripts, settings
from kvnode.store.commands.functions import uses_functions
from kvnode.store.evaluation import Evaluation, NotYet, TakesLong
from kvnode.store.execution.slicing import LongCommand, Slices
from kvnode.store.execution.spec import command, is_common_reply
from kvnode.store.expiries import Expiring
from kvnode.store.field_expiry import expire_slice
from kvnode.store.memory_limit import OOM
from kvnode.store.script_sources import RecentScripts, sha_of

EXEC: Final = b"\0EXEC"
WATCH: Final = b"\0WATCH"
ANSWERED: Final = b"\0ANSWERED"
"""Stands for a command that the client's node has answered itself, and carries the encoded reply."""
QUEUEABLE: Final = frozenset(scripts.INTERNAL_COMMANDS + settings.INTERNAL_COMMANDS)
SLICE_S: Final = 0.01
_COUNTS: Final = [b"%d" % count for count in range(32)]
_COUNT_OF: Final = {word: count for count, word in enumerate(_COUNTS)}
"""Looking up the usual argument counts is several times faster than formatting and parsing them."""


def pack(watch: bytes, commands: list[list[bytes]]) -> list[bytes]:
    words = [EXEC, watch]
    for queued in commands:
        words.append(_COUNTS[len(queued)] if len(queued) < len(_COUNTS) else b"%d" % len(queued))
        words += queued
    return words


def _unpack(words: list[bytes]) -> Iterator[list[bytes]]:
    at = 2
    while at < len(words):
        count = _COUNT_OF.get(words[at]) or (int(words[at]) if len(words[at]) < 10 and words[at].isdigit() else 0)
        command = words[at + 1 : at + 1 + count]
        if not command or len(command) != count or (command[0].startswith(b"\0") and not _may_be_queued(command)):
            raise CommandError("ERR EXEC without MULTI")  # `pack` did not produce this.
        yield command
        at += 1 + count


def _may_be_queued(internal: list[bytes]) -> bool:
    return internal[:-1] == [ANSWERED] or internal[0] in QUEUEABLE


def commands_in(command: list[bytes]) -> list[list[bytes]]:
    """Return the commands of a packed transaction, or the command itself."""
    if command[0] == EXEC:
        with suppress(CommandError):  # The leader reports a malformed transaction.
            return list(_unpack(command))
    return [command]


def first_commands_in(transaction: list[bytes], count: int) -> list[list[bytes]]:
    """Return up to `count` commands of a packed transaction, or none if it is malformed."""
    try:
        return list(islice(_unpack(transaction), count))
    except CommandError:
        return []


def has_script(command: list[bytes]) -> bool:
    """Whether a command or a packed transaction may run a script or a function, or change a library."""
    return any(scripts.is_eval(each) or scripts.sha_in(each) or uses_functions(each) for each in commands_in(command))


def remember_scripts(store: Evaluation, used: RecentScripts, command: list[bytes]) -> None:
    """Keep the EVAL scripts of a command or transaction that does not run here. Compiling them could block the node.

    Clients such as ioredis switch to EVALSHA once they have sent EVAL, whether or not the EVAL ran."""
    for each in commands_in(command):
        if scripts.is_eval(each):
            sha = sha_of(each[1])
            used.add(sha, store.host.scripts.source_of(sha) or each[1])


def execute_in_slices(store: Evaluation, args: list[bytes]) -> LongCommand:
    """Nothing else runs between the slices. If this raises CommandError, the caller must roll back."""
    watched = store.watches.keys_of(args[1])
    replies: list[Reply] = []
    try:
        if not _may_execute(store, args):
            return NullArray()
        yield from _run_queued(store, args, replies)
    except Expiring:
        if args[1]:
            store.watches.add(args[1], watched, is_first=True)
        raise
    return replies


def _may_execute(store: Evaluation, args: list[bytes]) -> bool:
    """Return False if a watched key has changed. Raises CommandError if the transaction exceeds `maxmemory`."""
    if args[1]:
        for number, key in store.watches.keys_of(args[1]):
            store.lookup(key)  # Safety: A null reply reveals a change, so it waits for its commit, in any database.
            store.expire_in(number, [key])  # Expiry counts as a change.
            if store.keyspace.database(number).field_expiries.any_expired([key], store.now_ms):
                store.watches.changed_in(number, key)
        if not store.watches.take(args[1]):
            remember_scripts(store, store.caller_scripts, args)
            return False
    limit = store.memory_limit
    if limit.bytes_max and limit.was_exceeded and any(map(store.grows, _unpack(args))):
        raise limit.refusal(CommandError(f"EXECABORT Transaction discarded because of: {OOM}"))
    return True


def _run_queued(store: Evaluation, args: list[bytes], replies: list[Reply]) -> Generator[None, None, None]:
    """Append the replies to `replies`. Returning them would cost `execute` an exception."""
    size = 0
    pace = Pace(store, "transaction")
    for queued in _unpack(args):
        if pace.is_due():
            yield from pace.pause()
        reply = Encoded(queued[1]) if queued[0] == ANSWERED else store.run(store, queued, False, True)
        if not is_common_reply(reply) and isinstance(reply, Generator):
            reply = yield from pace.through(reply)
        size += size_of(reply)
        if size > store.limits.reply_bytes_max:
            store.limits.check_reply_bytes(size)  # raises
        replies.append(reply)


@command(
    "EXEC watch [arg ...]", "write not_queued", "Run a queued transaction", internal_name=EXEC, splits=execute_in_slices
)
def execute(store: Evaluation, args: list[bytes]) -> Reply:
    """Run the transaction within the open batch. Raises TakesLong if it needs more than one slice."""
    watched = store.watches.keys_of(args[1])
    savepoint = store.savepoint()
    replies: list[Reply] = []
    try:
        if not _may_execute(store, args):
            return NullArray()
        slices = _run_queued(store, args, replies)
        for _ in slices:
            slices.close()
            raise TakesLong("ERR transaction needs more than one time slice")
    except CommandError as error:
        store.roll_back_to(savepoint)
        if not isinstance(error, (Expiring, NotYet, TakesLong)):
            remember_scripts(store, store.caller_scripts, args)
        elif args[1]:
            store.watches.add(args[1], watched, is_first=True)  # The transaction will run again.
        raise
    return replies


class Pace:
    """Decides when a transaction or long write yields. It measures time, because the costs of commands vary."""

    def __init__(self, store: Evaluation, what: str) -> None:
        self._what = what
        self._limits = store.limits
        self._stopwatch = store.host.stopwatch
        self._since_s = self._stopwatch()
        self._spent_s = 0.0

    def is_due(self) -> bool:
        return self._stopwatch() - self._since_s >= SLICE_S

    def pause(self) -> Generator[None, None, None]:
        self._spent_s += self._stopwatch() - self._since_s
        limit_ms = self._limits.transaction_time_max_ms
        if self._spent_s * 1000 > limit_ms:
            text = f"ERR {self._what} took too long and was rolled back (the limit is {limit_ms} ms)"
            raise CommandAborted(over_limit(text, "transaction_time_max_ms"))
        yield
        self._since_s = self._stopwatch()

    def through(self, long_command: LongCommand) -> LongCommand:
        """Run a long command, yielding only when a pause is due."""
        with Slices(long_command) as slices:
            while slices.run_next():
                if self.is_due():
                    yield from self.pause()
        return slices.reply


def size_of(reply: Reply) -> int:
    """Return the approximate size in bytes."""
    if isinstance(reply, bytes):
        return len(reply)
    if isinstance(reply, list):
        size = 0
        for element in reply:
            size += size_of(element)
        return size
    if isinstance(reply, Pairs):
        return size_of(reply.flat)
    if isinstance(reply, Members):
        return size_of(reply.items)
    if isinstance(reply, Resp3Value):
        return len(reply.data)
    if isinstance(reply, dict):
        return sum([size_of(key) + size_of(value) for key, value in reply.items()])
    return 8


@command(
    "WATCH watch is-first name [name ...]",
    "write not_queued fast (RO)",
    "Register watched keys on the leader",
    internal_name=WATCH,
)
def watch(store: Evaluation, args: list[bytes]) -> Reply:
    """Safety: WATCH counts as a read of its keys, so it replies only after earlier writes to them are committed.
    Otherwise a later read at a follower could miss such a write, and EXEC would not notice."""
    store.expire(args[3:])
    expire_slice(store, args[3:])  # Deleting them later would abort the transaction.
    for key in args[3:]:
        store.lookup(key)
    number = store.keyspace.number
    store.watches.add(args[1], [(number, key) for key in args[3:]], is_first=args[2] == b"1")
    return OK
