"""What a command is: the row type of the command table."""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import closing
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final, Protocol

from kvnode.reply import OK, Reply
from kvnode.store.limits import Limits


class View(Protocol):
    """What a read is evaluated against: a KeySpace, a Snapshot of one, or the leader's Evaluation.

    `now_ms`: cluster time. Only the view of a READONLY session hides keys that have expired."""

    limits: Limits

    @property
    def now_ms(self) -> int: ...

    def lookup(self, key: bytes, /) -> Any:
        """The value of `key`, of whatever type (values.py), or None."""

    def get(self, key: bytes, /) -> bytes | None:
        """The value of a string, or None. Raises CommandError for another type."""

    def deadline(self, key: bytes, /) -> int:
        """When a key that is there goes, in log time; 0: it stays."""


Reading = Generator[None, None, Reply]
"""A read that takes long: a pause (None) after each slice of some milliseconds, the reply as return value."""

Evaluate = Callable[[Any, list[bytes]], Reply | Reading]

WORDS_AT_ONCE: Final = 2_000
"""A command of more words is evaluated in slices: with so many it takes one or two milliseconds."""


def finish(reading: Reading, between: Callable[[], None] = lambda: None) -> Reply:
    """All of it at once. `between` is called in each pause, and may raise."""
    with closing(reading):
        while True:
            try:
                next(reading)
            except StopIteration as stop:
                reply: Reply = stop.value
                return reply
            between()


class Kind(Enum):
    SESSION = "session"  # answered by the node: the connection, the cluster, the table itself
    READ = "read"
    WRITE = "write"


@dataclass(frozen=True, slots=True)
class Arg:
    """One argument for COMMAND DOCS. `type` as in Redis: key, string, integer, double, unix-time, pattern, pure-token,
    oneof, block."""

    name: str
    type: str = "string"
    token: str | None = None
    optional: bool = False
    multiple: bool = False
    arguments: tuple[Arg, ...] = ()

    @classmethod
    def word(cls, token: str) -> Arg:
        """One that stands for itself."""
        return cls(token.lower(), "pure-token", token)

    @classmethod
    def flag(cls, token: str) -> Arg:
        """A word that may be there or not."""
        return cls(token.lower(), "pure-token", token, optional=True)

    @classmethod
    def choice(cls, name: str, *words: str, optional: bool = False, token: str | None = None) -> Arg:
        """One of several words."""
        arguments = tuple(map(cls.word, words))
        return cls(name, "oneof", token, optional=optional, arguments=arguments)


@dataclass(frozen=True, slots=True)
class CommandSpec:
    """One row of the table.

    name         upper case; of a subcommand "CLIENT|SETNAME"
    arity        how many arguments, the name included; -n: at least n
    kind         who evaluates it, and whether it may change anything
    evaluate     READ: (view, args) -> Reply, or a Reading where the value is so large that it takes long.
                 READ with `whole`: (whole_view, args) -> Reply or Reading.
                 WRITE: (evaluation, args) -> Reply. SESSION: None, the node has the handler.
                 `args` are all arguments, the name included, their number right for `arity`.
                 Raises CommandError to refuse, nothing being changed then.
    whole        looks at the whole key space, perhaps in slices
    slices       evaluates a wide request, where that is not the same as several
    keys         where they are among the arguments, the name being number 0: first, last (-1: up to the last argument),
                 step. All 0 where there are none
    repeated     where the arguments begin of which there may be very many: these are taken in slices. 0: none
    since        the version of kvnode
    """

    name: str
    arity: int
    kind: Kind
    summary: str
    group: str = ""
    since: str = "0.2.0"
    complexity: str = "O(1)"
    evaluate: Evaluate | None = None
    whole: bool = False
    slices: Callable[[Any, list[bytes]], Reading] | None = None
    keys: tuple[int, int, int] = (0, 0, 0)
    repeated: int = 0
    arguments: tuple[Arg, ...] = ()
    subcommands: tuple[CommandSpec, ...] = ()

    def keys_of(self, args: list[bytes]) -> list[bytes]:
        first, last, step = self.keys
        if last == first:
            return args[first : first + 1] if first else []
        return args[first : last + 1 if last > 0 else None : step]

    def is_wide(self, args: list[bytes]) -> bool:
        """Whether the request is on so many keys, or fields, that it is to be evaluated in slices."""
        return len(args) > WORDS_AT_ONCE and (self.repeated > 0 or self.slices is not None)

    def in_slices(self, view: View, args: list[bytes]) -> Reading:
        """Evaluate a wide request as if it were several: half a million keys take a second, and nothing else may wait
        for that. Whoever calls this sees to it that `view` does not change meanwhile."""
        if self.slices is not None:
            return (yield from self.slices(view, args))
        evaluate: Any = self.evaluate
        whole: Any = None
        size = 0
        first = args[: self.repeated]
        for start in range(self.repeated, len(args), WORDS_AT_ONCE):
            reply = evaluate(view, [*first, *args[start : start + WORDS_AT_ONCE]])
            if isinstance(reply, list):
                size += sum(len(value) for value in reply if value is not None)
                view.limits.check_reply_bytes(size)
            if whole is None or reply is OK:
                whole = reply
            else:
                whole += reply
            yield
        return whole  # type: ignore[no-any-return]
