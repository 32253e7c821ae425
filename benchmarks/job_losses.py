"""Count the jobs that each queue library loses or repeats on Redis with Sentinel, while machines fail.

The programs and faults are those that tests/programs/test_job_queues.py applies to kvnode. Run `make libraries` first.
"""

from __future__ import annotations

import signal
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from benchmarks.systems.processes import HOST
from benchmarks.systems.sentinel import SENTINELS, RedisWithSentinels
from tests.programs.job_application import FAULTS, PROGRAMS, run_jobs


class UnproxiedRedis(RedisWithSentinels):
    dialed_host = HOST
    down_after_ms = 1000
    failover_timeout_ms = 5000


class Machines:
    """Pairs each Redis server with a Sentinel, behind the methods of the tests' Cluster that the faults use."""

    def __init__(self, redis: RedisWithSentinels) -> None:
        self.ids = redis.names
        self._redis = redis
        self._sentinels = dict(zip(self.ids, SENTINELS, strict=True))

    def address(self, name: str) -> tuple[str, int]:
        return HOST, self._redis.ports[self._sentinels[name]]

    def start(self, *names: str) -> None:
        for name in names:
            self._redis.launch(name)
            self._redis.launch(self._sentinels[name])

    def stop(self, name: str) -> None:
        self._redis.end(name, self._sentinels[name])

    def kill(self, *names: str) -> None:
        self._redis.end(*names, *(self._sentinels[name] for name in names), number=signal.SIGKILL)

    def wait_for_leader(self) -> str:
        self._redis.wait_for("a primary with its replicas", self._is_settled, poll_seconds=0.2)
        return self._redis.leader()

    def _is_settled(self) -> bool:
        """Return whether all running servers and Sentinels follow one primary."""
        redis = self._redis
        primaries = redis.primaries()
        return len(primaries) == 1 and all(
            f":{redis.ports[primaries[0]]}," in redis.info(name, "sentinel").get("master0", "")
            if name in SENTINELS
            else redis.info(name).get("master_link_status") == "up"
            for name in redis.processes.keys() - primaries
        )


@click.command(help=__doc__)
@click.argument("libraries", nargs=-1, type=click.Choice(list(PROGRAMS)))
def main(libraries: tuple[str, ...]) -> None:
    for library in libraries or PROGRAMS:
        with TemporaryDirectory() as home, UnproxiedRedis(Path(home, "redis"), Path(home)) as redis:
            run_jobs(library, Machines(redis), redis.names, FAULTS, Path(home))


if __name__ == "__main__":
    main()
