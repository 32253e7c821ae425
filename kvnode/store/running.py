"""Runs the commands inside a transaction or script, and the slices of a long or wide write.

It looks commands up in the command table, so it lies above both execution/ and commands/.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final

from kvnode.reply import OK, CommandAborted, CommandError, Reply, Status, over_limit
from kvnode.store.command_table import find, resolve, try_resolve
from kvnode.store.commands.transactions import Pace
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.databases import parse_database
from kvnode.store.execution.slicing import LongCommand, Slices
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE, WRITE, CommandSpec, is_common_reply
from kvnode.store.expiries import EXPIRY_PENDING, Expiring
from kvnode.store.field_expiry import expire_earliest, expire_named
from kvnode.store.table import SPREAD_MIN, free_some

EFFECTS_MAX: Final = 3_000_000
"""Keeps a record within the number of entries that peers accept. The default `transaction_bytes_max` allows fewer."""
EFFECTS_BYTES_MAX: Final = 104 * 1024 * 1024
"""The highest `transaction_bytes_max`. Keyspace notifications count toward this, but not toward the setting."""


def _select(store: Evaluation, args: list[bytes]) -> Reply:
    """As in Redis, the selection lasts until the script ends. A transaction's SELECT never comes here."""
    store.keyspace.select(parse_database(args[1]))
    return OK


def _ask_node(store: Evaluation, args: list[bytes]) -> Any:
    store.see_all()  # Safety: INFO counts uncommitted keys, so the script's reply must wait for their commit.
    return store.host.scripts.host.answer(args)


