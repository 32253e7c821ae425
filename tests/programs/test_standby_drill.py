"""Follows the guide: a job queue moves in from Redis, loses all three nodes, and continues on the standby.

The programs record each job's times in files. The *cutoff* is the `current_ms` that `--finish` reports, so the lag is
the time from the cutoff to the kill. Every job that was queued before the cutoff must run. A job may run twice only if
it first started after the cutoff, or if it was in flight at the cutoff. An interrupted run counts as a run.

A worker acknowledges a job some time after its end, and can hold only `held` jobs at once. A job is therefore *in
flight* if it started before the cutoff, and either had not ended then or was one of the last `held` that its worker
had ended. At most `held` of these may run twice for each worker. With `-rP`, pytest shows what was counted.
"""

from __future__ import annotations

import json
import time
from collections import Counter, namedtuple
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from threading import Event

import pytest

from kvclient import Timeouts
from tests.programs.job_application import PROGRAMS, RECOVERY_S, WORKERS, Application
from tests.programs.launching import SERVER
from tests.support.cluster import migration
from tests.support.cluster.harness import HOST, eventually

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")]

Library = namedtuple("Library", "held jobs_per_s db keys survives_crash", defaults=[True])
"""The producer's rate is about twice that of the slowed workers. `keys` hold the queue and the jobs taken from it.

Sidekiq loses the jobs of a killed worker, with Redis too, so its workers first end them. Others die with the nodes."""
Record = namedtuple("Record", "job process time")

LIBRARIES = {
    "celery": Library(8, 20, 1, ["celery", "unacked"]),
    "bullmq": Library(10, 80, 0, ["bull:jobs:wait", "bull:jobs:active"]),
    "sidekiq": Library(5, 40, 0, ["queue:default"], survives_crash=False),
}
CELERY_OPTIONS = {"unacked_restore_interval": 1, "unacked_restore_throttle": 1, "unacked_mutex_expire": 10}
"""Celery looks for abandoned jobs every second instead of every 100 s, and its lock for that expires sooner."""
VARIABLES = {"RECORD_TIMES": "1", "VISIBILITY_TIMEOUT": "30", "TRANSPORT_OPTIONS": json.dumps(CELERY_OPTIONS)}
IMPORTED, BACKLOG = 40, 100
RECEIPTS = "kvnode:receipts"


def records(application, event):
    lines = map(str.split, application.lines("produce" if event == "queued" else "work", event))
    return sorted((Record(int(job), process, float(at)) for job, process, at in lines), key=lambda each: each.time)


def jobs(application, event, before=float("inf")):
    return {each.job for each in records(application, event) if each.time < before}


def wait(condition, what):
    return eventually(condition, what, RECOVERY_S, poll_s=0.2)


def kvclient(*arguments):
    code, summary, errors = migration.kvclient(*arguments, "--json")
    assert code == 0, errors
    return summary


def follow_until_killed(application, library, cluster, standby, stack):
    """Kill the cluster under load. Return the export, the time of the kill, and the events with their arrival times."""
    events, is_over = [], Event()

    def read_events():
        for line in export.stdout:
            events.append(json.loads(line) | {"time": time.time()})

    def produce():
        while not is_over.wait(1 / library.jobs_per_s):
            application.submit(1)

    def is_busy():
        started = records(application, "started")
        backlog = len(jobs(application, "queued")) - len(started)
        return len({each.process for each in started}) == WORKERS and len(started) > 3 * IMPORTED and backlog > BACKLOG

    export = migration.start("export", standby.url, "--follow", "--json", *migration.nodes(cluster))
    stack.enter_context(export)
    threads = stack.enter_context(ThreadPoolExecutor(2))
    stack.callback(export.kill)
    stack.callback(is_over.set)
    threads.submit(read_events)
    producing = threads.submit(produce)
    wait(is_busy, "all workers are busy, and a backlog has grown")
    seq = cluster.info(cluster.wait_for_leader())["commit_seq"]
    wait(lambda: any(each.get("seq", 0) >= seq for each in events), "the standby has that backlog")
    killed = time.time()
    cluster.kill(*cluster.ids)
    is_over.set()
    producing.result()
    if not library.survives_crash:
        wait(lambda: jobs(application, "started") == jobs(application, "ended"), "the workers end their jobs")
    application.kill_workers()
    wait(lambda: [each.get("phase") for each in events[-2:]] == ["waiting"] * 2, "the export waits for the cluster")
    return export, killed, list(events)


