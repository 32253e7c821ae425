"""C1: checks the order that the servers report against the clients' history. O(n log n), for millions of operations.

With `CLIENT REPLYSEQ ON`, each reply carries a seq. A write reports its own seq, and a read reports one at which its
result is correct. Together with the log, this gives a total order: by seq, with the write before the reads. The order
is a witness of linearizability if:

1. No two writes report the same seq. A multi-key operation is one entry with one seq.
2. If A returned before B was invoked, A's seq is at most B's, and strictly lower if B is a write.
3. The same holds if one process sent A before B.
4. Replaying the log reproduces the reply of every operation that reports a seq. A write must produce exactly its entry
   from the state before that entry. Any other operation is evaluated in the state after the entry.
5. Every other entry is a no-op or the effect of an operation with an unknown outcome. Such an operation has at most one
   entry, whose position must satisfy rule 2. The log therefore holds no failed, duplicate or unrequested write.

This check relies on the positions that the servers report. C2 does not.

The log can come from any one member, or from all once they agree. It is a gapless sequence of (seq, entry) from seq 1,
with entries as in kvnode/store/effects.py. The history must contain every write that was sent, and no READONLY reads,
which are not linearizable.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from tests.checker.history import FAIL, OK, History, Operation
from tests.checker.models import Changes, Read, Value, evaluate, may_write
from tests.checker.real_time import LOWEST, floors
from tests.checker.verdict import Verdict, verdict_from

FAULTS_MAX = 10
Log = Iterable[tuple[int, Sequence[Any]]]


class Rules(NamedTuple):
    """The model of the operations and entries. `changes_of` gets an entry and the state before it. `makes` returns
    whether an operation with an unknown outcome can cause the given changes."""

    may_write: Callable[[Operation], bool]
    evaluate: Callable[[Read, Operation], tuple[Any, Changes]]
    changes_of: Callable[[Sequence[Any], Mapping[bytes, Any]], Changes]
    makes: Callable[[Read, Operation, Changes], bool]


STRINGS = Rules(
    may_write,
    evaluate,
    lambda entry, state: dict.fromkeys(state) if entry[0] == "FLUSHDB" else changes_of(entry, state.get),
    lambda read, operation, changes: evaluate(read, operation)[1] == changes,
)


def check(history: Iterable[Operation], log: Log, rules: Rules = STRINGS) -> Verdict:
    return verdict_from(Witness(history, rules).faults(log))


class Unclaimed(NamedTuple):
    """An entry that no answered operation claims, with the earlier values needed to identify its writer."""

    seq: int
    entry: Sequence[Any]
    before: Mapping[bytes, Value]
    changes: Changes


class TooManyFaults(Exception):
    """Stops the check after FAULTS_MAX violations."""


class Witness:
    def __init__(self, history: Iterable[Operation], rules: Rules = STRINGS) -> None:
        self._rules = rules
        self._history: History = list(history)
        self._state: dict[bytes, bytes] = {}
        self._unclaimed: list[Unclaimed] = []
        self._candidates: Candidates
        self._faults: list[str] = []

    def __repr__(self) -> str:
        return f"Witness operations={len(self._history)} faults={len(self._faults)}"

    def faults(self, log: Log) -> list[str]:
        """Return the first FAULTS_MAX violations."""
        try:
            answered = self._with_seq()
            self._candidates = Candidates(self._check_order(), self._rules)
            self._replay(answered, log)
            self._explain_unclaimed()
        except TooManyFaults:
            pass
        return self._faults

    def _fault(self, text: str) -> None:
        self._faults.append(text)
        if len(self._faults) == FAULTS_MAX:
            raise TooManyFaults

    def _with_seq(self) -> History:
        answered = [operation for operation in self._history if operation.status is OK]
        for operation in answered:
            if operation.seq is None:
                self._fault(f"a reply reports no seq: {operation}")
        return [operation for operation in answered if operation.seq is not None]

    # Times

    def _check_order(self) -> list[tuple[int, Operation]]:
        """Check rules 2 and 3. Return the writes with an unknown outcome, each with the seq that it must follow."""
        newest: dict[Any, int] = {}
        unknown: list[tuple[int, Operation]] = []
        for operation, returned_seq in floors(self._history, _seq):
            if operation.status is OK:
                process = operation.process
                sent_seq = newest.get(process, LOWEST)
                newest[process] = seq = _seq(operation)
                is_write = self._rules.may_write(operation)
                if seq < returned_seq + is_write:
                    self._fault(f"seq {returned_seq} had been reported before this was asked: {operation}")
                elif seq < sent_seq + is_write:
                    self._fault(f"the same process received seq {sent_seq} for what it sent before: {operation}")
            elif operation.status is not FAIL and self._rules.may_write(operation):
                unknown.append((returned_seq, operation))
        return unknown

    # Replies

    def _replay(self, answered: History, log: Log) -> None:
        answered.sort(key=lambda operation: (operation.seq, not self._rules.may_write(operation)))
        waiting = deque(answered)
        last_seq = 0
        self._check_reads(waiting, 0)
        for seq, entry in log:
            if seq != last_seq + 1:
                self._fault(f"the log goes from seq {last_seq} to {seq}")
            last_seq = seq
            changes = self._rules.changes_of(entry, self._state)
            self._check_writes(waiting, seq, entry, changes)
            for key, value in changes.items():
                if value is None:
                    self._state.pop(key, None)
                else:
                    self._state[key] = value
            self._check_reads(waiting, seq)
        for operation in waiting:
            self._fault(f"the log ends at seq {last_seq}, this is not in it: {operation}")

    def _check_writes(self, waiting: deque[Operation], seq: int, entry: Sequence[Any], changes: Changes) -> None:
        writer: Operation | None = None
        read = self._state.get
        while waiting and waiting[0].seq == seq and self._rules.may_write(waiting[0]):
            operation = waiting.popleft()
            if writer is not None:
                self._fault(f"two writes report seq {seq}: {writer} and {operation}")
            writer = operation
            result, expected = self._rules.evaluate(read, operation)
            if expected != changes:
                self._fault(f"the log has {entry!r:.200} at seq {seq}, which is not what was asked: {operation}")
            elif result != operation.result:
                self._fault(f"the reply should have been {result!r:.200}: {operation}")
        if writer is None and changes:
            before = {key: read(key) for key in self._candidates.related_keys(changes)}
            self._unclaimed.append(Unclaimed(seq, entry, before, changes))

    def _check_reads(self, waiting: deque[Operation], seq: int) -> None:
        """Check the operations that report `seq` and changed nothing, against the state at that seq."""
        read = self._state.get
        while waiting and waiting[0].seq == seq:
            operation = waiting.popleft()
            if self._rules.may_write(operation):
                self._fault(f"there is no entry at seq {seq}, but a write reports it: {operation}")
                continue
            result, _ = self._rules.evaluate(read, operation)  # `may_write` has ruled out any changes.
            if result != operation.result:
                self._fault(f"the reply should have been {result!r:.200} at seq {seq}: {operation}")

    # Unclaimed entries

    def _explain_unclaimed(self) -> None:
        """Match each unclaimed entry to its own operation with an unknown outcome, by augmenting paths."""
        matched: dict[int, Unclaimed] = {}  # operation number -> its entry
        for unclaimed in self._unclaimed:
            if not _augment(unclaimed, self._candidates, matched):
                failed = (
                    each for each in self._history if each.status is FAIL and self._candidates.makes(each, unclaimed)
                )
                culprit = next((f"; it failed according to its reply: {each}" for each in failed), "")
                self._fault(
                    f"no write explains {unclaimed.entry!r:.200}, which the log has at seq {unclaimed.seq}{culprit}"
                )


def _seq(operation: Operation) -> int:
    return LOWEST if operation.seq is None else operation.seq


def changes_of(entry: Sequence[Any], read: Read) -> Changes:
    """Return the changes that a log entry makes to keys."""
    match entry:
        case ["SET" | "UPD", key, value]:
            return {key: value}
        case ["DEL", key]:
            return {key: None}
        case ["APPEND", key, operand]:
            return {key: (read(key) or b"") + operand}
        case (
            ["NOOP" | "CHECKPOINT"]
            | ["MEMBERS", _, _, _, _, *_]
            | ["LEVEL" | "VERSION" | "IDENTITY" | "PERSIST", _]
            | ["EXPIREAT" | "IDENTITY", _, _]
        ):
            return {}
        case ["PUBLISH" | "SPUBLISH", _, _] | ["IN", _, _]:  # The string workloads use only database 0.
            return {}
        case ["TX", effects]:
            changes: Changes = {}

            def read_updated(key: bytes) -> Value:
                return changes[key] if key in changes else read(key)

            for effect in effects:
                changes |= changes_of(effect, read_updated)
            return changes
    raise ValueError(f"an entry that no operation of a history makes: {entry!r:.200}")


class Candidates:
    """The operations with an unknown outcome, indexed to find those that may have written an entry."""

    def __init__(self, operations: list[tuple[int, Operation]], rules: Rules) -> None:
        self.operations = operations
        self._rules = rules
        self._by_key: dict[bytes, list[int]] = {}
        self._related: dict[bytes, set[bytes]] = {}
        for number, (_, operation) in enumerate(operations):
            for key in operation.keys:
                self._by_key.setdefault(key, []).append(number)
                self._related.setdefault(key, set()).update(operation.keys)

    def related_keys(self, changes: Changes) -> set[bytes]:
        """Return the changed keys and all keys used with them. A transaction may depend on a key that it only reads."""
        return set(changes).union(*(self._related.get(key, ()) for key in changes))

    def of(self, unclaimed: Unclaimed) -> Iterator[int]:
        """Yield the numbers of the operations that could have written the entry, latest and most likely first."""
        numbers = self._by_key.get(next(iter(unclaimed.changes)), [])
        end = bisect_left(numbers, unclaimed.seq, key=lambda number: self.operations[number][0])  # floors only grow
        for position in range(end - 1, -1, -1):
            if self.makes(self.operations[numbers[position]][1], unclaimed):
                yield numbers[position]

    def makes(self, operation: Operation, unclaimed: Unclaimed) -> bool:
        keys, changes = operation.keys, unclaimed.changes
        return all(key in keys for key in changes) and self._rules.makes(unclaimed.before.get, operation, changes)


def _augment(unclaimed: Unclaimed, candidates: Candidates, matched: dict[int, Unclaimed]) -> bool:
    """Match the entry to an operation, reassigning other entries if necessary. Return whether that succeeded."""
    came_from: dict[int, Unclaimed] = {}
    previous_match: dict[int, int] = {}  # an entry's seq -> its operation so far
    queue = deque([unclaimed])
    while queue:
        entry = queue.popleft()
        for number in candidates.of(entry):
            if number in came_from:
                continue
            came_from[number] = entry
            holder = matched.get(number)
            if holder is not None:
                previous_match[holder.seq] = number
                queue.append(holder)
                continue
            free: int | None = number
            while free is not None:
                taker = came_from[free]
                matched[free] = taker
                free = previous_match.get(taker.seq)
            return True
    return False
