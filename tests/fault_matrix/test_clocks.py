"""Clock faults: wall clocks that jump or drift, and monotonic clocks with different origins.

Keys expire by cluster time, which never decreases and follows the median of the members' clocks. One wrong clock must
therefore neither expire a key early nor keep it alive.
"""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random

import pytest

from kvnode.node.cluster.cluster_time import ROUND_INTERVAL_MS
from tests.fault_matrix.traffic import (
    DEFAULT_TIMEOUTS,
    LONG_TIMEOUTS,
    Traffic,
    hold_for,
    nodes_except,
    stopped,
    under_traffic,
    wait_for_leader_among,
)
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, eventually, node_environment, program
from tests.support.faults import corruption
from tests.support.faults.cluster import FaultyCluster
from tests.support.faults.fixtures import MakeFaulty
from tests.support.forms import size
from tests.support.releases import release_environment

HOUR_MS = 3_600_000
YEAR_MS = 365 * 24 * HOUR_MS
JUMPS_MS = (-10 * YEAR_MS, -HOUR_MS, 0, HOUR_MS, 10 * YEAR_MS)
BUSY_MS = 1_200
"""The maximum error of cluster time on a busy machine, which delays the members' clock readings."""


def set_clock(cluster: FaultyCluster, id: str, setting: str) -> None:
    """Change a node's wall clock. `setting` is offset_ms=N or rate=R (see tests/support/faults/shim.c)."""
    cluster.inject_faults(id, f"clock wall {setting}")


class TimedWrites:
    """Records when writes were made, to compare that with their cluster time in the log."""

    def __init__(self, traffic: Traffic) -> None:
        self._traffic = traffic
        self._made: dict[bytes, tuple[float, float]] = {}

    def write(self, name: str, id: str) -> None:
        key = f"{self._traffic.row}.time.{name}".encode()

        def is_written() -> bool:
            with self._traffic.probe(id) as probe:
                sent_ms = time.monotonic() * 1000
                is_accepted = probe.is_ready and probe.ask("SET", key, b"x") == b"OK"
                self._made[key] = (sent_ms, time.monotonic() * 1000)
                return is_accepted

        eventually(is_written, "a write is accepted")

    def read(self, *, may_decrease: bool = False) -> dict[str, tuple[float, float, int]]:
        """Return the monotonic times of each write's request and reply, and its cluster time, by name."""
        cluster = self._traffic.cluster
        records = [location.record for location in corruption.record_locations(cluster.data(cluster.ids[0]))]
        times = [record.time_ms for record in records]
        assert may_decrease or times == sorted(times), "cluster time decreases"
        log_ms = {entry[1]: record.time_ms for record in records for entry in record.entries if entry[0] == "SET"}
        prefix = f"{self._traffic.row}.time."
        return {key.decode().removeprefix(prefix): (*made, log_ms[key]) for key, made in self._made.items()}


def check_elapsed(times: dict[str, tuple[float, float, int]], first: str, second: str, rate: float = 1.0) -> None:
    """Check that cluster time advanced between two writes at `rate` times the monotonic clock."""
    least_ms, most_ms = times[second][0] - times[first][1], times[second][1] - times[first][0]
    log_ms = times[second][2] - times[first][2]
    assert rate * least_ms - BUSY_MS < log_ms < rate * most_ms + BUSY_MS, f"{first} to {second}"


TOLERANCE_S = 0.1
"""The error with which members know each other's clocks on an idle machine."""


def test_c01_keys_expire_on_time_while_a_clock_jumps(make_cluster: MakeFaulty, is_timed: bool) -> None:
    """First a follower's clock jumps, then the leader's."""
    cluster, rng = make_cluster("c01-keys", **LONG_TIMEOUTS), Random("c01-keys")
    expiries_s: dict[str, tuple[float, float]] = {}  # each key's earliest and latest expiry time, by the test's clock
    ttl_ms, tolerance_s = (700, TOLERANCE_S) if is_timed else (2 * BUSY_MS, BUSY_MS / 1000)
    number = 0
    for id in (cluster.followers()[0], cluster.wait_for_leader()):
        until_s = time.monotonic() + size(3, 3, long=10 if is_timed else 60)
        while expiries_s or time.monotonic() < until_s:
            set_clock(cluster, id, f"offset_ms={rng.choice(JUMPS_MS)}")
            if time.monotonic() < until_s:
                number += 1
                key = f"key{number}"
                sent_s = time.monotonic()
                assert cluster.ask(rng.choice(cluster.ids), "SET", key, "x", "PX", str(ttl_ms)) is True
                expiries_s[key] = (sent_s + ttl_ms / 1000, time.monotonic() + ttl_ms / 1000)
            for key, (due_s, latest_s) in list(expiries_s.items()):
                before_s = time.monotonic()
                value = cluster.ask(rng.choice(cluster.ids), "GET", key)
                if value is None:
                    assert time.monotonic() > due_s - tolerance_s, f"{key} expired {due_s - before_s} s early"
                    del expiries_s[key]
                else:
                    assert before_s < latest_s + BUSY_MS / 1000, f"{key} is there {before_s - due_s} s too long"
            hold_for(0.1)
        set_clock(cluster, id, "offset_ms=0")
        hold_for(4 * ROUND_INTERVAL_MS / 1000)  # Two clocks must never be wrong at once.


