"""Grows, replaces and shrinks a cluster with TLS under 50 clients and Celery, while leaders are killed.

With `-rP`, pytest shows the steps and what was counted.
"""

from __future__ import annotations

import random
import ssl
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from math import inf
from pathlib import Path
from threading import Event

import pytest

from kvnode.log.viewing.reader import Found
from tests.programs.generated import generate, replace_nodes
from tests.programs.job_application import Application
from tests.programs.launching import SERVER
from tests.programs.secured import SecuredCluster
from tests.support.cluster.checkpoints import make_checkpoint, oldest
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, STABLE_TIMEOUTS, Cluster, eventually
from tests.torture import checks
from tests.torture.clients import BalancedClient, Clients, Shared, Spec, all_workloads

pytestmark = pytest.mark.skipif(bool(SERVER), reason="this test needs a kvnode cluster")

MACHINES = "ABCDEFGHIJ"
CLIENTS = 50
PAUSE_MS = 800
JOB_PAUSE_S = 0.5
"""The pauses let six uncompiled nodes keep up on two busy cores."""
KILL_DELAY_S_MAX = 0.15
"""A kill within this time after a request can come before the change is logged, or before or after it commits."""


class Operator:
    """Changes the members and kills leaders. It records when each node had a reason to fail its clients."""

    def __init__(self, cluster: Cluster, shared: Shared) -> None:
        self.cluster = cluster
        self.balanced = list(cluster.ids)
        """The nodes that have clients. A node keeps them until it has been removed."""
        self.outages: list[checks.Outage] = []
        self.compacted: checks.Entries = []
        self._shared = shared
        self._down_since_s: dict[str, float] = {}
        self._began_s = time.monotonic()

    def _report(self, text: str) -> None:
        print(f"{time.monotonic() - self._began_s:5.1f} s: {text}")

    def leader(self) -> str:
        """Unlike `wait_for_leader`, this needs no moment without writes in flight."""

        def agreed() -> str | None:
            leader, *others = {self.cluster.info(id)["leader"] for id in self.cluster.running}
            return leader if leader in self.cluster.running and not others else None

        return eventually(agreed, "the nodes agree on a leader", poll_s=0.1)

    def add(self, id: str) -> None:
        self.cluster.add_member(id)
        self.wait_until_voter(id)

    def wait_until_voter(self, id: str) -> None:
        self.cluster.wait_for_voters()
        self.balanced.append(id)
        self._wait_for_writes()
        self._report(f"{id} votes")

    def remove(self, id: str) -> None:
        self._down_since_s.setdefault(id, time.monotonic())
        self.cluster.remove_member(id)
        self.balanced.remove(id)
        self._wait_for_writes()
        self.outages.append(checks.Outage(id, self._down_since_s.pop(id), inf))
        self._report(f"{id} is removed")

    def kill(self, id: str) -> str:
        self._down_since_s[id] = time.monotonic()
        self._report(f"killing the {self.cluster.info(id)['role']} {id}")
        self.cluster.kill(id)
        return id

    def revive(self, id: str) -> None:
        self.cluster.start(id)
        self._wait_for_writes(id)
        self.outages.append(checks.Outage(id, self._down_since_s.pop(id), time.monotonic()))

    def interrupt(self, action: str, id: str) -> None:
        """Request a change through a follower, and kill and restart the leader meanwhile."""
        cluster, leader = self.cluster, self.leader()
        at = next(other for other in cluster.ids if other not in (leader, id))
        if action == "REMOVE":
            self._down_since_s[id] = time.monotonic()
        with ThreadPoolExecutor() as thread:
            request = thread.submit(cluster.change_members, action, cluster.reserve(id) if action == "ADD" else id, at)
            time.sleep(random.uniform(0, KILL_DELAY_S_MAX))
            self.revive(self.kill(leader))
            request.result()

    def compact(self) -> None:
        """Make later members join by checkpoint, and keep the entries that they lack for the checks."""
        cluster = self.cluster
        make_checkpoint(cluster)
        before = self._entries()
        for id in cluster.ids:
            cluster.client(id).config_set("retain_bytes", 0)
        self._wait_for_writes()
        make_checkpoint(cluster)  # This deletes the log before the first checkpoint.
        eventually(lambda: oldest(cluster) > 1, "every log is compacted")
        self.compacted = sorted(dict(before + self._entries()).items())

    def _entries(self) -> checks.Entries:
        items = checks.items_of(self.cluster.data(self.leader()))
        records = [item.record for item in items if isinstance(item, Found)]
        return [pair for record in records for pair in enumerate(record.entries, record.first_seq)]

    def _wait_for_writes(self, *ids: str) -> None:
        since_s, written_s = time.monotonic(), self._shared.written_s
        chosen = ids or [id for id in self.balanced if id not in self._down_since_s]

        def have_written() -> bool:
            assert not self._shared.faults
            return all(written_s.get(id, 0) > since_s for id in chosen)

        eventually(have_written, f"{chosen} acknowledge writes")


