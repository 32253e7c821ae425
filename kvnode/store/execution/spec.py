"""Defines `CommandSpec`, and the `command` decorator that declares a command above its handler.

A declaration has a syntax (see syntax.py), flags and a summary. The flags `write grows fast @list (RW insert)` consist
of the kind, the boolean fields of CommandSpec that are true, optional `categories` and optional `key_flags`.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum
from functools import partial
from itertools import pairwise
from types import ModuleType
from typing import Any, Final, TypeVar

from kvnode.reply import OK, CommandError, Members, NullArray, Pairs, Reply, Resp3Value
from kvnode.store.execution.blocking import Wait
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.syntax import Arg, count, key_positions, parse, without_types
from kvnode.store.view import View

Evaluate = Callable[[Any, list[bytes]], Reply | LongCommand]
Handler = TypeVar("Handler", bound=Callable[..., Reply | LongCommand | list[bytes]])

Command = list[bytes]

ARGUMENTS_PER_SLICE: Final = 2_000
"""Arguments in one slice of a wide command, which takes 1 to 2 ms."""
_KEY_FLAGS: Final = "(?:RO|RW|OW|RM)(?: access)?(?: insert| update| delete)?"
_FLAGS: Final = re.compile(rf"(\w+)((?: \w+)*)((?: @\w+)*)(?: \(({_KEY_FLAGS})(?:, ({_KEY_FLAGS}))?\))?")


def is_common_reply(reply: object) -> bool:
    """Recognize the most common replies. On the hot path, this avoids the slow check for a Generator."""
    if reply is OK or reply is None or isinstance(reply, (bytes, int, list)):
        return True
    return isinstance(reply, (Pairs, Members, Resp3Value, NullArray))  # mypyc is slow if one tuple has both kinds.


class Kind(Enum):
    """Whether a command reads the keyspace, writes it or concerns only the session or the node."""

    SESSION = "session"  # answered by the node, without the keyspace
    READ = "read"
    WRITE = "write"


SESSION: Final = Kind.SESSION
READ: Final = Kind.READ
WRITE: Final = Kind.WRITE


@dataclass(frozen=True, slots=True)
class CommandSpec:
    """A command's entry in the table. Positions and counts include the command's name, which is argument 0."""

    name: str  # in upper case; "CLIENT|SETNAME" for a subcommand
    arity: int  # the number of arguments; -n means at least n
    kind: Kind
    summary: str
    group: str = ""
    usage: str = ""  # the syntax of the arguments, without types
    arguments: tuple[Arg, ...] = ()
    keys: tuple[int, int, int] = (0, 0, 0)  # first key, last key (negative from the end) and step
    more_keys: Callable[[list[bytes]], list[bytes]] | None = None
    """Finds the keys that have no fixed position, and must not raise. It is derived from `numkeys key [key ...]`."""
    subcommands: tuple[CommandSpec, ...] = ()
    evaluate: Evaluate | None = None
    """The handler, or None for a session command. It takes a View (an Evaluation for a write) and arguments that match
    the arity. A handler that raises CommandError must not have changed anything.

    A long read or write returns a LongCommand instead (see slicing.py)."""
    answer: Any = None  # the handler of a session command (see node/commands/)

    # Options of any command
    complexity: str = "O(1)"  # For a command that `splits`, the default is linear in its repeated argument.
    fast: bool = False  # It is in the ACL category @fast instead of @slow.
    categories: tuple[str, ...] = ()  # ACL categories, or @none, in place of its group's (see access/categories.py)
    key_flags: tuple[str, ...] = ()  # those of the first key and, after a comma, the others (see access/key_flags.py)
    retryable: bool = False  # kvclient may repeat it and its subcommands on another node, like a read.
    version: int = 0  # Followers do not forward it below this cluster version, because the leader may lack it.

    # Options of data commands
    internal_name: bytes = b""  # Only nodes send the command, under this name.
    grows: bool = False  # It may increase memory usage (Redis's `denyoom`).
    frees: bool = False  # It only deletes data, so it is accepted when the disk is full.
    runs_script: bool = False  # It runs Lua code, with `numkeys key...` from argument 2.
    whole: bool = False  # It reads the whole keyspace.
    lists_keys: bool = False
    """Safety: It runs after expired keys have been deleted, because it may neither return nor hide one."""
    splits: bool | Callable[[Any, list[bytes]], LongCommand] = False
    """How to run a wide request in slices. True calls the handler for each slice of the last, repeated argument and
    adds up the replies. Safety: This is opt-in, because it is wrong for commands that need all arguments at once."""

    blocks: Callable[[list[bytes]], Wait | None] | None = None
    """Returns what a request waits for, or None if it does not block. It may raise CommandError for invalid syntax."""

    # Options of session commands
    loading: bool = False  # A node answers it while it is still replaying its log.
    no_auth: bool = False  # Every connection may run it, whatever its user's rules.
    waits_for_election: bool = False  # It names the leader, so it waits while one is being elected.
    sets_mode: bool = False  # It changes how later commands are run or answered, so MULTI refuses it.
    subscribes: bool = False  # It waits while the node is catching up, or it would receive old messages.
    replaced: bool = False  # The handler takes no session, and returns the internal command that runs in its place.
    no_multi: bool = False  # MULTI refuses it for another reason.
    not_queued: bool = False  # It runs immediately inside MULTI.
    controls_transaction: bool = False  # It is handled by node/service/transactions.py.
    waits_for_replicas: bool = False  # See node/queues/replica_waits.py.

    @property
    def is_local(self) -> bool:
        """Whether any node can handle the command without the leader or the keyspace."""
        return self.kind is Kind.SESSION and not self.waits_for_replicas

    @property
    def administers(self) -> bool:
        """Whether it is an admin's internal command, which neither CLIENT PAUSE nor the budget of a full disk holds."""
        return self.internal_name != b"" and "admin" in self.categories

    def keys_of(self, args: list[bytes]) -> list[bytes]:
        first, last, step = self.keys
        if first and first == last and first < len(args):
            keys = [args[first]]  # A slice with a step is several times slower.
        else:
            keys = args[first : last + 1 or None : step] if first else []
        return keys if self.more_keys is None else keys + self.more_keys(args)

    def wait_of(self, args: list[bytes]) -> Wait | None:
        """Return what the request waits for, or None if it runs at once. The handler reports invalid syntax."""
        try:
            return None if self.blocks is None else self.blocks(args)
        except CommandError:
            return None

    @property
    def may_grow(self) -> bool:
        """Whether the command, or one that it runs, may add data."""
        return self.grows or self.runs_script or self.name == "EXEC"

    def is_wide(self, args: list[bytes]) -> bool:
        """Whether the request has so many arguments that it must run in slices."""
        return len(args) > ARGUMENTS_PER_SLICE and self.splits is not False

    def in_slices(self, view: View, args: list[bytes]) -> LongCommand:
        """Run a wide request without blocking the node. The caller must keep `view` from changing meanwhile."""
        if not isinstance(self.splits, bool):
            return (yield from self.splits(view, args))
        evaluate: Any = self.evaluate
        total: Any = None
        size = 0
        fixed = args[: len(self.arguments)]
        for start in range(len(fixed), len(args), ARGUMENTS_PER_SLICE):
            reply = evaluate(view, [*fixed, *args[start : start + ARGUMENTS_PER_SLICE]])
            if isinstance(reply, list):
                size += sum(len(value) for value in reply if isinstance(value, bytes))
                view.limits.check_reply_bytes(size)
            if total is None or reply is OK:
                total = reply
            else:
                total += reply
            yield
        return total  # type: ignore[no-any-return]


