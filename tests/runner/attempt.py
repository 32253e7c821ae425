"""One pytest process that runs the remaining tests of a stage."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress

from tests.runner.results import Results, append
from tests.support.processes import kill_all

TAG = "TEST_STAGE_TAG"
STOP_S = 30
NORMAL_EXITS = (0, 1, 5)
"""All tests passed, some failed, or none was selected."""
SILENCE_S_MAX = 4500
"""This exceeds every test's time limit. If pytest prints nothing for so long, it hangs outside any test."""


def results_path(directory, stage):
    return directory / f"{stage.name}.jsonl"


def clean_up(directory, stage):
    """End the processes that an attempt has left behind. Delete its temporary files, unless a test has failed."""
    results = results_path(directory, stage)
    kill_all(results, TAG)
    link = results.with_suffix(".tmp")
    if link.is_symlink() and not Results(results).has_failed:
        shutil.rmtree(link.readlink(), ignore_errors=True)
        link.unlink()


class Attempt:
    def __init__(self, directory, stage, workers_max, arguments):
        self.stage = stage
        self._directory = directory
        self._results = results_path(directory, stage)
        self._log = self._results.with_suffix(".log")
        self._started = time.monotonic()
        temporary = tempfile.mkdtemp(prefix="kvnode-")  # The paths of Unix sockets must be short.
        link = self._results.with_suffix(".tmp")
        link.unlink(missing_ok=True)
        link.symlink_to(temporary)
        workers = min(stage.workers, workers_max or stage.workers)
        command = [
            *stage.prefix,
            *("setpriv", "--pdeathsig=INT", sys.executable, "-m", "pytest", stage.path, "-m", stage.markers),
            *("-p", "tests.runner.plugin", f"--results={self._results}", f"--basetemp={temporary}"),
            *(f"-n{workers}", "--maxschedchunk=1", "--max-worker-restart=50", f"--timeout={stage.timeout_s}"),
            *(stage.form, "--continue-on-collection-errors", "-overbosity_test_cases=1", "--durations=30"),
            *arguments,
        ]
        # PYTEST_ADDOPTS could deselect tests.
        environment = os.environ | {TAG: str(self._results), "PYTEST_ADDOPTS": "", "PYTHONUNBUFFERED": "1"}
        self._log.touch()
        with self._log.open("a") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self._process = subprocess.Popen(command, env=environment, start_new_session=True, **streams)

    def poll(self):
        """Return whether the attempt has ended. Call `close` then."""
        code = self._process.poll()
        if code is None:
            if time.time() - self._log.stat().st_mtime < SILENCE_S_MAX:
                return False
            self._fail("it hung")
        elif code not in NORMAL_EXITS or (code == 1 and not Results(self._results).has_failed):
            self._fail(f"it exited with code {code}")
        return True

    def _fail(self, reason):
        append(self._results, test="pytest", outcome="failed", detail=f"{reason}; see {self._log}")

    def close(self):
        """Only pytest's controller gets the signal, so a test that it interrupts is not recorded as failed."""
        self._process.send_signal(signal.SIGINT)
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(STOP_S)
        self._process.kill()
        self._process.wait()
        append(self._results, elapsed_s=round(time.monotonic() - self._started, 1))
        clean_up(self._directory, self.stage)
