"""Runs one row of the fault matrix: puts real nodes under traffic during a fault, then checks the invariants.

    with under_traffic(cluster, "p02") as traffic:
        traffic.wait_for(100)
        cluster.kill("A")
        ...
        cluster.start("A")          # The fault must be over when the block ends.

After the block, every node must accept a write. The traffic then stops, and tests/torture/checks.py checks:

    I1  The history is linearizable. C1 checks this using the log on disk, and C2 without trusting the log.
    I2  Every acknowledged write is in every node's log, and every node's replies match that log.
    I3  The logs are byte-for-byte identical, and no term had two leaders.
    I4  No write was applied twice (checked by C1).
    I5  No failed write was applied (checked by C1).
    I7  All nodes are available and have converged within CONVERGE_S.
    I8  All nodes are running, have printed no traceback, are within memory limits, and have leaked no descriptors.
    I9  Every call was answered in time, unless its node was stalled.

I6 (a minority serves no requests) is implied by I1. Rows that partition a minority also check it directly.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

import hiredis

from tests.checker.history import OK, History, Recorder, write
from tests.checker.models import words
from tests.support.cluster.harness import Cluster, eventually
from tests.torture import checks
from tests.torture.checks import Outage
from tests.torture.clients import all_workloads
from tests.torture.fleet import Fleet

CONVERGE_S = 20.0
"""The matrix's target is 10 s. The rest is a margin for a busy machine."""
REPLIES_PER_TIMEOUT = 200
REQUEST_TIMEOUT_S = 2.0
BUSY_MARGIN_S = 3.0
"""The extra delay that a busy machine may cause."""
TIMEOUTS = ((29, 271, 542), (101, 521, 1042), (100, 1000, 2000))
"""The heartbeat interval and election timeout range, as in etcd's tests. Each row uses one of these."""
LONG_TIMEOUTS: dict[str, object] = {"heartbeat_ms": 100, "election_timeout_ms": 1500, "election_timeout_max_ms": 3000}
"""For rows that must have no election, even on a busy machine."""
DEFAULT_TIMEOUTS: dict[str, object] = {"heartbeat_ms": 100, "election_timeout_ms": 500, "election_timeout_max_ms": 1000}
"""kvnode's defaults, for which the failover target of two seconds applies."""
LIGHT_PAUSE_MS = 100.0
"""The clients' pause in long rows for which their rate does not matter. Every restart replays what they wrote."""
SLOWDOWN_MAX = 2.0
"""The factor by which a fault may slow down the unaffected nodes."""
NOISE_MS = 50.0
"""The tail latency that the machine can cause without any fault."""
EXTRA_DESCRIPTORS_MAX = 10
"""Allows for connections that are being opened or closed."""


def timeouts_for(is_timed: bool) -> dict[str, object]:
    """Return the timeouts of a row that an unplanned election would fail."""
    return DEFAULT_TIMEOUTS if is_timed else LONG_TIMEOUTS


def options_for(row: str) -> dict[str, object]:
    """Return node options with small segments, and with timeouts that depend on the row's name."""
    heartbeat, least, greatest = Random(row).choice(TIMEOUTS)
    return {
        "heartbeat_ms": heartbeat,
        "election_timeout_ms": least,
        "election_timeout_max_ms": greatest,
        "request_timeout_ms": int(REQUEST_TIMEOUT_S * 1000),
        "segment_bytes": 65536,
    }


def hold_for(seconds: float) -> None:
    """Keep a fault active for a fixed time. All other waits are for conditions."""
    time.sleep(seconds)


