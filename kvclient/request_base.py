"""Defines Request, and what the client must know about a command to send it: whether it reads, and how long it blocks.

The functions that build requests are in requests.py and collection_requests.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from inspect import signature
from math import inf
from typing import Any, Generic, TypeVar

from kvclient.declared_commands import READS, SCRIPTS, TIMEOUT_AT
from kvclient.errors import CommandError

T = TypeVar("T")
Argument = bytes | str | bytearray | memoryview | int | float
Arguments = Argument | Iterable[Argument]

PINS_CONNECTION = frozenset((b"MULTI", b"WATCH"))
"""Commands after which the client must keep using the same connection."""
ENDS_TRANSACTION = frozenset((b"EXEC", b"DISCARD", b"RESET"))
SUBSCRIBES = frozenset((b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE"))
STREAMS = SUBSCRIBES | {b"MONITOR"}
UNSUBSCRIBES = frozenset((b"UNSUBSCRIBE", b"PUNSUBSCRIBE", b"SUNSUBSCRIBE"))

_STREAM_OPTION_WORDS = {b"GROUP": 3, b"COUNT": 2, b"BLOCK": 2, b"NOACK": 1}
_CHANGES_OPTION_WORDS = {b"PREFIX": 2, b"COUNT": 2, b"BLOCK": 2, b"KEYSONLY": 1}


@dataclass(frozen=True, slots=True)
class Request(Generic[T]):
    """One command, ready to be sent.

    `decode` converts the reply to the caller's result. If the request is the EXEC of a transaction, `queued` holds the
    commands of the transaction. A request without `args` is not sent, and decodes an empty reply.
    """

    args: tuple[bytes, ...]
    decode: Callable[[Any], T]
    queued: tuple[tuple[bytes, ...], ...] | None = None

    def __repr__(self) -> str:
        """Arguments are left out, because they may hold a password."""
        name = b"".join(self.args[:1]).decode("ascii", "replace")
        return f"Request({name if name.isalpha() else '…'}, {len(self.args) - 1} arguments)"

    @property
    def is_script(self) -> bool:
        """Whether the command can run a script. Without a script and a key count it cannot."""
        return len(self.args) >= 3 and self.args[0].upper() in SCRIPTS

    @property
    def reads(self) -> bool:
        name = self.args[0].upper()
        return name in READS and (name != b"CONFIG" or [word.upper() for word in self.args[1:2]] == [b"GET"])

    @property
    def blocks_s(self) -> float:
        """How long the command may wait for data: 0 if it does not block, and infinity if it has no timeout."""
        name = self.args[0].upper()
        if name in TIMEOUT_AT and len(self.args) > 2:
            return _timeout(self.args[TIMEOUT_AT[name]])
        if name in (b"XREAD", b"XREADGROUP"):
            return _block_ms(self.args, 1, _STREAM_OPTION_WORDS) / 1000
        if name == b"CHANGES":
            return _block_ms(self.args, 2, _CHANGES_OPTION_WORDS) / 1000
        return 0

    @property
    def reads_from_now(self) -> bool:
        """Whether the command waits for stream entries after `$`, which would be a later id in a retry."""
        return self.args[0].upper() == b"XREAD" and b"$" in self.args and self.blocks_s > 0


def _timeout(word: bytes) -> float:
    """Parse a command's timeout, in which 0 means none. The node rejects an invalid one without blocking."""
    try:
        number = float(word)
    except ValueError:
        return 0
    return (number or inf) if number >= 0 else 0


def _block_ms(args: Sequence[bytes], at: int, option_words: Mapping[bytes, int]) -> float:
    """Find the value of BLOCK among the options that start at `at`."""
    timeout_ms = 0.0
    while at + 1 < len(args) and (option := args[at].upper()) in option_words:
        if option == b"BLOCK":
            timeout_ms = _timeout(args[at + 1])
        at += option_words[option]
    return timeout_ms


def reject_subscription(name: bytes) -> None:
    """Raise CommandError if the uppercase `name` changes subscriptions or is MONITOR.

    Safety: these commands get several replies. On a pooled connection, later commands would take them for their own.
    """
    if name in SUBSCRIBES:
        raise CommandError(f"ERR {name.decode()} needs its own connection; use `subscribe`, outside a transaction")
    if name == b"MONITOR":
        raise CommandError("ERR MONITOR needs its own connection; use `kvclient monitor`, outside a transaction")
    if name in UNSUBSCRIBES:
        raise CommandError(f"ERR {name.decode()} is not needed; end a subscription with `close`, or with Ctrl-C")


def encode(argument: Argument) -> bytes:
    """Convert an argument to bytes. Raises TypeError for a type without one obvious encoding, such as None or bool."""
    if isinstance(argument, bytes):
        return argument
    if isinstance(argument, str):
        return argument.encode()
    if isinstance(argument, int) and not isinstance(argument, bool):
        return b"%d" % argument
    if isinstance(argument, float):
        return repr(float(argument)).encode()  # A subclass, such as NumPy's, may have another repr.
    if isinstance(argument, bytearray | memoryview):
        return bytes(argument)
    advice = (
        "serialize it, or unpack several arguments with *" if isinstance(argument, Iterable) else "convert it first"
    )
    raise TypeError(f"expected bytes, str, int or float, not {argument.__class__.__name__}; {advice}")


def note_signature(error: TypeError, make: Callable[..., Any]) -> None:
    """If a call did not match the parameters of `make`, list them, because some differ from redis-py's."""
    if str(error).startswith(f"{make.__name__}() "):
        given = signature(make)
        parameters = [each.replace(annotation=each.empty) for each in given.parameters.values()]
        plain = given.replace(parameters=parameters, return_annotation=given.empty)
        error.add_note(f"kvclient has {make.__name__}{plain}. Use `command` for other options.")


def build(decode: Callable[[Any], T], *arguments: Argument) -> Request[T]:
    return Request(tuple(map(encode, arguments)), decode)


def same(reply: Any) -> Any:
    return reply


def nothing(reply: Any) -> None:
    return None


def as_options(**options: int | None) -> list[Argument]:
    """Convert keyword arguments to command options. True adds only the name; None and False add nothing."""
    found: list[Argument] = []
    for name, value in options.items():
        if value is not None and value is not False:
            found += [name.upper()] if value is True else [name.upper(), value]
    return found


def as_flags(**flags: object) -> list[Argument]:
    """Return the names of the options without a value that are turned on, by True or any other true value."""
    return [name.upper() for name, is_on in flags.items() if is_on]


def pairs(reply: Any) -> list[tuple[bytes, bytes]]:
    items = iter(reply)
    return list(zip(items, items, strict=True))


def flatten(mapping: Mapping[Any, Argument]) -> Iterable[Argument]:
    return (argument for pair in mapping.items() for argument in pair)


def as_tuple(given: Arguments) -> tuple[Argument, ...]:
    """Accept either one argument or several."""
    return (given,) if isinstance(given, Argument) else tuple(given)


def spread(given: tuple[Any, ...]) -> tuple[Argument, ...]:
    """Accept an iterable in place of the first of several arguments, as redis-py does."""
    return given if not given or isinstance(given[0], Argument) else (*given[0], *given[1:])