SIMPLE: Final[dict[str, Callable[[Evaluation, list[bytes]], Reply | LongCommand]]] = {
    "INFO": _ask_node,
    **{f"PUBSUB|{name}": _ask_node for name in ("CHANNELS", "NUMPAT", "NUMSUB", "SHARDCHANNELS", "SHARDNUMSUB")},
    "PING": lambda store, args: args[1] if len(args) == 2 else Status("PONG"),
    "ECHO": lambda store, args: args[1],
    "SELECT": _select,
    "TIME": lambda store, args: [b"%d" % (store.now_ms // 1000), b"%d" % (store.now_ms % 1000 * 1000)],
}
"""The session commands that scripts may call."""


def run(store: Evaluation, command: list[bytes], is_script: bool, may_write: bool) -> Reply | LongCommand:
    """Return a nested command's reply, or a LongCommand. Errors are returned, except CommandAborted."""
    try:
        spec = _resolve_for_script(store, command, may_write) if is_script else resolve(command)
    except CommandError as error:
        return error
    garbage = len(store.keyspace.garbage)
    reply: Any = _run(store, spec, command, is_script)
    if not is_common_reply(reply) and isinstance(reply, Generator):
        return _counted(store, spec, reply, garbage)
    while _free_after(store, garbage):
        store.pulse()
    store.nested.add(spec.name, reply)
    return reply  # type: ignore[no-any-return]


def _free_after(store: Evaluation, length: int) -> bool:
    """Free a slice of the garbage beyond `length`, and return whether there was any.

    No turn ends during a script, so the intermediate results of its commands would otherwise pile up."""
    if len(store.keyspace.garbage) <= length:
        return False
    free_some(store.keyspace.garbage, SPREAD_MIN)
    return True


def _counted(store: Evaluation, spec: CommandSpec, long_command: LongCommand, garbage: int) -> LongCommand:
    reply = yield from long_command
    while _free_after(store, garbage):
        yield
    store.nested.add(spec.name, reply)
    return reply


def _run(store: Evaluation, spec: CommandSpec, command: list[bytes], is_script: bool) -> Reply | LongCommand:
    try:
        evaluate = SIMPLE.get(spec.name) if spec.evaluate is None else spec.evaluate
        if evaluate is None or (not is_script and spec.name == "SELECT"):
            raise CommandError(f"ERR {spec.name.lower()} is not allowed in a transaction or script")
        if store.memory_limit.bytes_max and is_script and spec.kind is WRITE:
            if store.memory_limit.hides_jobs and spec.name in ("RPOPLPUSH", "ZPOPMIN"):
                return [] if spec.name == "ZPOPMIN" else None
            store.memory_limit.admit_script_write(spec.name, spec.grows)
        if spec.is_wide(command):
            return _all_or_nothing(store, _expire_and_evaluate(store, command))
        if store.keyspace.db.has_ttls:
            expire_for(store, spec, command)
        if spec.whole:
            store.see_all()
        reply = evaluate(store, command)
        if not is_common_reply(reply) and isinstance(reply, Generator):
            long_command = _expire_all_and_read(store, spec, reply) if spec.lists_keys else reply
            return _all_or_nothing(store, _checked(store, spec, long_command) if spec.kind is WRITE else long_command)
        _check_changes(store)
        _check_overshoot(store, spec)
    except CommandAborted:
        raise
    except CommandError as error:
        return error
    return reply


def expire_for(store: Evaluation, spec: CommandSpec, command: list[bytes]) -> None:
    """Delete the expired keys and hash fields that a request names."""
    store.expire(spec.keys_of(command))
    if store.keyspace.db.field_expiries.count and spec.group == "hash":
        expire_named(store, command[1], command[2:])


def grows(command: list[bytes]) -> bool:
    """Whether a nested command may add data. An invalid command does not."""
    return (spec := try_resolve(command)) is not None and spec.grows


def _expire_all_and_read(store: Evaluation, spec: CommandSpec, long_command: LongCommand) -> LongCommand:
    """A transaction or script deletes expired keys itself. A backlog would take too long, so it runs again later."""
    db = store.keyspace.db
    if store.keyspace.is_expiry_behind and db.blocking_index(store.now_ms, reads_fields=not spec.whole) is not None:
        raise Expiring(EXPIRY_PENDING)
    for expiries in (store.keyspace.db.expiries, store.keyspace.db.hash_expiries):
        while expiries.may_have_expired(store.now_ms):
            store.expire(expiries.expired(store.now_ms, ARGUMENTS_PER_SLICE))
            yield
    while not spec.whole and expire_earliest(store):  # SORT_RO reads hash fields too.
        _check_changes(store)
        yield
    store.see_all()
    return (yield from long_command)


def _all_or_nothing(store: Evaluation, slices: LongCommand) -> LongCommand:
    """Roll back a command that fails in a later slice."""
    savepoint = store.savepoint()
    try:
        reply = yield from slices
    except CommandAborted:
        raise
    except CommandError as error:
        store.roll_back_to(savepoint)
        return error
    _check_changes(store)
    return reply


def _check_changes(store: Evaluation, is_receipt: bool = False) -> None:
    """Safety: The effects of a transaction or script must fit in one record.

    The setting does not limit a receipt or its return, because a job that could be pushed would block its queue."""
    if len(store.effects) > EFFECTS_MAX:
        raise CommandAborted(f"ERR the command, transaction or script makes more than {EFFECTS_MAX} changes")
    if store.bytes - store.event_bytes > store.limits.transaction_bytes_max and not is_receipt:
        limit = f"the limit is {store.limits.transaction_bytes_max} bytes"
        text = f"ERR the command, transaction or script writes too much data ({limit})"
        raise CommandAborted(over_limit(text, "transaction_bytes_max"))
    if store.bytes > EFFECTS_BYTES_MAX:
        raise CommandAborted(f"ERR the changes and their keyspace notifications exceed {EFFECTS_BYTES_MAX} bytes")


def check_collection_changes(store: Evaluation, spec: CommandSpec) -> None:
    """Safety: A request on a collection can have many effects that repeat the key. They must fit in one record."""
    if spec.group in ("list", "set", "sorted-set", "stream", "geo") or (
        store.bytes > EFFECTS_BYTES_MAX and spec.group == "hash"
    ):
        _check_changes(store, spec.internal_name != b"")


def run_in_slices(store: Evaluation, command: list[bytes]) -> LongCommand:
    """Run a command over several turns.

    Safety: time stands still meanwhile, and its expired keys are deleted first. Otherwise it could write into a value
    that has expired."""
    store.memory_limit.admit(store.host, resolve(command), command)
    keyspace = store.keyspace
    began_ms = keyspace.now_ms
    with Slices(_expire_and_evaluate(store, command)) as slices:
        while True:
            now_ms, keyspace.now_ms = keyspace.now_ms, began_ms
            try:
                if not slices.run_next():
                    return slices.reply
            finally:
                keyspace.now_ms = now_ms
            yield


def _expire_and_evaluate(store: Evaluation, command: list[bytes]) -> LongCommand:
    spec = resolve(command)
    keys = spec.keys_of(command) if store.keyspace.db.has_ttls else []
    for start in range(0, len(keys), ARGUMENTS_PER_SLICE):
        store.expire(keys[start : start + ARGUMENTS_PER_SLICE])
        yield
    first = len(store.effects)
    if spec.group == "hash" and store.keyspace.has_expired_fields(command[1]):
        for start in range(2, len(command), ARGUMENTS_PER_SLICE):
            expire_named(store, command[1], command[start : start + ARGUMENTS_PER_SLICE])
            yield
    is_split = spec.is_wide(command) or spec.internal_name
    with Slices(spec.in_slices(store, command) if is_split else _long_write(store, spec, command)) as slices:
        while slices.run_next():
            _check_overshoot(store, spec)
            check_collection_changes(store, spec)
            yield
    if store.event_bytes and spec.keys == (1, 1, 1) and spec.is_wide(command):
        store.drop_repeated_events(first)  # Each slice has reported the event of the command's only key.
    check_collection_changes(store, spec)
    _check_overshoot(store, spec)
    return slices.reply


def _long_write(store: Evaluation, spec: CommandSpec, command: list[bytes]) -> LongCommand:
    """Run a write whose handler has returned a LongCommand. It has the time and size limits of a transaction."""
    reply = spec.evaluate(store, command)  # type: ignore[misc]
    if isinstance(reply, Generator):
        return (yield from Pace(store, "the command").through(_checked(store, spec, reply)))
    return reply


def _checked(store: Evaluation, spec: CommandSpec, long_command: LongCommand) -> LongCommand:
    """Check the limits on size and memory after each slice of a long write."""
    with Slices(long_command) as slices:
        while True:
            has_more = slices.run_next()
            _check_changes(store)
            _check_overshoot(store, spec)
            if not has_more:
                return slices.reply
            yield


def _check_overshoot(store: Evaluation, spec: CommandSpec) -> None:
    if spec.grows and store.memory_limit.bytes_max:
        store.memory_limit.check_overshoot(store.host)


def _resolve_for_script(store: Evaluation, command: list[bytes], may_write: bool) -> CommandSpec:
    """Look up a script's command, with the error texts of Redis."""
    try:
        spec = resolve(command)
    except CommandError:
        known = "Wrong number of args calling Redis command from script"
        raise CommandError(f"ERR {known if find(command[0]) else 'Unknown Redis command called from script'}") from None
    if (spec.evaluate is None or len(spec.internal_name) or spec.group == "scripting") and spec.name not in SIMPLE:
        raise CommandError("ERR This Redis command is not allowed from script")
    store.host.check_script_call(spec, command)
    if spec.kind is WRITE and not may_write:
        raise CommandError("ERR Write commands are not allowed from read-only scripts.")
    return spec