def test_c01_wall_clock_jumps(make_cluster: MakeFaulty) -> None:
    """A follower's clock, then the leader's, jumps by an hour or ten years every 100 ms.

    There must be no election, and cluster time must never decrease.
    """
    cluster, rng = make_cluster("c01", **LONG_TIMEOUTS), Random("c01")
    with under_traffic(cluster, "c01") as traffic:
        for id in (cluster.followers()[0], cluster.wait_for_leader()):
            until_s = time.monotonic() + size(2, 5, long=60)
            while time.monotonic() < until_s:
                set_clock(cluster, id, f"offset_ms={rng.choice(JUMPS_MS)}")
                hold_for(0.1)
            set_clock(cluster, id, "offset_ms=0")
            hold_for(4 * ROUND_INTERVAL_MS / 1000)  # Two clocks must never be wrong at once.
            traffic.wait_for(50)
        assert all(cluster.info(each)["term"] == 1 for each in cluster.ids)
    times = TimedWrites(traffic)
    assert times.read() == {}


@pytest.mark.root
def test_c02_monotonic_clocks_have_different_origins(make_cluster: MakeFaulty) -> None:
    """Each node's monotonic clock has its own origin, which changes at a restart as it does after a reboot."""
    cluster = make_cluster("c02", is_started=False, **DEFAULT_TIMEOUTS)
    with time_namespaces({"A": 0, "B": 86_400, "C": 1_000 * 86_400, "again": 3}) as enter:
        cluster.prefixes = {id: enter[id] for id in cluster.ids}
        for id in cluster.ids:
            del cluster.environments[id]["LD_PRELOAD"]  # The shim's thread would make nsenter fail.
        started(cluster)
        namespaces = {Path(f"/proc/{cluster.pid(id)}/ns/time").readlink() for id in cluster.ids}
        assert len(namespaces) == 3
        with under_traffic(cluster, "c02") as traffic:
            times = TimedWrites(traffic)
            times.write("before", "A")
            for _ in range(size(2, 5, long=20)):
                traffic.wait_for(50)
                leader = wait_for_leader_among(cluster, cluster.ids)
                cluster.kill(leader)
                traffic.wait_for(50)
                cluster.prefixes[leader] = enter["again"]
                cluster.start(leader)
            times.write("after", "A")
        check_elapsed(times.read(), "before", "after")


@contextmanager
def time_namespaces(offsets_s: dict[str, int]) -> Iterator[dict[str, list[str]]]:
    """Yield, for each offset, a command prefix that runs a program with its monotonic clock shifted by it."""
    missing = [tool for tool in ("unshare", "nsenter") if shutil.which(tool) is None]
    if missing:
        pytest.skip(f"time namespaces need {', '.join(missing)}")
    holders: list[subprocess.Popen[bytes]] = []
    enter: dict[str, list[str]] = {}
    try:
        for name, offset_s in offsets_s.items():
            command = ["unshare", "--time", "--monotonic", str(offset_s), "--fork", "cat"]
            holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
            holders.append(holder)
            assert holder.stdin is not None
            assert holder.stdout is not None
            with suppress(BrokenPipeError):  # unshare may already have failed and exited.
                holder.stdin.write(b"ready\n")
                holder.stdin.flush()
            if holder.stdout.readline() != b"ready\n":
                assert holder.stderr is not None
                pytest.skip(f"no time namespaces here: {holder.stderr.read().decode().strip()}")
            enter[name] = ["nsenter", f"--time=/proc/{holder.pid}/ns/time_for_children"]
        yield enter
    finally:
        for holder in holders:
            holder.communicate(timeout=HANG_S)  # It exits when its input closes.


def test_c03_leaders_wall_clock_is_set_back(make_cluster: MakeFaulty) -> None:
    """The clock moves an hour back or forward. Cluster time must advance normally, also under the next leader."""
    cluster = make_cluster("c03", **LONG_TIMEOUTS)
    with under_traffic(cluster, "c03") as traffic:
        times = TimedWrites(traffic)
        leader = cluster.wait_for_leader()
        other = nodes_except(cluster, leader)[0]
        for name, offset_ms in (("right", 0), ("back", -HOUR_MS), ("fast", HOUR_MS), ("back again", -HOUR_MS)):
            set_clock(cluster, leader, f"offset_ms={offset_ms}")
            times.write(f"{name}, first", other)
            hold_for(0.5)
            times.write(f"{name}, last", other)
        traffic.wait_for(20)
        assert cluster.wait_for_leader() == leader
        assert cluster.stop(leader) == 0
        times.write("another leader", other)
        cluster.start(leader)
    found = times.read()
    for name in ("right", "back", "fast", "back again"):
        check_elapsed(found, f"{name}, first", f"{name}, last")
    check_elapsed(found, "right, last", "back, first")
    check_elapsed(found, "back, last", "fast, first")
    check_elapsed(found, "fast, last", "back again, first")
    check_elapsed(found, "back again, last", "another leader")


