"""Runs the job queues with the output of `kvnode client-config` while a node is killed, or frozen for good.

With `-rP`, pytest shows how long each library took. test_sentinel_clients.py covers redis-py and Django.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import time
from contextlib import ExitStack, closing
from itertools import product
from pathlib import Path
from textwrap import dedent

import pytest

from tests.programs.generated import fail_node, generate, lead_with
from tests.programs.job_application import PROGRAMS, RECOVERY_S, Application, Counts
from tests.programs.launching import ENVIRONMENT, SERVER, interpreter
from tests.programs.secured import SecuredCluster
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, PRODUCT_TIMEOUTS, Cluster, eventually

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")]

JOBS = 40
GOAL_S = 20
IDLE_S = 20
LIBRARIES = ["celery", "celery56", "rq", "bullmq", "sidekiq"]
AWKWARD = "a\"'\\#{b}$c%41@:/;+?é😀"
CHECKS = {
    "redis-py": (
        "redis_lock.py",
        "from redis_config import *; assert not blocking_client.blpop('none', TIMEOUT_S + 1)",
    ),
    "django": (
        "django_cache.py",
        "import caches, django.conf; django.conf.settings.configure(CACHES=caches.CACHES);"
        "from django.core.cache import cache; cache.set('key', 1); assert cache.get('key') == 1",
    ),
}
"""For each library, a program whose interpreter has it, and the code to run."""


def new_cluster(directory: Path, uses_tls: bool) -> Cluster:
    if uses_tls:
        return SecuredCluster(directory / "cluster", "localhost", "required")
    return Cluster(directory / "cluster", options=PRODUCT_TIMEOUTS)


def deploy(library: str, cluster: Cluster, directory: Path, user: str = "app") -> Application:
    """A second worker would hide one that is stuck."""
    name, libraries = ("celery", library) if library == "celery56" else (library, "")
    variables = generate(name, cluster, directory, user) | {"VISIBILITY_TIMEOUT": "30"}
    return Application(PROGRAMS[name], [], directory, variables, 1, libraries)


def fail(cluster: Cluster, id: str, fault: str, application: Application, library: str, is_busy: bool) -> float:
    """Return the seconds until a job that is submitted after the fault has run, and Celery has delivered its result."""
    steps = [("produce", "sent"), ("work", "ran")]
    application.run_some(1)
    if library.startswith("celery"):
        application.await_result(1 + JOBS * is_busy)
        steps.append(("wait", "result"))
    if is_busy:
        application.run_some(JOBS)
    else:
        time.sleep(2)
    fail_node(cluster, id, fault)
    began_s, (number,) = time.monotonic(), application.submit(1)
    for step in steps:

        def is_done(step: tuple[str, str] = step) -> bool:
            application.jobs_run()  # This restarts a worker that has exited.
            return str(number) in application.lines(*step)

        eventually(is_done, f"job {number}: {step}", RECOVERY_S, poll_s=0.1)
        print(f"{library}: {step[1]} after {time.monotonic() - began_s:.1f} s")
    return time.monotonic() - began_s


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize(("fault", "uses_tls"), [("killed", False), ("frozen", True)])
def test_no_job_is_lost(library: str, fault: str, uses_tls: bool, tmp_path: Path) -> None:
    with closing(new_cluster(tmp_path, uses_tls)) as cluster:
        lead_with(started(cluster), "A")
        with closing(deploy(library, cluster, tmp_path)) as application:
            fail(cluster, "A", fault, application, library, is_busy=True)
            application.wait_for_all_jobs(settle_s=2)
            counts = application.finish()
    print(f"{library}: {counts}")
    assert (counts.lost_jobs, counts.missing_results) == (0, 0)


@pytest.mark.timing
@pytest.mark.parametrize(
    ("library", "fault", "leader", "state"),
    [
        *product(LIBRARIES, ["killed", "frozen"], "A", ["idle"]),
        *product(LIBRARIES[:2], ["frozen"], "A", ["busy"]),
        *product(LIBRARIES[:2], ["frozen"], "B", ["idle"]),
    ],
)
def test_jobs_run_again_in_time(library: str, fault: str, leader: str, state: str, tmp_path: Path) -> None:
    with closing(new_cluster(tmp_path, uses_tls=True)) as cluster:
        lead_with(started(cluster), leader)
        with closing(deploy(library, cluster, tmp_path)) as application:
            assert fail(cluster, "A", fault, application, library, state == "busy") < GOAL_S


def test_the_watchdog_spares_a_connection_that_has_left_the_frozen_leader(tmp_path: Path) -> None:
    with closing(new_cluster(tmp_path, uses_tls=False)) as cluster:
        lead_with(started(cluster), "A")
        code = f"""
            import signal
            from rq_config import *
            connection.ping()
            os.kill({cluster.pid("A")}, signal.SIGSTOP)
            with contextlib.suppress(*ERRORS):
                connection.ping()
            first = connection.client_id()
            time.sleep(2 * (TIMEOUT_S + 2))
            assert connection.client_id() == first
        """
        command = [interpreter(PROGRAMS["rq"]), "-c", dedent(code)]
        subprocess.run(command, env=ENVIRONMENT | generate("rq", cluster, tmp_path), check=True, timeout=RECOVERY_S)


@pytest.mark.parametrize("uses_tls", [False, True])
@pytest.mark.parametrize("pool", ["threads", "eventlet", "gevent"])
def test_the_watchdog_ends_a_wait_at_a_frozen_node_in_each_pool(pool: str, uses_tls: bool, tmp_path: Path) -> None:
    with closing(new_cluster(tmp_path, uses_tls)) as cluster:
        variables = generate("celery", started(cluster), tmp_path)
        code = f"""
            import celery
            celery.maybe_patch_concurrency(["worker", "--pool={pool}"])
            import signal
            from celeryconfig import *
            client = redis.Redis(*NODES[0], socket_timeout=None, retry=Retry(NoBackoff(), 0), **LOGIN)
            client.ping()
            os.kill({cluster.pid("A")}, signal.SIGSTOP)
            client.blpop("none")
        """
        command = [interpreter(PROGRAMS["celery"]), "-c", dedent(code)]
        done = subprocess.run(command, env=ENVIRONMENT | variables, capture_output=True, text=True, timeout=HANG_S)
    assert re.search(r"(?s)in blpop.*\nredis.exceptions.ConnectionError", done.stderr), done.stderr


@pytest.mark.parametrize("uses_tls", [False, True])
def test_a_spawn_worker_runs_jobs_without_the_password_in_their_command_line(uses_tls: bool, tmp_path: Path) -> None:
    code = """
        import os, rq, rq.cli
        from rq_config import connection
        job = rq.Queue(connection=connection).enqueue("builtins.eval", "__import__('sys').orig_argv")
        options = "--config=rq_config --worker-class=rq.SpawnWorker --with-scheduler --burst"
        rq.cli.main(["worker", *options.split()], standalone_mode=False)
        assert os.environ.get("REDIS_PASSWORD", "no password") not in " ".join(job.return_value())
    """
    with closing(new_cluster(tmp_path, uses_tls)) as cluster:
        environment = ENVIRONMENT | generate("rq", started(cluster), tmp_path)
        subprocess.run([interpreter(PROGRAMS["rq"]), "-c", dedent(code)], env=environment, check=True, timeout=HANG_S)


def test_idle_workers_block_for_longer_than_the_timeouts(tmp_path: Path) -> None:
    """The cluster is also as unusual as possible: one node, IPv6, another name, and awkward credentials and paths."""
    with closing(SecuredCluster(tmp_path / "cluster", "::1", "optional", "A")) as cluster, ExitStack() as stack:
        cluster.options["sentinel_service_name"] = "My_Shop.1"
        started(cluster).let_grow()
        user, cluster.passwords[user] = AWKWARD, f" {AWKWARD}\n"
        cluster.client("A").execute_command(
            "ACL SETUSER", user, "on", f">{cluster.passwords[user]}", "~*", "&*", "+@all"
        )
        cluster.ca_file = shutil.copy(cluster.ca_file, tmp_path / AWKWARD.replace("/", " "))
        applications = {}
        for library in PROGRAMS.keys() & LIBRARIES:
            (directory := tmp_path / library).mkdir()
            applications[directory] = stack.enter_context(closing(deploy(library, cluster, directory, user)))
            applications[directory].run_some(1)
        time.sleep(IDLE_S)
        for directory, application in applications.items():
            application.run_some(1)
            application.wait_for_all_jobs(settle_s=1)
            assert application.finish() == Counts()
            output = (directory / "work.log").read_text() + (directory / "work.out").read_text()
            assert not re.search("(?i)(?<!_)error|timed out|could not connect", output), output
        assert cluster.info("A", "all")["tls_handshakes_failed"] == 0

        for library, (program, code) in CHECKS.items():
            environment = ENVIRONMENT | generate(library, cluster, tmp_path, user)
            subprocess.run([interpreter(program), "-c", code], env=environment, check=True, timeout=RECOVERY_S)


def test_celery_does_not_log_the_password_when_no_node_answers(tmp_path: Path) -> None:
    with closing(SecuredCluster(tmp_path / "cluster", "127.0.0.1", "optional", "A")) as cluster:
        with closing(deploy("celery56", started(cluster), tmp_path)):
            cluster.kill("A")
            eventually(lambda: "No master found" in (tmp_path / "work.log").read_text(), "the worker fails", poll_s=0.1)
        assert cluster.passwords["app"] not in (tmp_path / "work.log").read_text()
