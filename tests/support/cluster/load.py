"""Clients that write continuously and record the outcome of each write.

acknowledged   the reply was OK, so the write must never be lost
unknown        the reply was -UNKNOWN, or the connection closed first, so the write may have been applied
refused        the reply was -CLUSTERDOWN, -LOADING or -MISCONF, so the write must never be applied
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import redis

from tests.support.cluster.harness import HANG_S, POLL_S, Cluster, eventually

NOT_APPLIED_CODES = ("CLUSTERDOWN", "LOADING", "MISCONF")


def code_of(error: BaseException) -> str:
    """Return the code of an error reply. redis-py strips the code if it has an exception class for it."""
    if isinstance(error, redis.exceptions.ClusterDownError):
        return "CLUSTERDOWN"
    if isinstance(error, redis.BusyLoadingError):
        return "LOADING"
    return str(error).partition(" ")[0] if isinstance(error, redis.ResponseError) else ""


@dataclass(slots=True)
class WriteOutcomes:
    """The outcome of each write as its client saw it. `times` has the monotonic time of each acknowledgment."""

    acknowledged: dict[str, Any] = field(default_factory=dict)
    unknown: dict[str, Any] = field(default_factory=dict)
    refused: dict[str, Any] = field(default_factory=dict)
    times: list[float] = field(default_factory=list)
    disconnected: int = 0
    """The number of writes that were in flight when their connection failed."""
    longest_s: float = 0.0
    """The highest latency of any write."""
    faults: list[BaseException] = field(default_factory=list)

    def take(self, key: str, value: object, error: BaseException | None) -> None:
        if error is None:
            self.acknowledged[key] = value
            self.times.append(time.monotonic())
        elif code_of(error) in NOT_APPLIED_CODES:
            self.refused[key] = value
        elif code_of(error) == "UNKNOWN":
            self.unknown[key] = value
        elif isinstance(error, redis.ConnectionError | redis.TimeoutError):
            self.unknown[key] = value
            self.disconnected += 1
        else:
            self.faults.append(error)

    def check(self, client: redis.Redis) -> None:
        """Check that every acknowledged write was applied, and no refused one."""
        assert not self.faults, self.faults[0]
        keys = [*self.acknowledged, *self.refused]
        found: dict[str, Any] = {}
        for start in range(0, len(keys), 1000):
            part = keys[start : start + 1000]
            found.update(zip(part, client.mget(part), strict=True))
        lost = [key for key, value in self.acknowledged.items() if found[key] != str(value).encode()]
        assert not lost, f"{len(lost)} of {len(self.acknowledged)} acknowledged writes are lost: {lost[:5]}"
        applied = [key for key in self.refused if found[key] is not None]
        assert not applied, f"{len(applied)} of {len(self.refused)} refused writes were applied: {applied[:5]}"


class Writer:
    """A thread that sets new keys, singly or in pipelines, until `stop` is called."""

    def __init__(
        self,
        cluster: Cluster,
        id: str,
        prefix: str,
        outcomes: WriteOutcomes,
        pipeline: int,
        value_bytes: int,
        pause_ms: int,
    ) -> None:
        self.outcomes = outcomes
        self._cluster, self._id = cluster, id
        self._prefix, self._pipeline, self._value_bytes = prefix, pipeline, value_bytes
        self._pause_s = pause_ms / 1000
        self._stopping = threading.Event()
        self._number = 0
        self._thread = threading.Thread(target=self._run, name=f"writer {prefix}")
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()

    def join(self) -> None:
        self._thread.join(HANG_S)
        assert not self._thread.is_alive(), f"a write hangs at {self._id}"

    def _run(self) -> None:
        client = self._cluster.client(self._id)
        try:
            self._write(client)  # Write at least once, even if `stop` was already called.
            while not self._stopping.wait(self._pause_s):
                self._write(client)
        except BaseException as error:
            self.outcomes.faults.append(error)

    def _write(self, client: redis.Redis) -> None:
        batch: dict[str, Any] = {}
        for _ in range(self._pipeline):
            self._number += 1
            batch[f"{self._prefix}:{self._number}"] = str(self._number).rjust(self._value_bytes, ".")
        try:
            client.ping()  # Connect first, so that a later connection error means that the writes were sent.
        except (redis.ConnectionError, redis.TimeoutError, redis.exceptions.ClusterDownError):
            # A node that is entering repair refuses even PING.
            self._stopping.wait(POLL_S)
            return
        began = time.monotonic()
        for (key, value), error in zip(batch.items(), self._send(client, batch), strict=True):
            self.outcomes.take(key, value, error)
        self.outcomes.longest_s = max(self.outcomes.longest_s, time.monotonic() - began)

    def _send(self, client: redis.Redis, batch: dict[str, Any]) -> list[BaseException | None]:
        pipeline = client.pipeline(transaction=False)
        for key, value in batch.items():
            pipeline.set(key, value)
        try:
            answers = pipeline.execute(raise_on_error=False)
        except (redis.ConnectionError, redis.TimeoutError) as error:
            if isinstance(error, redis.BusyLoadingError) and len(batch) > 1:
                error = redis.ConnectionError(str(error))  # Earlier writes of the pipeline may have been applied.
            return [error] * len(batch)
        return [answer if isinstance(answer, BaseException) else None for answer in answers]


class Load:
    """Runs concurrent writers and collects their outcomes."""

    def __init__(self, cluster: Cluster, prefix: str, ids: tuple[str, ...], clients: int, **options: int) -> None:
        settings = {"pipeline": 1, "value_bytes": 0, "pause_ms": 0, **options}
        self._outcomes = [WriteOutcomes() for _ in range(clients * len(ids))]
        self._writers = [
            Writer(cluster, id, f"{prefix}{number}", outcomes, **settings)
            for number, (id, outcomes) in enumerate(zip(ids * clients, self._outcomes, strict=True))
        ]

    @property
    def count(self) -> int:
        """The number of acknowledged writes so far."""
        return sum(len(outcomes.acknowledged) for outcomes in self._outcomes)

    def acknowledged_at(self) -> dict[str, float]:
        """Return the time at which each key was acknowledged. The writers must have stopped."""
        return {key: at for each in self._outcomes for key, at in zip(each.acknowledged, each.times, strict=True)}

    def last_s(self) -> float:
        """Return the time of the last acknowledgment."""
        return max((outcomes.times[-1] for outcomes in self._outcomes if outcomes.times), default=0.0)

    def wait_for(self, more: int, timeout_s: float = HANG_S) -> None:
        """Wait until `more` additional writes are acknowledged."""
        until = self.count + more

        def enough() -> bool:
            faults = [fault for outcomes in self._outcomes for fault in outcomes.faults]
            if faults:
                raise AssertionError("a writer failed") from faults[0]
            return self.count >= until

        try:
            eventually(enough, f"{more} more writes are acknowledged", timeout_s)
        except AssertionError as error:
            error.add_note(f"{self.count - until + more} are, {self}")
            raise

    def __repr__(self) -> str:
        sums = {
            name: sum(len(getattr(outcomes, name)) for outcomes in self._outcomes) for name in ("unknown", "refused")
        }
        disconnected = sum(outcomes.disconnected for outcomes in self._outcomes)
        return f"Load acknowledged={self.count} {sums} disconnected={disconnected}"

    def stop(self) -> WriteOutcomes:
        """Stop each writer after its current write, and return the combined outcomes."""
        for writer in self._writers:
            writer.stop()
        for writer in self._writers:
            writer.join()
        total = WriteOutcomes()
        for outcomes in self._outcomes:
            total.acknowledged |= outcomes.acknowledged
            total.unknown |= outcomes.unknown
            total.refused |= outcomes.refused
            total.times += outcomes.times
            total.faults += outcomes.faults
            total.disconnected += outcomes.disconnected
            total.longest_s = max(total.longest_s, outcomes.longest_s)
        total.times.sort()
        return total


@contextmanager
def load(cluster: Cluster, prefix: str, *ids: str, clients: int = 2, **options: int) -> Iterator[Load]:
    """Run `clients` writers on each of the given nodes, or on all nodes, until the block exits."""
    running = Load(cluster, prefix, ids or cluster.ids, clients, **options)
    try:
        yield running
    finally:
        running.stop()