class Probe:
    """A separate connection for requests that a row must send at a specific moment. They are part of the history."""

    def __init__(self, traffic: Traffic, id: str) -> None:
        self._traffic = traffic
        self._wire = traffic.cluster.connect(id, REQUEST_TIMEOUT_S + BUSY_MARGIN_S)
        self._reader = hiredis.Reader()
        self._tickets: list[int] = []
        self._wire.send(b"CLIENT REPLYSEQ ON\r\n")
        self._process = traffic.new_process()
        self.is_ready = isinstance(self._next(), list)

    def send(self, kind: str, key: Any, argument: Any = None) -> None:
        self._tickets.append(self._traffic.recorder.invoke(self._process, kind, key, argument))
        self._wire.send(hiredis.pack_command(tuple(words(kind, key, argument))))

    def receive(self) -> Any:
        """Record and return the next reply, which may be a hiredis.ReplyError. Return None after a disconnect."""
        ticket = self._tickets.pop(0)
        reply = self._next()
        if isinstance(reply, hiredis.ReplyError):
            self._traffic.recorder.error(ticket, str(reply))
            self._process = self._traffic.new_process()
            return reply
        if not isinstance(reply, list):
            return None  # The outcome remains unknown.
        seq, result = reply
        if isinstance(result, hiredis.ReplyError):
            self._traffic.recorder.error(ticket, str(result), seq)
        else:
            self._traffic.recorder.answer(ticket, result, seq)
        return result

    def ask(self, kind: str, key: Any, argument: Any = None) -> Any:
        self.send(kind, key, argument)
        return self.receive()

    def _next(self) -> Any:
        try:
            self._reader.feed(self._wire.reply())
        except EOFError:
            return None
        return self._reader.gets()

    def close(self) -> None:
        self._wire.close()


@dataclass
class Traffic:
    """The background clients of a row. Most are pinned to one node. `outages` excuse their overdue replies."""

    cluster: Cluster
    row: str
    fleet: Fleet
    outages: list[Outage] = field(default_factory=list)
    _processes: int = 0

    @property
    def recorder(self) -> Recorder:
        return self.fleet.shared.recorder

    @property
    def answered(self) -> int:
        return self.fleet.shared.counts["answered"]

    def new_process(self) -> str:
        self._processes += 1
        return f"{self.row}.{self._processes}"

    def wait_for(self, more: int, timeout_s: float = CONVERGE_S) -> None:
        """Wait for `more` additional replies. Their rate depends on the machine, but they must not stop coming."""
        until = self.answered + more
        try:
            for goal in reversed(range(until, until - more, -REPLIES_PER_TIMEOUT)):
                eventually(lambda goal=goal: self.answered >= goal, f"{more} more calls are answered", timeout_s)
        except AssertionError as error:
            error.add_note(f"{self.fleet!r}; running: {self.cluster.running}")
            raise

    @contextmanager
    def probe(self, id: str) -> Iterator[Probe]:
        probe = Probe(self, id)
        try:
            yield probe
        finally:
            probe.close()

    def latencies_ms(self, ids: Collection[str], began_s: float, ended_s: float) -> list[float]:
        """Return the sorted latencies of the calls that pinned clients sent to these nodes in the given period."""
        specs = enumerate(self.fleet.specs)
        names = {f"client{number}" for number, spec in specs if len(spec.nodes) == 1 and spec.nodes[0] in ids}
        return sorted(
            (operation.returned - operation.invoked) * 1000
            for operation in self.fleet.history
            if operation.status is OK
            and str(operation.process).partition(".")[0] in names
            and began_s <= operation.invoked < ended_s
        )


