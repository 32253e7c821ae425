"""Shared code for the Python drivers. A driver exercises one library against a server for a given number of seconds:

    python tests/programs/django_cache.py 127.0.0.1:6379 10

It runs at least one round. A round calls functions that use the library as documented, each with its own key prefix.
Further arguments select which functions run. The driver prints a summary as one line of JSON.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import os
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from uuid import uuid4

# A library's worker has its own command line, so it inherits the arguments through the environment.
_address, _seconds, *CHOSEN = os.environ.setdefault("DRIVER_ARGUMENTS", " ".join(sys.argv[1:])).split()
HOST, _, _port = _address.rpartition(":")
PORT = int(_port)
URL = f"redis://{HOST}:{PORT}/0"
SECONDS = float(_seconds)

SOCKET_TIMEOUT_S = 15
"""An election can delay replies by several seconds."""
RESULT_S = 60
"""How long to wait for a job. The first one also waits for the worker to start."""
POLL_S = 0.01
EARLY_S = 0.05
"""How early a key may expire, because servers read the clock once for many commands and count whole milliseconds."""

done: Counter[str] = Counter()
logged_errors: list[BaseException] = []
"""Errors that a library logged instead of raising."""


def equal(got: object, wanted: object) -> None:
    """Check a result and count it as one operation."""
    done["operations"] += 1
    if got != wanted:
        raise AssertionError(f"{got!r} instead of {wanted!r}")


class Expiry:
    """Checks that a value expires on time. Create it before sending the command that sets the TTL:

    while expiry.is_pending(cache.get(name), "value", None): pass
    """

    def __init__(self, ttl_s: float) -> None:
        self.due = time.monotonic() + ttl_s

    def is_pending(self, got: object, before: object, after: object) -> bool:
        """Return whether to poll again. Fail if the value changes early, very late or to an unexpected value."""
        now = time.monotonic()
        if got == after:
            assert now > self.due - EARLY_S, f"{self.due - now:.3f} s too early: {got!r}"
            equal(got, after)
            return False
        equal(got, before)
        assert now < self.due + SOCKET_TIMEOUT_S, f"still {got!r}"
        time.sleep(POLL_S)
        return True


def run_concurrently(count: int, work: Callable[[], object]) -> None:
    """Run `work` in several threads at once, and raise the first error."""
    with ThreadPoolExecutor(count) as threads:
        for future in [threads.submit(work) for _ in range(count)]:
            future.result()


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + RESULT_S
    while not condition():
        assert time.monotonic() < deadline, f"the condition is still false after {RESULT_S} s"
        time.sleep(5 * POLL_S)


@contextmanager
def not_before(seconds: float) -> Iterator[None]:
    """Check that the block, which waits for a delayed job, takes at least this long."""
    due = time.monotonic() + seconds
    yield
    assert time.monotonic() > due - EARLY_S, f"{due - time.monotonic():.3f} s too early"


@contextmanager
def worker(program: str, *arguments: str) -> Iterator[None]:
    """Run a library's worker command. It must keep running, and must not log an error of its Redis client."""
    command = [Path(sys.executable).with_name(program), *arguments]
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parent), "PYTHONUNBUFFERED": "1"}
    with TemporaryFile("a+") as log, subprocess.Popen(command, stdout=log, stderr=log, env=environment) as process:
        try:
            yield
            assert process.poll() is None, f"the worker exited with code {process.returncode}"
        finally:
            log.seek(0)
            output = log.read()
            print(output[-20_000:], file=sys.stderr)
            process.terminate()
    errors = re.findall(r".*(?:redis\.exceptions|(?:Connection|Response|Timeout)Error|connect to Redis).*", output)
    assert not errors, errors


def main(*works: Callable[[str], object]) -> None:
    """Run rounds until the time is over. Any error ends the program, even one that the library only logged."""
    chosen = [work for work in works if not CHOSEN or work.__name__ in CHOSEN]
    end = time.monotonic() + SECONDS
    with asyncio.Runner() as runner:
        while not done["rounds"] or time.monotonic() < end:
            for work in chosen:
                result = work(f"{work.__name__}-{uuid4().hex[:12]}")
                if inspect.iscoroutine(result):
                    runner.run(result)
                if logged_errors:
                    raise logged_errors[0]
            done["rounds"] += 1
    print(json.dumps({"rounds": done["rounds"], "operations": done["operations"]}))