@pytest.mark.parametrize("name", LIBRARIES)
def test_jobs_continue_on_the_standby_after_all_nodes_are_killed(name, cluster, tmp_path):
    library, slow_file = LIBRARIES[name], tmp_path / "slow"
    variables = VARIABLES | {"SLOW_WHILE_EXISTS": str(slow_file)}
    slow_file.touch()
    with ExitStack() as stack:
        old, standby = (stack.enter_context(migration.redis_server(tmp_path)) for _ in range(2))
        application = Application(PROGRAMS[name], [(HOST, old.port)], tmp_path, variables, workers=0)
        stack.enter_context(closing(application))
        imported = set(application.submit(IMPORTED))
        wait(lambda: jobs(application, "queued") == imported, "the old Redis has jobs")
        kvclient("import", old.url, "--verify", *migration.nodes(cluster))

        application.move_to([cluster.address(id) for id in cluster.ids])
        export, killed, events = follow_until_killed(application, library, cluster, standby, stack)
        client = stack.enter_context(standby.client(library.db))
        waiting, popped = client.llen(library.keys[0]), client.hlen(RECEIPTS)
        summary = kvclient("export", standby.url, "--finish")["standby"]
        assert client.llen(library.keys[0]) - waiting == summary["returned_jobs"] == popped
        assert export.wait(RECOVERY_S) == 1, "--finish ends the export"
        cutoff, moved = summary["current_ms"] / 1000, time.time()
        due = jobs(application, "queued", cutoff)

        slow_file.unlink()
        application.move_to([(HOST, standby.port)])
        later = set(application.submit(10))
        wait(lambda: later <= jobs(application, "ended"), "new jobs run on the standby")
        wait(lambda: due <= jobs(application, "ended"), "every job that was queued before the cutoff runs")
        wait(lambda: not client.exists(*library.keys, RECEIPTS), "no job is left on the standby")

    queued, ran = jobs(application, "queued", moved), jobs(application, "ended")
    starts, ends = records(application, "started"), records(application, "ended")
    twice = {job for job, count in Counter(each.job for each in starts).items() if count > 1}
    backlog = due - jobs(application, "started", moved)
    lags = [each["lag_seconds"] for each in events if each["phase"] == "following"]
    print(
        f"{name}: {len(queued)} jobs queued, {len(queued & ran)} run, {len(queued - ran)} lost, {len(twice)} run twice "
        f"({len(twice & jobs(application, 'started', cutoff))} in flight), {len(backlog)} in the backlog, "
        f"{summary['returned_jobs']} returned; lag {killed - cutoff:.3f} s, last lag_seconds {lags[-1]}"
    )

    assert imported < jobs(application, "ended", cutoff), "imported and new jobs ran on the cluster"
    assert len(backlog) > WORKERS * library.held, "a backlog was left for the standby"
    # After a slow switch, Celery restores its own copy of a returned job too. No other job runs twice on one side.
    assert len(starts) - len({(each.job, each.time < moved) for each in starts}) <= (popped if name == "celery" else 0)
    for worker in {each.process for each in starts if each.time < cutoff}:
        started = {each.job for each in starts if each.process == worker and each.time < cutoff}
        ended = [each.job for each in ends if each.process == worker and each.time < cutoff]
        assert not twice.intersection(ended[: -library.held]), "only jobs in flight or within the lag run twice"
        assert len(twice & started) <= library.held

    # The last event was made after the kill and before it arrived, and its lag must lead back to the same cutoff.
    # The lag errs on the high side, by the time that the export took to read the node's clock.
    assert events[-1]["seq"] == summary["seq"]
    assert killed <= cutoff + events[-1]["lag_seconds"] <= events[-1]["time"] + Timeouts().call_s
