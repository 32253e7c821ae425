"""Runs a job queue library on servers that are short of memory or disk space, and counts the jobs that are lost.

Job N works for JOB_S, writes a key on the application's own connection, and enqueues its child ~N with the same
payload. Every fifth job fails once, and the library retries a failed job after a second. A job is lost if it was
enqueued, but it or its child never prints that it ran. That includes jobs that stay in a queue which no longer moves.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
import redis

from tests.programs.job_application import Application
from tests.programs.launching import SERVER, kill_group
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.faults.cluster import build_shim
from tests.support.faults.small_disks import MountError, SmallDisks
from tests.support.forms import size
from tests.support.redis_server import require_redis

MARKS = [
    pytest.mark.slow,
    pytest.mark.root,
    pytest.mark.skipif(bool(SERVER), reason="these tests start their own servers"),
]

MIB = 1024 * 1024
FAULT_S = size(6, 6, long=30)
"""The programs' commands time out after 2 s, and Sidekiq sends each one twice."""


@dataclass(frozen=True)
class Library:
    name: str
    program: str
    requirements: str = ""
    jobs: int = size(30, 30, long=200)
    recovery_s: int = size(15, 40)
    """How long to wait while no job finishes. A receipt returns its job within 10 s."""
    dropped_at_timeouts: int = 0
    """As with Redis, each thread or process of a worker, and a scheduler, may drop its job if its writes time out."""
    prefix: str = ""
    """The start of its keys, if that is not the default."""


LIBRARIES = [
    # Celery's worker exits, and is slow to start. Only the long pause outlasts its attempts to publish a retry.
    Library("celery", "chained_jobs.py", "queues", recovery_s=40, dropped_at_timeouts=size(0, 0, long=2)),
    Library("rq", "chained_jobs.py", "queues", recovery_s=90),  # RQ leaves an abandoned job alone for over a minute.
    Library("huey", "chained_jobs.py", "queues", dropped_at_timeouts=3),
    Library("bullmq", "chained-bullmq.mjs"),
    Library("sidekiq", "chained_sidekiq.rb", jobs=size(100, 100, long=500), dropped_at_timeouts=6),
]


class Server:
    """The follower, or the Redis server, to which all clients connect."""

    def __init__(self, disks: SmallDisks, id: str, is_redis: bool) -> None:
        self.is_redis = is_redis
        self.disks, self.address, self.client = disks, disks.address(id), disks.client(id)

    def store_other_data(self) -> int:
        """Return the memory that is then in use. One large value would inflate Redis's figure with its buffers."""
        for number in range(32):
            self.client.setrange(f"other:{number}", 120_000, "x")
        return self.client.info("memory")["used_memory" if self.is_redis else "used_memory_dataset"]

    def limit_memory(self, limit_bytes: int) -> None:
        for client in [self.client] if self.is_redis else map(self.disks.client, self.disks.ids):
            client.config_set("maxmemory", limit_bytes)

    def declare_workers(self) -> dict[str, str]:
        """Set `worker_user`, and return the variables with which a program logs in."""
        self.client.execute_command("ACL SETUSER worker on >secret ~* &* +@all -@admin")
        self.client.execute_command("CONFIG CLUSTERSET worker_user worker")
        return {"WORKER_USER": "worker"}

    def count_connections(self) -> int:
        return self.client.info("stats")["total_connections_received"]

    def write_until(self, message: str) -> None:
        def is_refused() -> bool:
            try:
                self.client.rpush("other", bytes(64 * 1024))
            except redis.ResponseError as error:
                return message in str(error)
            return False

        eventually(is_refused, f"a write fails with {message}")


@contextmanager
def started_server(tmp_path: Path, redis_release: str = "") -> Iterator[Server]:
    try:
        disks = SmallDisks(tmp_path / "cluster", "ABC", {"close_when_unavailable": 1}, build_shim(tmp_path), "tmpfs")
    except (FileNotFoundError, MountError) as error:
        pytest.skip(f"small disks are not available here: {error}")
    with ExitStack() as stack:
        stack.callback(disks.unmount)
        stack.callback(disks.close)
        for id in disks.ids:
            disks.resize(id, 128 * MIB)
        if redis_release:
            # With `appendfsync always`, Redis would exit on a full disk.
            command = [require_redis(redis_release), "--appendonly", "yes", "--save", "", "--bind", disks.host]
            command += ["--port", str(disks.client_ports["A"]), "--dir", disks.data("A").parent]
            stack.callback(kill_group, subprocess.Popen(command, stdout=subprocess.DEVNULL, process_group=0))
            eventually(lambda: disks.is_listening("A"), "Redis accepts connections")
        yield Server(disks, "A" if redis_release else started(disks).followers()[0], is_redis=bool(redis_release))


@contextmanager
def full_disk(server: Server) -> Iterator[None]:
    for id in server.disks.ids:
        # Redis refuses writes when no space is left, and kvnode when it reaches its margin.
        server.disks.fill(id, 0 if server.is_redis else MIB)
    server.write_until("MISCONF")
    yield
    for id in server.disks.ids:
        server.disks.free_space(id)


@contextmanager
def maxmemory(server: Server) -> Iterator[None]:
    """The other data alone exceeds the limit, so popping jobs does not help."""
    server.limit_memory(2 * MIB)
    server.write_until("maxmemory")
    yield
    server.limit_memory(1024 * MIB)


@contextmanager
def pause(server: Server) -> Iterator[None]:
    server.client.client_pause(1000 * FAULT_S, all=False)
    yield


def launch(
    library: Library, server: Server, directory: Path, job_s: float = 0, payload_bytes: int = 0, delay_s: int = 0
) -> Application:
    """Start a producer without a worker, and give it all the jobs."""
    (markers := directory / "markers").mkdir()
    variables = {"LIBRARY": library.name, "MARKERS": markers, "JOB_S": job_s, "PAYLOAD_BYTES": payload_bytes}
    environment = {name: str(value) for name, value in variables.items()} | {"PREFIX": library.prefix}
    application = Application(library.program, [server.address], directory, environment, 0, library.requirements)
    application.submit(library.jobs, delay_s)
    return application


def supervise(application: Application, seconds: int) -> None:
    for _ in range(seconds):
        time.sleep(1)
        application.jobs_run()  # This restarts a worker that has exited.


def count_lost_jobs(library: Library, application: Application) -> int:
    """Wait until all jobs have finished, or no further one does."""
    ran, deadline = set(), time.monotonic() + library.recovery_s
    while len(ran) < 2 * library.jobs and time.monotonic() < deadline:
        time.sleep(0.5)
        if (current := application.jobs_run()) != ran:
            ran, deadline = current, time.monotonic() + library.recovery_s
    sent = set(map(int, application.lines("produce", "sent")))
    lost = sorted(number for number in sent if not {number, ~number} <= ran)
    repeats = len(application.lines("work", "ran")) - len(ran)
    print(f"lost {len(lost)} of {len(sent)} enqueued jobs; {repeats} repeats, {application.worker_exits} worker exits")
    assert len(sent) == library.jobs
    return len(lost)
