"""Per-command call counts and CPU time, for INFO commandstats.

Every call is counted, but timing is sampled. A run is the commands that one session has sent, or a group of reads that
wait for the same event. One run in RUNS_PER_SAMPLE is timed, and its average time per command is used for all calls of
those commands since their last sample. Potentially slow commands are timed on every call.

A blocking command may run any number of attempts. The leader counts the one that pops. If none does, the waiter counts.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

from kvnode.node.stats.error_stats import ErrorStats
from kvnode.reply import CommandError, NullArray, Reply
from kvnode.store.command_table import find, resolve
from kvnode.store.execution.spec import WRITE, Command, CommandSpec
from kvnode.store.nested_calls import NestedCalls

RUNS_PER_SAMPLE: Final = 256
"""Timing a run costs a few thousand instructions, compared with about 12,000 for a single GET."""


class Calls:
    """Counters for one command. `seconds` is the time spent in the first `timed` of its `calls`.

    `calls` includes `failed` commands, but not `rejected` ones, which were refused before they ran."""

    def __init__(self) -> None:
        self.calls = self.timed = self.failed = self.rejected = 0
        self.seconds = 0.0


class CommandStats:
    """Collects the statistics of all commands. `clock` returns this thread's CPU time in seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.clock = clock
        self.errors = ErrorStats()
        self.times_all = False  # If set, whatever runs a command must time it and call `SlowLog.note`.
        self.misses = 0
        self.uncounted = Calls()  # for attempts and placeholders, whose commands are counted elsewhere
        self._mget_keys = 0
        self._calls: defaultdict[str, Calls] = defaultdict(Calls)
        self._sampled_seconds = 0.0
        self._sampled = 0  # calls in runs that were timed
        self._exact_seconds = 0.0
        self._runs_to_sample = 0

    def reset(self) -> None:
        for calls in self._calls.values():  # Reset in place, because other components hold references.
            calls.calls = calls.timed = calls.failed = calls.rejected = 0
            calls.seconds = 0.0
        self.misses = self._mget_keys = 0
        self.errors.counts.clear()

    def of(self, name: str) -> Calls:
        """Return the counters of a command, given its name in the command table."""
        return self._calls[name]

    def of_executed(self, spec: CommandSpec, command: Command) -> Calls:
        """Return the counters of a command that runs outside a transaction or script, and so may be an attempt."""
        if spec.blocks is not None and (spec.internal_name or spec.wait_of(command) is not None):
            return self.uncounted
        return self._calls[spec.name]

    def on_write(self, spec: CommandSpec, command: Command, reply: Reply) -> None:
        """Count a write if it is an attempt that has found something."""
        if spec.blocks is None or spec.kind is not WRITE or reply is None or isinstance(reply, NullArray):
            return
        if self.of_executed(spec, command) is self.uncounted:
            self._calls[spec.name].calls += 1

    def counts(self) -> list[tuple[str, Calls]]:
        """Return the name and the counters of each command that has been used."""
        return [(name, calls) for name, calls in self._calls.items() if calls.calls or calls.rejected]

    @property
    def hits(self) -> int:
        """The number of keys that GET and MGET found."""
        return self.of("GET").calls + self._mget_keys - self.misses

    def looked_up(self, values: list[Reply]) -> None:
        """Count the hits and misses in an MGET reply."""
        self._mget_keys += len(values)
        self.misses += values.count(None)

    def refused(self, command: list[bytes]) -> bool:
        """Count an error reply. Return whether the command was rejected before it ran, and so is not a call."""
        try:
            self.of_executed(resolve(command), command).failed += 1
        except CommandError:
            spec = find(command[0])
            if spec is not None:
                self.of(spec.name).rejected += 1
            return True
        return False

    def denied(self, command: list[bytes]) -> None:
        """Count a command that the gate refused."""
        with suppress(CommandError):
            spec = resolve(command)
            self.of(spec.name).rejected += not spec.internal_name

    def take_nested(self, nested: NestedCalls) -> None:
        """Count the commands of a transaction or script that has ended."""
        for name, count in nested.calls.items():
            self.of(name).calls += count
        for name, count in nested.failed.items():
            self.of(name).failed += count
        self.misses += nested.misses
        self._mget_keys += nested.mget_keys
        nested.clear()

    def took(self, command: Command, seconds: float) -> None:
        """Count one individually timed call."""
        calls = self.of_executed(resolve(command), command)
        calls.calls += 1
        calls.timed += 1
        calls.seconds += seconds
        self._exact_seconds += seconds

    def is_due(self) -> bool:
        """Whether the next run should be timed."""
        self._runs_to_sample -= 1
        return self._runs_to_sample < 0

    def sample(self, run: Callable[[Any], None], subject: Any) -> None:
        """Time `run(subject)` and attribute the time to the commands that it executed."""
        self._runs_to_sample = RUNS_PER_SAMPLE  # Prevents nested sampling.
        before = {name: calls.calls - calls.timed for name, calls in self._calls.items()}
        exact_before, began = self._exact_seconds, self.clock()
        run(subject)
        seconds = self.clock() - began - (self._exact_seconds - exact_before)
        # INFO or CONFIG RESETSTAT within the run leaves fewer untimed calls than there were.
        ran = {name: max(0, calls.calls - calls.timed - before.get(name, 0)) for name, calls in self._calls.items()}
        count = sum(ran.values())
        for name, calls in self._calls.items():
            if ran[name] > 0:
                calls.seconds += seconds / count * (calls.calls - calls.timed)
                calls.timed = calls.calls
        if count:
            self._sampled_seconds += seconds
            self._sampled += count
        else:
            self._runs_to_sample = 0  # Nothing was timed, so sample the next run.

    def fields(self) -> Iterator[tuple[str, object]]:
        """Yield the INFO fields in Redis's format.

        Calls since the last sample are charged the command's average time, or the overall average if the command has
        never been timed."""
        any_seconds = self._sampled_seconds / max(1, self._sampled)
        for name, calls in sorted(self._calls.items()):
            each = calls.seconds / calls.timed if calls.timed else any_seconds
            calls.seconds += each * (calls.calls - calls.timed)
            calls.timed = calls.calls
            if calls.calls or calls.rejected:
                usec = round(calls.seconds * 1e6)
                yield (
                    f"cmdstat_{name.lower()}",
                    f"calls={calls.calls},usec={usec},usec_per_call={usec / max(1, calls.calls):.2f},"
                    f"rejected_calls={calls.rejected},failed_calls={calls.failed}",
                )
