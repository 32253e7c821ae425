"""Says what a command does to a job queue: whether it takes a job, adds one or only removes data.

The functions that look at key names give hints. A hint only adds protection for jobs.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from kvclient.job_libraries import BULLMQ, Kind, Library, resembles
from kvnode.reply import Reply
from kvnode.store.command_table import find, try_resolve
from kvnode.store.commands.transactions import commands_in
from kvnode.store.execution.spec import WRITE, Command, CommandSpec, counted_keys

PLAIN_POPS: Final = frozenset(("LPOP", "RPOP", "LMPOP", "ZPOPMIN", "ZPOPMAX", "ZMPOP", "SPOP", "LMOVE", "RPOPLPUSH"))
SCHEDULE_REMOVALS: Final = frozenset(("ZREM", "ZREMRANGEBYRANK", "ZREMRANGEBYSCORE", "ZPOPMIN", "ZPOPMAX"))
BULLMQ_STALLED: Final = BULLMQ.part("stalled")
SCRIPT_KEYS_MAX: Final = 20
"""A script is recognized by this many of its keys."""

Write = tuple[CommandSpec, Command]


def writes_in(spec: CommandSpec, command: Command) -> list[Write]:
    """Return the writes of a transaction, or the command itself. WATCH changes nothing, and is no write here.

    Safety: A transaction is judged by its commands, so MULTI neither evades a rule nor loses a right."""
    if spec.name != "EXEC":
        return [] if spec.name == "WATCH" else [(spec, command)]
    found = [(try_resolve(each), each) for each in commands_in(command)]
    return [(inner, each) for inner, each in found if inner is not None and inner.kind is WRITE]


def is_pop(spec: CommandSpec) -> bool:
    """Whether a write hands out elements of a list, a set, a sorted set or a stream's group."""
    return spec.blocks is not None or spec.name in PLAIN_POPS


def popped_keys(spec: CommandSpec, command: Command) -> list[bytes]:
    keys = spec.keys_of(command)
    return keys[:1] if spec.grows else keys


def has_strings(reply: Reply) -> bool:
    return isinstance(reply, bytes) or (isinstance(reply, list) and any(map(has_strings, reply)))


def takes_due_jobs(calls: Collection[str], reply: Reply) -> bool:
    """Whether a script that made these calls has handed over members of a sorted set, and changed nothing else.

    The schedulers of Sidekiq and huey then hold the only copy of those jobs, until they have pushed them."""
    if SCHEDULE_REMOVALS.isdisjoint(calls) or not has_strings(reply):
        return False
    others = (find(name.encode()) for name in calls if name not in SCHEDULE_REMOVALS)
    return not any(spec is not None and spec.kind is WRITE for spec in others)


def pops_jobs(calls: Collection[str], reply: Reply) -> bool:
    """Whether a script that made these calls has popped an element and handed over data."""
    return not PLAIN_POPS.isdisjoint(calls) and has_strings(reply)


def is_bullmq_script(spec: CommandSpec, command: Command) -> bool:
    """Whether a script is one with which a worker of BullMQ or Bull starts, extends or ends a job."""
    if not spec.runs_script or spec.kind is not WRITE:
        return False
    return any(key.endswith(BULLMQ_STALLED) for key in counted_keys(2, command)[:SCRIPT_KEYS_MAX])


def names_key(write: Write, kind: Kind, *libraries: Library) -> bool:
    """Whether the first key of a command or script resembles one of a kind."""
    spec, command = write
    keys = counted_keys(2, command)[:1] if spec.runs_script else command[1:2]
    return any(resembles(key, kind, *libraries) for key in keys)