def counted_keys(at: int, args: list[bytes]) -> list[bytes]:
    """Return the keys that follow their number at position `at`."""
    return args[at + 1 : at + 1 + int(args[at])] if args[at].isdigit() and len(args[at]) < 10 else []


def _parse_flags(flags: str) -> dict[str, Any]:
    """Return the fields that the flags set. CommandSpec refuses an unknown one."""
    match = _FLAGS.fullmatch(flags)
    if match is None:
        raise ValueError(f"the flags '{flags}' do not have the form 'kind field... @category... (key flags)'")
    fields: dict[str, Any] = dict.fromkeys(match[2].split(), True)
    key_flags = tuple(filter(None, match.groups()[3:]))
    return dict(fields, kind=Kind(match[1]), categories=tuple(match[3].split(" @")[1:]), key_flags=key_flags)


def declare(syntax: str, flags: str, summary: str, arity: int = 0, **options: Any) -> CommandSpec:
    """Build a spec. `options` set the fields that are not flags, and `arity` overrides the syntax."""
    options = _parse_flags(flags) | options
    name, _, usage = syntax.partition(" ")
    arguments, start = parse(usage), 2 if "|" in name and "internal_name" not in options else 1
    least, is_open = count(arguments)
    arity = arity or (-(start + least) if is_open else start + least)
    keys = key_positions(arguments, start)
    for index, (arg, following) in enumerate(pairwise(arguments)):
        if arg.name == "numkeys" and not following.optional:
            options.setdefault("more_keys", partial(counted_keys, start + index))
    if options.get("splits"):
        options.setdefault("complexity", f"O(N) for N {arguments[-1].name.partition('_')[0]}s")
    return CommandSpec(
        name, arity, summary=summary, usage=without_types(usage), arguments=arguments, keys=keys, **options
    )


_DECLARED: Final[dict[str, list[CommandSpec]]] = {}
"""The declarations by the name of their handler's module."""


def command(syntax: str, flags: str, summary: str, **options: Any) -> Callable[[Handler], Handler]:
    """Declare a command for the decorated handler. The summary is an argument because mypyc drops docstrings.

    mypyc calls a decorated function through Python, so code on the hot path should call an undecorated helper."""

    def register(handler: Handler) -> Handler:
        options["answer" if flags.startswith("session") else "evaluate"] = handler
        _DECLARED.setdefault(handler.__module__, []).append(declare(syntax, flags, summary, **options))
        return handler

    return register


def declared_in(group: str, *modules: ModuleType, version: int = 0) -> list[CommandSpec]:
    """Return the modules' commands, with `group` and `version` as defaults. Internal commands get no defaults."""
    specs = [spec for module in modules for spec in _DECLARED.get(module.__name__, [])]
    return [
        spec if spec.internal_name else replace(spec, group=spec.group or group, version=spec.version or version)
        for spec in specs
    ]