def p99(latencies_ms: list[float]) -> float:
    return latencies_ms[len(latencies_ms) * 99 // 100]


@contextmanager
def under_traffic(
    cluster: Cluster, row: str, *, pause_ms: float = 20.0, has_injected_bugs: bool = False
) -> Iterator[Traffic]:
    """Run clients during the block, then check the invariants. The cluster must already have a leader.

    `has_injected_bugs` skips the checks of processes, which would reject the expected tracebacks.
    """
    descriptors = max(map(cluster.descriptors, cluster.running))
    addresses = {id: cluster.address(id) for id in cluster.ids}
    workloads = all_workloads(row)
    options: dict[str, Any] = {"seed": Random(row).randrange(1 << 30), "pause_ms": pause_ms, "has_libraries": False}
    with Fleet(addresses, workloads, answer_s_max=REQUEST_TIMEOUT_S + BUSY_MARGIN_S, **options) as fleet:
        traffic = Traffic(cluster, row, fleet)
        yield traffic
        assert cluster.running == list(cluster.ids), "a node has ended, or was not started again"
        for id in cluster.ids:
            _wait_until_writable(traffic, id)
        fleet.pause()
        checks.converge(cluster, CONVERGE_S)
        entries = checks.read_logs(cluster, timeout_s=CONVERGE_S)
    history = fleet.history
    try:
        assert not fleet.shared.faults, fleet.shared.faults
        checks.check_overdue(fleet.shared.overdue, traffic.outages)
        checks.check_history(history, 0, entries, workloads, has_fuzzers=False)
        checks.check_values(cluster, entries, has_fuzzers=False)
        check_terms(cluster)
        if not has_injected_bugs:
            checks.check_processes(cluster)
        for id in cluster.ids:
            eventually(
                lambda id=id: cluster.descriptors(id) <= descriptors + EXTRA_DESCRIPTORS_MAX,  # type: ignore[misc]
                f"{id} has closed what it had opened: {descriptors} descriptors before",
            )
    except AssertionError as error:
        error.add_note(f"row {row}, {len(history)} operations: {_save_history(history, cluster.directory / row)}")
        raise


def _wait_until_writable(traffic: Traffic, id: str) -> None:
    """Check I7 on one node."""
    attempts = 0

    def is_written() -> bool:
        nonlocal attempts
        attempts += 1
        try:
            with traffic.probe(id) as probe:
                key = f"{traffic.row}.healed.{id}.{attempts}".encode()
                return probe.is_ready and probe.ask("SET", key, b"healed") == b"OK"
        except OSError:
            return False

    eventually(is_written, f"{id} accepts a write", CONVERGE_S)


@contextmanager
def stopped(traffic: Traffic, id: str) -> Iterator[None]:
    """Pause a node with SIGSTOP for the duration of the block."""
    began_s = time.monotonic()
    traffic.cluster.send_signal(id, signal.SIGSTOP)
    try:
        yield
    finally:
        traffic.cluster.send_signal(id, signal.SIGCONT)
        traffic.outages.append(Outage(id, began_s, time.monotonic()))


def check_terms(cluster: Cluster) -> None:
    """Check in the server logs that no term had two leaders."""
    led: dict[str, str] = {}
    for id in cluster.ids:
        for line in cluster.log_text(id).splitlines():
            if 'event="leadership won"' in line:
                term = next(word for word in line.split() if word.startswith("term="))
                assert led.setdefault(term, id) == id, f"{led[term]} and {id} have both led {term}"


def _save_history(history: History, path: Path) -> Path:
    """Save the history for inspection or rechecking, and return its path."""
    with path.with_suffix(".jsonl").open("w") as file:
        write(history, file)
    return path.with_suffix(".jsonl")


# Finding the leader


def nodes_except(cluster: Cluster, *ids: str) -> list[str]:
    return [id for id in cluster.ids if id not in ids]


def leader_among(cluster: Cluster, ids: Collection[str]) -> str | None:
    """Return the leader with the highest term among `ids`, if any. Other nodes are not queried, as they may hang."""
    infos = [info for id in ids if (info := cluster.maybe_info(id)) and info["role"] == "leader"]
    return str(max(infos, key=lambda info: info["term"])["node"]) if infos else None


def wait_for_leader_among(cluster: Cluster, ids: Collection[str], timeout_s: float = CONVERGE_S) -> str:
    return eventually(lambda: leader_among(cluster, ids), f"one of {', '.join(ids)} leads", timeout_s)
