"""Run Celery jobs on a temporary three-node cluster, kill the leader, and check that every result arrives.

Usage: python demo.py [path of the kvnode command]
"""

import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import redis

HOST = "127.0.0.1"
JOBS = 200
TIMEOUT_S = 60


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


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


def find_leader(ports: dict[str, int]) -> str:
    """Wait until all the given nodes name the same leader among them."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(redis.RedisError):
            leaders = {redis.Redis(HOST, port).info("raft")["leader"] for port in ports.values()}
            if len(leaders) == 1 and leaders <= ports.keys():
                return leaders.pop()
        time.sleep(0.1)
    sys.exit(f"No leader was elected within {TIMEOUT_S} s.")


def main(kvnode: str) -> None:
    with ExitStack() as stack:
        data = stack.enter_context(tempfile.TemporaryDirectory(prefix="kvnode-celery-"))
        available = free_ports(6)
        ports = {id: available.pop() for id in "ABC"}
        members = ",".join(f"{id}={HOST}:{port}/{available.pop()}" for id, port in ports.items())
        start = [kvnode, "start", "--cluster", members, "--log-level", "error"]
        nodes = {id: stack.enter_context(running(*start, "--id", id, "--data", f"{data}/{id}")) for id in ports}
        leader = find_leader(ports)
        survivors = {id: port for id, port in ports.items() if id != leader}
        follower = min(survivors)
        print(f"Started nodes A, B and C. {leader} is the leader.")

        os.environ["REDIS_URL"] = f"redis://{HOST}:{ports[follower]}/1"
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
                nodes[leader].kill()
                print(f"Killed {leader} with SIGKILL after {number + 1} results.")
        print(f"All {JOBS} results are correct. {find_leader(survivors)} is the leader now.")
    print("Stopped the worker and the nodes, and deleted their data.")


if __name__ == "__main__":
    for stop_signal in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop_signal, lambda number, frame: sys.exit(128 + number))
    main(sys.argv[1] if len(sys.argv) > 1 else "kvnode")
