"""Checks that the calls of field_workload.py and the committed log explain each other, by field_model.py.

Each entry is a call's, or deletes only what has expired by its record's time. A transaction or script sees exactly the
fields that are live at its own time. A single command sees exactly the logged state, so no expiry is merely hidden.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from heapq import heappop, heappush
from math import inf
from typing import Any

from kvnode import versions
from tests.checker.field_model import ANY_PAYLOAD, PREFIX, Hash, Reference, State, after_effect, expired_in, live
from tests.checker.field_workload import MARKER, MARKER_TTL_MS, FieldCall
from tests.simulation.model import effects_of

UNBOUNDED_MS = 2**62
REFUSALS = ("CLUSTERDOWN", "LOADING", "MISCONF", "EXECABORT", "ERR max number")


class FieldFault(AssertionError):
    pass


def _require(condition: object, what: str, *facts: object) -> None:
    if not condition:
        raise FieldFault(f"{what}: {facts}")


def _is_unknown(call: FieldCall) -> bool:
    return isinstance(call.reply, str) and call.reply.startswith("UNKNOWN")


class FieldLog:
    """Raises FieldFault. Calls that began before `lost_at` may have been lost in a disk rollback.

    Cluster time may go back by `setback_ms` between a command and the end of its record."""

    def __init__(self, calls: list[FieldCall], lost_at: float, setback_ms: int) -> None:
        self.states: list[State] = [{}]
        self.counts: Counter[str] = Counter()
        self._calls, self._lost_at, self._setback_ms = calls, lost_at, setback_ms
        self._times_ms = [0]
        self._reached_ms = [0]
        """For each seq, a time that the leader's clock is known to have reached."""
        self._version = 0
        self._payloads: dict[bytes, Hash] = {}
        self._marked: dict[FieldCall, int] = {}
        self._unexplained: set[int] = set()

    def check(self, log: Iterable[tuple[int, Any]]) -> None:
        """`log` has every entry, each after the time of its record."""
        for time_ms, entry in log:
            self._apply(time_ms, entry)
        floor, returned = 0, []
        for call in self._calls:
            while returned and returned[0][0] < call.invoked:
                floor = max(floor, heappop(returned)[1])
            if call.invoked > self._lost_at and not _is_unknown(call) and self._check_reply(call, floor):
                _require(call.seq >= floor, "a reply is stale", call, floor)
                heappush(returned, (call.returned, call.seq))
        unknown = [call for call in self._calls if _is_unknown(call) or call.invoked <= self._lost_at]
        for seq in sorted(self._unexplained):
            is_explained = any(self._replies(call, seq - 1, seq) for call in unknown if not call.is_marked)
            _require(
                is_explained, "neither a call nor an expiry", seq, self._times_ms[seq], self.states[seq - 1 : seq + 1]
            )

    def _apply(self, time_ms: int, entry: Any) -> None:
        before = after = self.states[-1]
        marker, is_flush = [], False
        for database, effect in effects_of(entry):
            verb, key = [*effect, None][:2]
            if verb in ("FLUSHALL", "FLUSHDB"):
                after, is_flush = (
                    {at: each for at, each in after.items() if verb == "FLUSHDB" and at[0] != database},
                    True,
                )
            elif verb in ("VERSION", "IDENTITY") and isinstance(effect[-1], int):
                self._version = effect[-1]
            elif key == MARKER:
                marker.append(effect[2])
            elif isinstance(key, bytes) and key.startswith(PREFIX):
                _require(verb != "HEXPIREAT" or self._version >= versions.FIELD_EXPIRY, "logged too early", entry)
                after = after_effect(after, database, effect)
        self.states.append(after)
        self._times_ms.append(time_ms)
        self._reached_ms.append(min(time_ms, marker[1] - MARKER_TTL_MS if marker else self._reached_ms[-1]))
        if marker:
            self._check_marked(self._calls[int(marker[0])], marker[1] - MARKER_TTL_MS)
        elif before != after and not is_flush:
            if live(before, latest_ms := time_ms + self._setback_ms) == live(after, latest_ms):
                self.counts["expiries"] += 1
            else:
                self._unexplained.add(len(self.states) - 1)

    def _check_marked(self, call: FieldCall, now_ms: int) -> None:
        _require(call not in self._marked, "applied twice", call)
        self._marked[call] = len(self.states) - 1
        if self._lost_at > -inf and any(c[0] == b"RESTORE" and c[3] not in self._payloads for c in call.commands):
            return  # Its DUMP was lost.
        before, after = self.states[-2:]
        reference = Reference(live(before, now_ms), call.database, now_ms, self._payloads)
        expected = [*map(reference.run, call.commands)]
        _require(live(after, now_ms) == reference.state, "a wrong change", call, now_ms, before, after)
        if isinstance(call.reply, list):
            for reply, wanted in zip(call.reply, expected, strict=True):
                if wanted is ANY_PAYLOAD and isinstance(reply, bytes):
                    expired = expired_in(reply, now_ms)
                    logged = {field for fields in before.values() for field in fields.items()}
                    _require(expired.items() <= logged, "a dump has a deleted field", call, now_ms, before)
                    self._payloads[reply] = expired | reference.dumped.pop(0)
                else:
                    _require(reply == wanted, "a wrong reply", call, expected, now_ms, before)
        if call.watched and call.watched.invoked > self._lost_at:
            key = call.database, call.watched.commands[0][1]
            seen = self.states[call.watched.seq].get(key)
            _require(live(before, now_ms).get(key) == seen, "WATCH missed a change", call, now_ms, seen, before)
            self.counts["watches"] += 1

    def _check_reply(self, call: FieldCall, floor: int) -> bool:
        """Return whether the call was executed. A read may show fields that were live at `floor`, before it began."""
        if not isinstance(call.reply, list):
            is_rolled_back = (call.reply or "").startswith(("ERR script aborted", "ERR Script killed"))
            is_expected = call.watched if call.reply is None else is_rolled_back or call.reply.startswith(REFUSALS)
            _require(is_expected, "an unexpected error", call)
            _require(call not in self._marked, "refused, but applied", call)
            self.counts["rollbacks" if is_rolled_back else "refusals" if call.reply else "aborts"] += 1
            return False
        seq = call.seq
        if call.is_marked:
            _require(self._marked.get(call) == seq, "acknowledged and lost", call, self._marked.get(call))
        elif seq and call.reply in self._replies(call, seq - 1, seq):
            self._unexplained.discard(seq)
        else:
            replies = self._replies(call, seq, seq, min(floor, seq))
            _require(call.reply in replies, "a wrong reply", call, self.states[seq - 1 : seq + 1])
        self.counts["replies"] += 1
        return True

    def _replies(self, call: FieldCall, from_seq: int, to_seq: int, clock_seq: int | None = None) -> list[Any]:
        """Return the replies with which a single command leads from one state to the other."""
        clock_seq = from_seq if clock_seq is None else clock_seq
        found, reached_ms = [], min(self._reached_ms[clock_seq : to_seq + 2])  # Cluster time can go back.
        # A time in the command may have passed or not. Without a write, no record bounds the clock.
        for now_ms in (0, self._times_ms[to_seq] + self._setback_ms if from_seq < to_seq else UNBOUNDED_MS):
            reference = Reference(self.states[from_seq], call.database, now_ms, {})
            if call.commands[0][0] == b"MOVE":  # It deletes an expired hash in its way as part of its own entry.
                target = int(call.commands[0][2]), call.commands[0][1]
                if target not in live(reference.state, now_ms):
                    reference.state.pop(target, None)
            on_time = Reference(live(reference.state, reached_ms), call.database, now_ms, {})
            reply = reference.run(call.commands[0])
            if reference.state == self.states[to_seq] and on_time.run(call.commands[0]) == reply:
                found.append([reply])
        return found
