"""Histories of client operations: the requests, their times and their replies.

An operation has an invocation time and, if it got a reply, a return time. All times come from one clock (virtual,
monotonic or an event counter). Operations with equal times count as concurrent, so a clock that never repeats gives a
stricter check. The status of an operation is one of:

    OK        It got a reply. This includes negative replies (`UPD` of a missing key), whose result is an Error.
    FAIL      It was not applied and never will be.
    UNKNOWN   It may have been applied, or may be applied at any later time, so `returned` is infinite. Its process is
              retired, and the client's next operation belongs to a new process.

A process is one connection, and its operations take effect in the order in which they were sent. Keys and values are
bytes. Results are RESP values: bytes, integers, None, tuples of these, and Error. A multi-key operation has a tuple of
keys.

A history file has one JSON object per line, in invocation order:

    {"process": 1, "kind": "SET", "key": "k", "argument": "v", "invoked": 3, "returned": 5, "status": "ok",
     "result": "OK", "seq": 17}

Bytes are written as Latin-1 text so that every value round-trips. An Error is written as {"error": text}. Null fields
may be omitted. `returned` is null if the outcome is unknown.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Hashable, Iterable, Iterator
from enum import Enum
from itertools import count
from math import inf
from threading import Lock
from typing import IO, Any, NamedTuple


class Status(Enum):
    OK = "ok"
    FAIL = "fail"
    UNKNOWN = "unknown"


OK, FAIL, UNKNOWN = Status.OK, Status.FAIL, Status.UNKNOWN

_FAILURES = ("CLUSTERDOWN ", "EXECABORT ", "LOADING ", "MISCONF ", "ERR max number of clients reached")


class Error(NamedTuple):
    """An error reply. `text` omits the leading `-`, and the code if that is `ERR`."""

    text: str


class Operation(NamedTuple):
    """One command of one process. `seq` comes from `CLIENT REPLYSEQ ON`, and is None without it."""

    process: Hashable
    kind: str
    key: Any
    argument: Any
    invoked: float
    returned: float
    status: Status
    result: Any = None
    seq: int | None = None

    @property
    def keys(self) -> tuple[Any, ...]:
        return self.key if isinstance(self.key, tuple) else (self.key,)

    def __str__(self) -> str:
        words = [self.kind, *map(_format, self.keys), *([] if self.argument is None else [_format(self.argument)])]
        outcome = _format(self.result) if self.status is OK else self.status.value
        seq = "" if self.seq is None else f" seq {self.seq}"
        return f"{self.process}: {' '.join(words)} -> {outcome} [{self.invoked:.12g}, {self.returned:.12g}]{seq}"


History = list[Operation]


def status_of_error(text: str) -> Status:
    """Classify an error reply, given without its leading `-`."""
    if text.startswith(_FAILURES):
        return FAIL
    return UNKNOWN if text.startswith("UNKNOWN ") else OK


class Recorder:
    """Records a history. It is thread-safe.

    `clock` returns the time; `itertools.count().__next__` suffices if one thread sees all events. Call `invoke` before
    sending a request, and the other methods after its reply. An unanswered request has an unknown outcome.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._tickets = count()
        self._operations: dict[int, Operation] = {}
        self._lock = Lock()  # Garbage collection can switch threads in the middle of copying the dict.

    def __repr__(self) -> str:
        return f"Recorder operations={len(self._operations)}"

    def invoke(self, process: Hashable, kind: str, key: Any, argument: Any = None) -> int:
        """Record an invocation, and return a ticket for recording its outcome."""
        ticket = next(self._tickets)
        operation = Operation(process, kind, key, argument, self._clock(), inf, UNKNOWN)
        with self._lock:
            self._operations[ticket] = operation
        return ticket

    def answer(self, ticket: int, result: Any, seq: int | None = None) -> None:
        self._end(ticket, OK, tuple(result) if isinstance(result, list) else result, seq)

    def error(self, ticket: int, text: str, seq: int | None = None) -> Status:
        """Record an error reply, given without its leading `-`, and return its status."""
        status = status_of_error(text)
        if status is OK:
            self._end(ticket, OK, Error(text.removeprefix("ERR ")), seq)
        elif status is FAIL:
            self.fail(ticket)
        return status

    def fail(self, ticket: int) -> None:
        """Record that the request was not applied, because it was never sent or was refused."""
        self._end(ticket, FAIL, None, None)

    def _end(self, ticket: int, status: Status, result: Any, seq: int | None) -> None:
        process, kind, key, argument, invoked, *_ = self._operations[ticket]
        self._operations[ticket] = Operation(process, kind, key, argument, invoked, self._clock(), status, result, seq)

    def history(self) -> History:
        """Return the operations so far, in invocation order. Those in flight have an unknown outcome."""
        with self._lock:
            operations = list(self._operations.items())
        return [operation for _, operation in sorted(operations)]


def write(history: Iterable[Operation], file: IO[str]) -> None:
    for operation in history:
        fields = {name: _to_json(value) for name, value in operation._asdict().items()}
        fields["status"] = operation.status.value
        fields["returned"] = None if operation.status is UNKNOWN else operation.returned
        file.write(json.dumps({name: value for name, value in fields.items() if value is not None}) + "\n")


def read(lines: Iterable[str]) -> Iterator[Operation]:
    for line in lines:
        fields = json.loads(line)
        status = Status(fields["status"])
        returned = fields.get("returned")
        yield Operation(
            fields["process"],
            fields["kind"],
            _as_bytes(fields.get("key")),
            _as_bytes(fields.get("argument")),
            fields["invoked"],
            inf if status is UNKNOWN or returned is None else returned,
            status,
            _as_bytes(fields.get("result")),
            fields.get("seq"),
        )


def _to_json(value: Any) -> Any:
    if isinstance(value, bytes):
        return value.decode("latin-1")
    if isinstance(value, Error):
        return {"error": value.text}
    if isinstance(value, tuple):
        return [_to_json(part) for part in value]
    return value


def _as_bytes(value: Any) -> Any:
    if isinstance(value, str):
        return value.encode("latin-1")
    if isinstance(value, dict):
        return Error(value["error"])
    if isinstance(value, list):
        return tuple(_as_bytes(part) for part in value)
    return value


def _format(value: Any) -> str:
    """Format a key, value or result on one line of limited length."""
    if isinstance(value, bytes):
        text = value.decode("latin-1")
        text = text if text.isascii() and text.isprintable() and " " not in text and text else repr(value)
    elif isinstance(value, Error):
        text = f"({value.text})"
    elif isinstance(value, tuple):
        text = " ".join(map(_format, value))
    else:
        text = "nil" if value is None else str(value)
    return text if len(text) <= 80 else f"{text[:30]}…{text[-45:]}"
