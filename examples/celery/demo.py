"""Run Celery jobs on a temporary three-node cluster, kill the leader, and check that every result arrives."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import kvnode

JOBS = 200
TIMEOUT_S = 60


@contextmanager
def running(*command: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a process for the duration of the block. It has its own session, so Ctrl-C reaches only this script."""
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, start_new_session=True) as process:
        try:
            yield process
        finally:
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(10)
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def main() -> None:
    with kvnode.local_cluster() as cluster, ExitStack() as stack:
        leader = cluster.leader()
        follower = min(id for id in cluster.urls if id != leader)
        print(f"Started nodes A, B and C. {leader} is the leader.")

        os.environ["REDIS_URL"] = f"{cluster.urls[follower]}/1"
        from tasks import square  # The module reads REDIS_URL.

        celery = [sys.executable, "-m", "celery", "--workdir", str(Path(__file__).parent), "--app", "tasks"]
        stack.enter_context(running(*celery, "worker", "--concurrency", "2"))
        print(f"Started a worker on node {follower}, at {os.environ['REDIS_URL']}.")

        jobs = [square.delay(number) for number in range(JOBS)]
        print(f"Submitted {JOBS} jobs.")
        for number, job in enumerate(jobs):
            if (result := job.get(TIMEOUT_S)) != number * number:
                sys.exit(f"Job {number} returned {result}.")
            if number + 1 == JOBS // 4:
                cluster.kill(leader)
                print(f"Killed {leader} with SIGKILL after {number + 1} results.")
        print(f"All {JOBS} results are correct. {cluster.leader()} is the leader now.")
    print("Stopped the worker and the nodes, and deleted their data.")


if __name__ == "__main__":
    for stop_signal in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop_signal, lambda number, frame: sys.exit(128 + number))
    main()