def test_c04_wall_clocks_run_slow_or_fast(make_cluster: MakeFaulty) -> None:
    """Two of three clocks run slow or fast. There must be no election, and cluster time must follow the quorum."""
    cluster = make_cluster("c04", **LONG_TIMEOUTS)
    with under_traffic(cluster, "c04") as traffic:
        times = TimedWrites(traffic)
        leader, other, right = cluster.wait_for_leader(), *cluster.followers()
        for name, rate in (("slow", 0.5), ("fast", 2.0)):
            for id in (leader, other):
                set_clock(cluster, id, f"rate={rate}")
            hold_for(4 * ROUND_INTERVAL_MS / 1000)  # A new rate starts from the true time, so the clocks have jumped.
            times.write(f"{name}, first", right)
            hold_for(size(3, 5, long=30))
            times.write(f"{name}, last", right)
        assert all(cluster.info(id)["term"] == 1 for id in cluster.ids)
    found = times.read(may_decrease=True)
    check_elapsed(found, "slow, first", "slow, last", 0.5)
    check_elapsed(found, "fast, first", "fast, last", 2.0)


def test_c05_stopped_leader(make_cluster: MakeFaulty) -> None:
    """Cluster time must advance while the leader is paused and replaced, and must not jump if it is reelected."""
    cluster = make_cluster("c05", **DEFAULT_TIMEOUTS)
    with under_traffic(cluster, "c05") as traffic:
        times = TimedWrites(traffic)
        leader = cluster.wait_for_leader()
        others = nodes_except(cluster, leader)
        times.write("before", others[0])
        with stopped(traffic, leader):
            wait_for_leader_among(cluster, others)
            hold_for(size(1, 3, long=10))
            times.write("meanwhile", others[0])
        times.write("after", leader)
        for _ in range(3):  # Try to make it the leader again.
            now = cluster.wait_for_leader()
            if now == leader:
                break
            cluster.stop(now)
            cluster.start(now)
        times.write("at last", leader)
    found = times.read()
    for first, second in (("before", "meanwhile"), ("meanwhile", "after"), ("after", "at last")):
        check_elapsed(found, first, second)


def keeps_a_key_for_an_hour(cluster: FaultyCluster) -> bool:
    cluster.ask("A", "SET", "k", "v", "EXAT", str(int(time.time()) + 3600))
    return all(cluster.ask(id, "GET", "k") == b"v" for id in cluster.ids)


def move_all_clocks_ahead_for_a_moment(cluster: FaultyCluster) -> None:
    assert keeps_a_key_for_an_hour(cluster)
    for id in cluster.ids:
        set_clock(cluster, id, f"offset_ms={2 * HOUR_MS}")
    eventually(lambda: cluster.ask("A", "GET", "k") is None, "the key expires early")
    for id in cluster.ids:
        set_clock(cluster, id, "offset_ms=0")


def run_kvnode(*arguments: str | Path) -> None:
    subprocess.run([*program("kvnode"), *arguments], env=node_environment(), check=True)


def test_c06_all_clocks_ahead_for_a_moment(make_cluster: MakeFaulty, tmp_path: Path) -> None:
    cluster, backup = make_cluster("c06", **LONG_TIMEOUTS), tmp_path / "ahead.backup"
    move_all_clocks_ahead_for_a_moment(cluster)
    run_kvnode("backup", f"{cluster.host}:{cluster.client_ports['A']}", backup)  # Its last record is still ahead.
    eventually(lambda: keeps_a_key_for_an_hour(cluster), "cluster time returns")

    cluster.kill(*cluster.ids)
    started(cluster)
    assert cluster.ask("A", "GET", "k") == b"v"

    cluster.kill(*cluster.ids)
    cluster.options["cluster_name"] = "restored"
    for id in cluster.ids:
        cluster.wipe(id)
        member = "--id", id, "--data", cluster.data(id), "--cluster", cluster.spec
        run_kvnode("restore", backup, "--cluster-name", "restored", *member)
    started(cluster)
    assert keeps_a_key_for_an_hour(cluster)


def test_c06_time_left_ahead_by_release_0_2_0_recovers_after_the_upgrade(make_cluster: MakeFaulty) -> None:
    cluster = make_cluster("c06-upgrade", is_started=False, **LONG_TIMEOUTS)
    current = dict(cluster.environments)
    for id in cluster.ids:
        cluster.environments[id] = current[id] | release_environment("0.2.0")
    started(cluster)
    move_all_clocks_ahead_for_a_moment(cluster)
    for id in cluster.ids:
        assert not keeps_a_key_for_an_hour(cluster)
        cluster.stop(id)
        cluster.environments[id] = current[id]
        cluster.start(id)
        cluster.wait_for_leader()
    eventually(lambda: keeps_a_key_for_an_hour(cluster), "the version rises and time returns", 120, 1)
    assert any("cluster time corrected" in text for text in cluster.logs().values())
