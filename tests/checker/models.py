"""Reference models of the commands, written independently of kvnode's implementation.

`evaluate(read, operation)` returns an operation's reply and changes. `read` returns a key's value, or None if the key
is missing. The checker that replays the log uses this function.

The black-box checker needs a model with a hashable state and `step(state, operation) -> (fits, state)`. `step` returns
whether the operation can produce its recorded result in that state (any result fits if the outcome is unknown), and the
next state. The models are:

    Keys    a set of kvnode keys; the state is the tuple of their values, in key order
    Cas     one integer register with read, write and compare-and-set, as in Jepsen's etcd logs
    Text    one string with get, put and append, as in the logs of Porcupine's key-value test

An operation's argument is a value, except for these kinds:

    SET               a value or (value, option, …); an expiry time must be one that is never reached
    DELEX             (IFEQ, value)
    INCRBY, DECRBY    an integer
    MSET              a tuple with one value per key
    EXEC              the values of the watched keys, and the commands as (kind, key, argument); the operation's keys
                      are all those that it watches or touches

Size limits are not modeled.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, Protocol

from tests.checker.history import OK, Error, Operation

Value = bytes | None
Read = Callable[[bytes], Value]
Changes = dict[bytes, Value]
"""The new values of the keys that an operation changes, with None for a deleted key. Treat it as immutable."""

DONE = b"OK"
NO_SUCH_KEY = Error("no such key")
NOT_AN_INTEGER = Error("value is not an integer or out of range")
OVERFLOW = Error("increment or decrement would overflow")
NO_CHANGES: Changes = {}


class Kind(NamedTuple):
    """The model of one command. `evaluate(read, key, argument)` returns the result and the changes.

    `wrote(argument, result)` returns whether the operation changed a key, and so has a log entry. It is None for reads.
    """

    evaluate: Callable[[Read, Any, Any], tuple[Any, Changes]]
    wrote: Callable[[Any, Any], bool] | None


def evaluate(read: Read, operation: Operation) -> tuple[Any, Changes]:
    return KINDS[operation.kind].evaluate(read, operation.key, operation.argument)


def may_write(operation: Operation) -> bool:
    """Return whether it changed a key or, if its outcome is unknown, whether it can."""
    wrote = KINDS[operation.kind].wrote
    return wrote is not None and (operation.status is not OK or wrote(operation.argument, operation.result))


def words(kind: str, key: Any, argument: Any) -> list[bytes]:
    """Return the command name and arguments to send."""
    keys = key if isinstance(key, tuple) else (key,)
    arguments = argument if isinstance(argument, tuple) else () if argument is None else (argument,)
    if kind == "MSET":
        tail = [word for pair in zip(keys, arguments, strict=True) for word in pair]
    else:
        tail = [*keys, *arguments]
    return [kind.encode(), *(b"%d" % word if isinstance(word, int) else word for word in tail)]


# Kinds


def _get(read: Read, key: bytes, _: None) -> tuple[Value, Changes]:
    return read(key), NO_CHANGES


def _strlen(read: Read, key: bytes, _: None) -> tuple[int, Changes]:
    return len(read(key) or b""), NO_CHANGES


def _mget(read: Read, keys: tuple[bytes, ...], _: None) -> tuple[tuple[Value, ...], Changes]:
    return tuple(map(read, keys)), NO_CHANGES


def _exists(read: Read, key: Any, _: None) -> tuple[int, Changes]:
    return sum(read(each) is not None for each in _each(key)), NO_CHANGES


def _each(key: Any) -> tuple[bytes, ...]:
    return key if isinstance(key, tuple) else (key,)


def _set(read: Read, key: bytes, argument: Any) -> tuple[Any, Changes]:
    if not isinstance(argument, tuple):
        return DONE, {key: argument}
    value, *options = argument
    old = read(key)
    if options[:1] == [b"IFEQ"]:  # compare and set
        return (DONE, {key: value}) if old == options[1] else (None, NO_CHANGES)
    if (b"NX" in options and old is not None) or (b"XX" in options and old is None):
        return (old if b"GET" in options else None), NO_CHANGES
    return (old if b"GET" in options else DONE), {key: value}


def value_of(operation: Operation) -> Any:
    """Return the value that the operation writes, without its options."""
    argument = operation.argument
    return argument[0] if operation.kind == "SET" and isinstance(argument, tuple) else argument


def _set_wrote(argument: Any, result: Any) -> bool:
    if not isinstance(argument, tuple) or b"GET" not in argument[1:]:
        return bool(result == DONE)
    return not (b"NX" in argument[1:] and result is not None) and not (b"XX" in argument[1:] and result is None)


def _mset(_: Read, keys: tuple[bytes, ...], values: tuple[bytes, ...]) -> tuple[bytes, Changes]:
    return DONE, dict(zip(keys, values, strict=True))


def _setnx(read: Read, key: bytes, value: bytes) -> tuple[int, Changes]:
    return (1, {key: value}) if read(key) is None else (0, NO_CHANGES)


def _getset(read: Read, key: bytes, value: bytes) -> tuple[Value, Changes]:
    return read(key), {key: value}


def _getdel(read: Read, key: bytes, _: None) -> tuple[Value, Changes]:
    old = read(key)
    return old, NO_CHANGES if old is None else {key: None}


def _upd(read: Read, key: bytes, value: bytes) -> tuple[Any, Changes]:
    return (NO_SUCH_KEY, NO_CHANGES) if read(key) is None else (DONE, {key: value})


def _del(read: Read, key: Any, _: None) -> tuple[int, Changes]:
    deleted: Changes = {each: None for each in _each(key) if read(each) is not None}
    return len(deleted), deleted


def _delex(read: Read, key: bytes, argument: tuple[bytes, bytes]) -> tuple[int, Changes]:
    return (1, {key: None}) if read(key) == argument[1] else (0, NO_CHANGES)


def _append(read: Read, key: bytes, operand: bytes) -> tuple[int, Changes]:
    grown = (read(key) or b"") + operand
    return len(grown), {key: grown}


def _add(read: Read, key: bytes, amount: int) -> tuple[Any, Changes]:
    value = read(key)
    number = 0 if value is None else integer(value)
    if number is None:
        return NOT_AN_INTEGER, NO_CHANGES
    total = number + amount
    return (total, {key: b"%d" % total}) if -(2**63) <= total < 2**63 else (OVERFLOW, NO_CHANGES)


def _exec(read: Read, _: Any, argument: Any) -> tuple[Any, Changes]:
    """Model an EXEC. Histories record one that returned null as failed, whatever the cause."""
    watched, requests = argument
    if any(read(key) != value for key, value in watched):
        return None, NO_CHANGES
    changes: Changes = {}
    results = []

    def read_updated(key: bytes) -> Value:
        return changes[key] if key in changes else read(key)

    for kind, key, inner in requests:
        result, more = KINDS[kind].evaluate(read_updated, key, inner)
        results.append(result)
        changes = changes | more
    return tuple(results), changes


def _exec_wrote(argument: Any, results: Any) -> bool:
    """This assumes that the transaction writes no key twice."""
    return results is not None and any(
        wrote(inner, result)
        for (kind, _, inner), result in zip(argument[1], results, strict=True)
        if (wrote := KINDS[kind].wrote) is not None
    )


def integer(value: bytes) -> int | None:
    """Parse a signed 64-bit integer in canonical form, or return None."""
    try:
        number = int(value[:21])
    except ValueError:
        return None
    return number if b"%d" % number == value and -(2**63) <= number < 2**63 else None


def _always(_: Any, result: Any) -> bool:
    return not isinstance(result, Error)


KINDS = {
    "GET": Kind(_get, None),
    "STRLEN": Kind(_strlen, None),
    "MGET": Kind(_mget, None),
    "EXISTS": Kind(_exists, None),
    "SET": Kind(_set, _set_wrote),
    "MSET": Kind(_mset, _always),
    "SETNX": Kind(_setnx, lambda _, result: bool(result == 1)),
    "GETSET": Kind(_getset, _always),
    "GETDEL": Kind(_getdel, lambda _, result: isinstance(result, bytes)),
    "UPD": Kind(_upd, _always),
    "DEL": Kind(_del, lambda _, result: isinstance(result, int) and result > 0),
    "DELEX": Kind(_delex, lambda _, result: bool(result == 1)),
    "APPEND": Kind(_append, _always),
    "INCR": Kind(lambda read, key, _: _add(read, key, 1), _always),
    "DECR": Kind(lambda read, key, _: _add(read, key, -1), _always),
    "INCRBY": Kind(_add, _always),
    "DECRBY": Kind(lambda read, key, amount: _add(read, key, -amount), _always),
    "EXEC": Kind(_exec, _exec_wrote),
}


# Models


class Model(Protocol):
    @property
    def start(self) -> Any:
        """The initial state. States are hashable."""
        ...

    def may_write(self, operation: Operation) -> bool:
        """Whether the operation can change the state. If not, the search applies it as soon as it fits."""
        ...

    def step(self, state: Any, operation: Operation) -> tuple[bool, Any]: ...

    def show(self, state: Any) -> str:
        """Format a state for a failure report."""
        ...


class Keys:
    def __init__(self, keys: Iterable[bytes]) -> None:
        self.keys = tuple(sorted(keys))
        self.start = (None,) * len(self.keys)

    def may_write(self, operation: Operation) -> bool:
        return may_write(operation)

    def step(self, state: tuple[Value, ...], operation: Operation) -> tuple[bool, tuple[Value, ...]]:
        values: Changes = dict(zip(self.keys, state, strict=True))
        result, changes = KINDS[operation.kind].evaluate(values.get, operation.key, operation.argument)
        if operation.status is OK and result != operation.result:
            return False, state
        if changes:
            values.update(changes)
            state = tuple(values.values())
        return True, state

    def show(self, state: tuple[Value, ...]) -> str:
        return ", ".join(f"{key!r}: {value!r:.200}" for key, value in zip(self.keys, state, strict=True))


class Cas:
    start = None

    def __init__(self, keys: Iterable[Any]) -> None:
        pass

    def may_write(self, operation: Operation) -> bool:
        return operation.kind != "read" and operation.result is not False

    def step(self, state: int | None, operation: Operation) -> tuple[bool, int | None]:
        match operation.kind:
            case "read":
                return state == operation.result, state
            case "write":
                return True, operation.argument
            case "cas":
                old, new = operation.argument
                if operation.status is not OK:
                    return True, new if state == old else state
                return operation.result is (state == old), new if state == old else state
        raise ValueError(f"no operation of this register: {operation}")

    def show(self, state: int | None) -> str:
        return str(state)


class Text:
    start = b""

    def __init__(self, keys: Iterable[Any]) -> None:
        pass

    def may_write(self, operation: Operation) -> bool:
        return operation.kind != "get"

    def step(self, state: bytes, operation: Operation) -> tuple[bool, bytes]:
        match operation.kind:
            case "get":
                return state == operation.result, state
            case "put":
                return True, operation.argument
            case "append":
                return True, state + operation.argument
        raise ValueError(f"no operation on this text: {operation}")

    def show(self, state: bytes) -> str:
        return repr(state)