def grow_to_five(operator: Operator) -> None:
    cluster = operator.cluster
    operator.add("B")
    operator.add("C")

    operator.interrupt("ADD", "D")
    cluster.start_joiner("D")
    operator.wait_until_voter("D")

    leader = operator.leader()
    cluster.start_joiner("E")
    cluster.change_members("ADD", cluster.member_spec("E"))
    operator.revive(operator.kill(leader))  # E is catching up.
    operator.wait_until_voter("E")


def replace_all_five(operator: Operator) -> None:
    cluster = operator.cluster
    originals = cluster.ids

    def next_original() -> str:
        leader = operator.leader()
        return leader if leader in originals else cluster.ids[0]

    # A live leader.
    operator.add("F")
    operator.remove(next_original())

    # A dead machine that is removed first.
    operator.remove(operator.kill(next_original()))
    operator.add("G")

    # A dead machine that is removed while its successor waits, and then returns.
    dead = operator.kill(next_original())
    cluster.change_members("ADD", cluster.member_spec("H"))
    cluster.start_joiner("H")
    operator.remove(dead)
    operator.wait_until_voter("H")
    assert cluster.refused_start(dead)[0] == 6

    operator.add("I")
    remove_follower_during_failover(operator)

    operator.add("J")
    operator.remove(next_original())


def remove_follower_during_failover(operator: Operator) -> None:
    follower = min({*operator.cluster.ids} - {operator.leader()})
    operator.interrupt("REMOVE", follower)
    assert operator.cluster.wait_for_exit(follower) == 6
    operator.remove(follower)


def shrink_to_three(operator: Operator) -> None:
    remove_follower_during_failover(operator)
    operator.remove(operator.leader())
    operator.revive(operator.kill(operator.leader()))


@contextmanager
def steady_jobs(celery: Application) -> Iterator[None]:
    is_over = Event()

    def submit() -> None:
        while not is_over.wait(JOB_PAUSE_S):
            celery.submit(1)
            celery.jobs_run()  # This restarts a worker that has exited.

    celery.run_some(1)
    with ThreadPoolExecutor() as thread:
        submitting = thread.submit(submit)
        try:
            yield
        finally:
            is_over.set()
        submitting.result()


@pytest.fixture
def founded(tmp_path: Path) -> Iterator[SecuredCluster]:
    with closing(SecuredCluster(tmp_path / "cluster", "127.0.0.1", "optional", "A")) as cluster:
        cluster.options |= STABLE_TIMEOUTS | {"close_when_unavailable": 1}
        started(cluster).let_grow()
        for id in MACHINES:
            cluster.reserve(id)
        yield cluster


def test_nothing_is_lost_while_every_machine_is_replaced(founded: SecuredCluster, tmp_path: Path) -> None:
    cluster, shared = founded, Shared(all_workloads("members"))
    operator = Operator(cluster, shared)
    addresses = {id: cluster.address(id) for id in MACHINES}
    tls, password = ssl.create_default_context(cafile=cluster.ca_file), cluster.passwords["app"]
    spec = Spec(operator.balanced, pause_ms=PAUSE_MS, connect_s=HANG_S, tls=tls, login=("app", password))
    clients = [BalancedClient(shared, addresses, spec, number, HANG_S) for number in range(CLIENTS)]

    # Celery never learns of other Sentinels, so its list includes the future machines.
    variables = generate("celery", cluster, tmp_path) | {"VISIBILITY_TIMEOUT": "5"}
    replace_nodes(variables, [*addresses.values()])
    celery = Application("celery_jobs.py", [], tmp_path, variables, workers=1)
    with closing(celery):
        with steady_jobs(celery), Clients(shared, addresses, [], answer_s_max=HANG_S, seed=1, others=clients):
            grow_to_five(operator)
            operator.compact()
            replace_all_five(operator)
            assert cluster.ids == tuple("FGHIJ")
            shrink_to_three(operator)
        celery.wait_for_all_jobs(settle_s=0)
        backend, count = cluster.client(operator.leader(), db=1), len(celery.jobs_run())
        eventually(lambda: len(backend.keys("celery-task-meta-*")) == count, "every result is stored", poll_s=0.2)
        jobs = celery.finish()
    print(f"requests: {dict(shared.counts)}; {len(celery.lines('produce', 'sent'))} jobs: {jobs}")

    assert (jobs.lost_jobs, jobs.missing_results) == (0, 0)
    checks.check_replies(shared, operator.outages)
    checks.check_overdue(shared.refusals, operator.outages)
    cluster.wait_for_voters()
    checks.converge(cluster)
    entries = checks.read_logs(cluster, operator.compacted)
    checks.check_history(shared.recorder.history(), 0, entries, shared.workloads)
    checks.check_values(cluster, entries)
    assert [id for id in MACHINES if "Traceback" in cluster.log_text(id)] == []
