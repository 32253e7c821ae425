"""S21: the workers' replies and the committed log explain each other.

Each reply must be what queue_commands.py gives at a seq between the commit seqs at which the command was sent and
answered, and not before the connection's previous command. A command that changes something claims the entry that made
exactly that change, and no entry is claimed twice. Each entry that remains needs its own command whose outcome the
client could not learn. So no element is invented, delivered twice, or lost while its client stayed connected.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from tests.simulation.history_checks import NOT_APPLIED
from tests.simulation.model import Change, Model
from tests.simulation.queue_commands import ANY_COUNT, READS, Command, Reference, with_last_ids
from tests.simulation.workers import CHANNELS, KEYS, Call
from tests.simulation.world import Violation, World


def check_calls(world: World, model: Model, calls: list[Call]) -> None:
    """After a disk rollback, only later calls are checked, and their recorded commit seqs are ignored.

    Two commands may make the same change. If one takes the entry that the other needs, the check starts over."""
    calls = [call for call in calls if call.sent > (world.rolled_back_at or 0)]
    barred: set[tuple[Call, int]] = set()
    first_violation = None
    while True:
        checker = _Checker(world, model, barred)
        try:
            return checker.run(calls)
        except Violation as violation:
            first_violation = first_violation or violation
            if checker.contested is None:
                raise first_violation from None
            barred.add(checker.contested)


def _is_worker_change(change: Change) -> bool:
    has_keys = not change.is_flush and any(key in KEYS for _, key in change.values)
    return has_keys or any(message.channel in CHANNELS for message in change.messages)


def _matches(reply: Any, expected: Any) -> bool:
    if expected is ANY_COUNT:
        return isinstance(reply, int)
    if isinstance(expected, str):
        return isinstance(reply, str) and reply.startswith(expected)
    if isinstance(expected, list) and isinstance(reply, list):
        return len(reply) == len(expected) and all(map(_matches, reply, expected))
    return bool(reply == expected)


class _Checker:
    def __init__(self, world: World, model: Model, barred: set[tuple[Call, int]]) -> None:
        self.contested: tuple[Call, int] | None = None
        """A claim to an entry that the failed call would also explain."""
        self._barred = barred
        self._claims: dict[int, Call] = {}
        self._world = world
        self._model = model
        self._is_complete = world.rolled_back_at is None
        self._unclaimed = {seq: None for seq, change in enumerate(model.changes) if _is_worker_change(change)}

    def run(self, calls: list[Call]) -> None:
        unknown: list[Call] = []
        previous: dict[object, int] = {}  # for each connection, the seq of its last command
        for call in calls:
            error = call.reply if isinstance(call.reply, str) else ""
            if call.answered_seq is None:
                unknown += [call] if call.is_abandoned and not call.must_fail else []
            elif error.startswith("UNKNOWN"):
                if call.timeout_ms is not None or call.command[0] in READS:
                    raise Violation(f"S21 a read or a blocking command is never answered -UNKNOWN: {call}")
                unknown += [] if call.must_fail else [call]
            elif call.must_fail:
                if not error:
                    raise Violation(f"S21 should have failed: {call}")
                self._world.count("rolled-back publishers")
            elif not error.startswith(NOT_APPLIED):
                previous[call.connection] = self._locate(call, previous.get(call.connection, 0))
                self._world.count("queue replies checked")
        if self._is_complete:
            self._explain_unclaimed(unknown)

    def _locate(self, call: Call, least: int) -> int:
        """Return the first seq at which the reply is true, and claim its entry if the command changed something."""
        assert call.answered_seq is not None
        first, last = (
            (max(least, call.sent_seq), call.answered_seq) if self._is_complete else (least, self._model.last_seq)
        )
        contested = None
        for seq, is_write in self._candidates(call, first, last):
            if call.reported_seq not in (None, seq) or (is_write and (call, seq) in self._barred):
                continue
            if not is_write:
                return seq if call.reported_seq is None else first
            if seq in self._unclaimed:
                del self._unclaimed[seq]
                self._claims[seq] = call
                return seq
            contested = self._claims[seq], seq
        self.contested = contested
        suffix = "" if call.reported_seq is None else f", or not at its reported seq ({call.reported_seq})"
        raise Violation(f"S21 {call}: is not true from seq {first} to {last}{suffix}")

    def _candidates(self, call: Call, first: int, last: int) -> Iterator[tuple[int, bool]]:
        """Yield each seq at which the reply is true, and whether the command wrote the entry there."""
        forms: list[Command] = []  # `$` may have been resolved at any seq so far
        for seq in range(first, last + 1):
            if seq > first and (seq in self._unclaimed or seq in self._claims) and b"$" not in call.command:
                reply, has_written = self._write(call, seq)
                if has_written and _matches(call.reply, reply):
                    yield seq, True
            form = with_last_ids(call.command, self._model, call.database, seq)
            forms += [] if form in forms else [form]
            for form in forms:
                reference = Reference(self._model, call.database, seq)
                if _matches(call.reply, _run(reference, call, form)) and reference.change == Change():
                    yield seq, False

    def _write(self, call: Call, seq: int) -> tuple[Any, bool]:
        """Return the reply that the call would get as the entry at `seq`, and whether it would make that change."""
        logged = self._model.changes[seq]
        reference = Reference(self._model, call.database, seq - 1, logged)
        return _run(reference, call, call.command), reference.change == logged

    def _explain_unclaimed(self, unknown: list[Call]) -> None:
        """Match the remaining entries to the calls with unknown outcomes, by augmenting paths."""
        writes = [call for call in unknown if call.command[0] not in READS]
        candidates = {
            seq: [call for call in writes if call.sent_seq < seq and self._write(call, seq)[1]]
            for seq in self._unclaimed
        }
        matched: dict[Call, int] = {}

        def match(seq: int, tried: set[Call]) -> bool:
            for call in candidates[seq]:
                if not call.is_canceled and call not in tried:
                    tried.add(call)
                    if call not in matched or match(matched[call], tried):
                        matched[call] = seq
                        return True
            return False

        for seq in self._unclaimed:
            if not match(seq, set()):
                canceled = "".join(f"; canceled: {call}" for call in candidates[seq] if call.is_canceled)
                raise Violation(f"S21 no command explains seq {seq}: {self._model.changes[seq]}{canceled}")
            self._world.count("queue writes without a reply")


def _run(reference: Reference, call: Call, command: Command) -> Any:
    return [reference.run(each) for each in call.queued] if call.queued else reference.run(command)
