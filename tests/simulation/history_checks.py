"""S9: checks that the clients' history is linearizable, using the committed log as the witness.

Each reply is assigned the earliest log position at which it is correct and which does not precede any operation that
returned before the request was sent. If there is no such position, the check fails. Writes are located by their unique
values. This greedy search is exact, because an earlier position never makes a later reply harder to explain. The seqs
reported in replies must also be correct.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable
from heapq import heappop, heappush
from typing import Any

import hiredis

from kvnode.log.record import Record
from tests.checker.models import KINDS
from tests.simulation.bank_clients import amount
from tests.simulation.clients import ACCOUNTS, ANY, COUNTERS, Request
from tests.simulation.model import CAUSED_DELETIONS, FLUSHES, RECEIPTS, Model, effects_of
from tests.simulation.world import Violation

NOT_APPLIED = ("CLUSTERDOWN", "LOADING", "MISCONF", "ERR max number")
WITHOUT_STATE = (b"PING", b"WAIT", b"WATCH")
WRITES = (b"SET", b"UPD", b"APPEND", b"INCR", b"DEL", b"MSET", b"FLUSHALL", b"EXEC")
CACHED_HASH = b"cache:hash"
"""The value of this key in a History is that of its field `cached`."""

Predicate = Callable[[Any], bool]


class History:
    """Database 0 at every seq of the committed log. Raises Violation where an entry makes no sense.

    A collection appears as b"". Its contents are in `model`."""

    def __init__(self, records: Iterable[Record]) -> None:
        self._values: dict[bytes, tuple[list[int], list[bytes | None]]] = defaultdict(lambda: ([0], [None]))
        self._now: dict[bytes, bytes] = {}
        self.model = Model()
        self._key_sets: tuple[list[int], list[frozenset[bytes]]] = ([0], [frozenset()])
        self.unique: dict[bytes, list[int]] = defaultdict(list)
        self.sets: dict[tuple[bytes, bytes], list[int]] = defaultdict(list)
        self.deletions: dict[bytes, list[int]] = defaultdict(list)
        self.flushes: list[int] = []
        self.last_seq = 0
        for record in records:
            for entry in record.entries:
                self.last_seq += 1
                found: set[bytes] = set()
                self._apply_entry(self.last_seq, entry, found)
                for value in found:
                    self.unique[value].append(self.last_seq)
                if sum(amount(self._now.get(key)) for key in ACCOUNTS):
                    raise Violation(f"S18 a partial transfer, at seq {self.last_seq}: {entry}")
                keys = frozenset(self._now) - {RECEIPTS}  # KEYS and DBSIZE skip it.
                if keys != self._key_sets[1][-1]:
                    self._key_sets[0].append(self.last_seq)
                    self._key_sets[1].append(keys)

    @property
    def keys(self) -> set[bytes]:
        """All keys that ever existed."""
        return set(self._values)

    def final(self, key: bytes) -> bytes | None:
        return self._now.get(key)

    def value(self, key: bytes, seq: int) -> bytes | None:
        if key not in self._values:
            return None
        seqs, values = self._values[key]
        return values[bisect_right(seqs, seq) - 1]

    def changes(self, keys: Iterable[bytes], after_seq: int, to_seq: int) -> bool:
        """Whether one of the keys changed between these seqs."""
        return any(after_seq < seq <= to_seq for key in keys for seq in self._values[key][0])

    def first(self, conditions: Iterable[tuple[bytes, Predicate]], from_seq: int) -> int | None:
        """Return the first seq, from `from_seq` on, at which all conditions hold."""
        pairs = list(conditions)
        seq: int | None = from_seq
        while seq is not None:
            before = seq
            for key, holds in pairs:
                seq = _first(*self._values.get(key, ([0], [None])), seq, holds)  # type: ignore[arg-type]
                if seq is None:
                    return None
            if seq == before:
                return seq
        return None

    def first_keys(self, holds: Callable[[frozenset[bytes]], bool], from_seq: int) -> int | None:
        return _first(*self._key_sets, from_seq, holds)

    def _put(self, seq: int, key: bytes, value: bytes | None) -> None:
        seqs, values = self._values[key]
        if seqs[-1] == seq:
            values[-1] = value
        else:
            seqs.append(seq)
            values.append(value)
        if value is None:
            self._now.pop(key, None)
        else:
            self._now[key] = value

    def _apply_entry(self, seq: int, entry: Any, found: set[bytes]) -> None:
        self.model.apply(entry)
        for database, effect in effects_of(entry):
            if database == 0 or effect[0] == "FLUSHALL":
                self._apply(seq, effect, found)
        existing = {key for database, key in self.model.values if database == 0}
        for key in existing.symmetric_difference(self._now):
            self._put(seq, key, b"" if key in existing else None)

    def _apply(self, seq: int, effect: Any, found: set[bytes]) -> None:
        """Track the contents of strings. For other effects, the model knows whether the key exists afterwards."""
        verb, *operands = effect
        if verb in ("SET", "UPD"):
            key, value = operands
            self._put(seq, key, value)
            self.sets[key, value].append(seq)
            found |= {value} if value[:1] == b"t" else set()
        elif verb == "APPEND":
            key, value = operands
            self._put(seq, key, self._now.get(key, b"") + value)
            found |= {value} if value[:1] == b"t" else set()
        elif verb in ("DEL", *CAUSED_DELETIONS):
            self._put(seq, operands[0], None)
            self.deletions[operands[0]].append(seq)
        elif verb in ("HSET", "HDEL") and operands[0] == CACHED_HASH and b"cached" in operands:
            self._put(seq, CACHED_HASH, operands[2] if verb == "HSET" else b"")
        elif verb == "RENAME":
            self._put(seq, operands[1], self._now.get(operands[0], b""))
        elif verb in FLUSHES:
            for key in list(self._now):
                self._put(seq, key, None)
            self.flushes.append(seq)


def _first(seqs: list[int], values: list[Any], from_seq: int, holds: Predicate) -> int | None:
    for position in range(bisect_right(seqs, from_seq) - 1, len(seqs)):
        if holds(values[position]):
            return max(from_seq, seqs[position])
    return None


def check_history(records: list[Record], requests: list[Request], rolled_back_at: int | None = None) -> None:
    """Raise Violation at the first reply that the log cannot explain.

    `rolled_back_at` is the `World.order` at which disks were rolled back, or at which a member noticed it. Earlier
    requests may be lost, but later replies must be consistent with the final log.
    """
    history = History(records)
    for value, seqs in history.unique.items():
        if len(seqs) > 1:
            raise Violation(f"applied twice: {value[:20]!r} at {seqs}")
    if rolled_back_at is not None:
        requests = [request for request in requests if request.invoked > rolled_back_at]
    _Checker(history, is_complete=rolled_back_at is None).run(requests)


class _Checker:
    def __init__(self, history: History, *, is_complete: bool) -> None:
        self.history = history
        self._is_complete = is_complete
        self._returned: list[tuple[int, int]] = []  # a heap of (return order, log position)
        self._floor = 0
        self._of_connection: dict[tuple[int, int], int] = defaultdict(int)
        self._local: dict[tuple[int, int], int] = defaultdict(int)
        self._increments: dict[bytes, list[int]] = {key: [0, 0] for key in COUNTERS}  # certain, unknown

    def run(self, requests: list[Request]) -> None:
        for request in requests:
            while self._returned and self._returned[0][0] < request.invoked:
                self._floor = max(self._floor, heappop(self._returned)[1])
            if not request.is_control:
                self._check_request(request)
        if self._is_complete and not self.history.flushes:
            for key, (certain, unknown) in self._increments.items():
                count = int(self.history.final(key) or 0)
                if not certain <= count <= certain + unknown:
                    raise Violation(f"{key!r} is {count} after {certain} increments and {unknown} unknown ones")

    def _check_request(self, request: Request) -> None:
        name = request.command[0]
        error = str(request.reply) if isinstance(request.reply, hiredis.ReplyError) else ""
        positions = self.history.unique.get(request.token, []) if request.token else []
        if name in WITHOUT_STATE:
            return
        if error.startswith(NOT_APPLIED):
            self._require(not positions, request, f"was refused, but is applied at {positions}")
            return
        if request.returned is None or error.startswith("UNKNOWN"):
            self._require(not error or name in WRITES, request, "a read returned -UNKNOWN")
            self._require(
                not positions or positions[0] >= self._floor, request, f"applied at {positions}, before it was asked"
            )
            if name == b"INCR":
                self._increments[request.command[1]][1] += 1
            return
        if name == b"INCR" and not error:
            self._increments[request.command[1]][0] += 1
        connection = (request.client, request.connection)
        is_local = request.reads_locally and name not in WRITES
        least = self._local[connection] if is_local else max(self._floor, self._of_connection[connection])
        position = self._locate(request, name, error, positions, least)
        self._require(position is not None, request, f"is true nowhere from seq {least} on")
        assert position is not None
        if is_local:
            self._local[connection] = position
            return
        if request.seq is not None and not error:
            self._require(request.seq >= self._floor, request, f"reports a seq before {self._floor}")
            reported = self._locate(request, name, error, positions, request.seq)
            self._require(reported == request.seq, request, f"reports a seq at which it is not true ({reported})")
        self._of_connection[connection] = max(self._of_connection[connection], position)
        heappush(self._returned, (request.returned, position))

    def _locate(self, request: Request, name: bytes, error: str, positions: list[int], least: int) -> int | None:
        history, command, reply = self.history, request.command, request.reply
        if name == b"EXEC":
            return self._locate_transaction(request, positions, least)
        if name in (b"SET", b"UPD", b"MSET", b"APPEND"):
            return self._locate_write(request, name, error, positions, least)
        self._require(not error, request, "unexpected error")
        if name == b"INCR":
            return next((seq for seq in history.sets[command[1], b"%d" % reply] if seq >= least), None)
        if name == b"DEL":
            if reply == 0:
                return history.first([(key, lambda value: value is None) for key in command[1:]], least)
            return min((seq for key in command[1:] for seq in history.deletions[key] if seq >= least), default=None)
        if name == b"FLUSHALL":
            empty = history.first_keys(lambda keys: not keys, least)
            return min((seq for seq in (*history.flushes, empty) if seq is not None and seq >= least), default=None)
        if name == b"DBSIZE":
            return history.first_keys(lambda keys: len(keys) == reply, least)
        if name == b"KEYS":
            known = set(ANY) if request.reads_locally else history.keys  # A local KEYS omits expired keys.
            return history.first_keys(lambda keys: keys & known == known & set(reply), least)
        if name == b"EXISTS":
            return history.first([(command[1], lambda value: (value is not None) == bool(reply))], least)
        replies = reply if name == b"MGET" else [reply]
        return history.first([(key, _is(value)) for key, value in zip(command[1:], replies, strict=True)], least)

    def _locate_write(self, request: Request, name: bytes, error: str, positions: list[int], least: int) -> int | None:
        history, command, reply = self.history, request.command, request.reply
        key, option = command[1], command[3:4]
        has_effect = not error and (name != b"SET" or option != [b"NX"] or reply == b"OK")
        if not has_effect:
            self._require(not positions, request, f"reported no effect, but is applied at {positions}")
            wants_none = name == b"UPD" and error.startswith("ERR no such key")
            self._require(wants_none or option == [b"NX"], request, "unexpected error")
            return history.first([(key, lambda value: (value is None) == wants_none)], least)
        self._require(bool(positions), request, "acknowledged and lost")
        position = positions[0]
        if name == b"APPEND":
            self._require(len(history.value(key, position) or b"") == reply, request, f"another length at {position}")
        elif option == [b"GET"]:
            self._require(history.value(key, position - 1) == reply, request, f"another value before {position}")
        elif option == [b"NX"]:
            self._require(history.value(key, position - 1) is None, request, f"there was a value before {position}")
        return position if position >= least else None

    def _locate_transaction(self, request: Request, positions: list[int], least: int) -> int | None:
        """A transaction applies atomically at one seq at which its watched keys are unchanged, or not at all."""
        history = self.history
        watched, requests = request.transaction
        if request.reply is None:
            self._require(not positions and bool(watched), request, f"was aborted, but is applied at {positions}")
            if request.changed_within is not None and self._is_complete:
                has_changed = history.changes((key for key, _ in watched), *request.changed_within)
                self._require(has_changed, request, f"null, and nothing has changed within {request.changed_within}")
            return least
        self._require(isinstance(request.reply, list), request, "unexpected error")
        self._require(bool(positions), request, "acknowledged and lost")
        position = positions[0]
        result, changes = KINDS["EXEC"].evaluate(
            lambda key: history.value(key, position - 1), None, (watched, requests)
        )
        reported = tuple(tuple(each) if isinstance(each, list) else each for each in request.reply)
        self._require(result == reported, request, f"should have been answered {result} at {position}")
        left = {key: history.value(key, position) for key in changes}
        self._require(left == changes, request, f"is applied in part at {position}: {left}")
        return position if position >= least else None

    def _require(self, condition: bool, request: Request, what: str) -> None:
        if not condition:
            raise Violation(f"S9 {request}: {what}")


def _is(value: Any) -> Predicate:
    return lambda found: found == value
