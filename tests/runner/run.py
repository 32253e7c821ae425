"""Runs a schedule in the current checkout, and keeps the results of each commit apart."""

import fcntl
import os
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import click

from tests.runner import report
from tests.runner.attempt import Attempt, clean_up, results_path
from tests.runner.results import Results

RUNS = Path(".test-runs")
POLL_S = 1
PROGRESS_S = 60


def git(*arguments):
    done = subprocess.run(["git", "--no-optional-locks", *arguments], capture_output=True, start_new_session=True)
    if done.returncode:
        raise click.ClickException(f"Results are kept by commit, but git failed: {os.fsdecode(done.stderr).strip()}")
    return os.fsdecode(done.stdout).strip()


class Run:
    """A scratch run has uncommitted changes or extra arguments for pytest. Its results never count for the commit."""

    def __init__(self, stages, workers_max, arguments):
        self.commit = git("rev-parse", "HEAD")
        self.changes = git("status", "--porcelain", "--untracked-files=normal")
        self.is_scratch = bool(self.changes or arguments)
        self.directory = RUNS.absolute() / ("scratch" if self.is_scratch else self.commit)
        self.stop_reason = None
        self._stages = stages
        self._workers_max = workers_max
        self._arguments = arguments
        self._started = self._shown_at = time.monotonic()
        self._shown = set()
        self._valid_bytes = {}
        """The size of each results file when the tree was last seen to match the commit."""

    def results(self, stages):
        return {stage.name: Results(results_path(self.directory, stage)) for stage in stages}

    def say(self, text):
        click.echo(f"[{report.duration(time.monotonic() - self._started)}] {text}")

    @contextmanager
    def exclusive(self):
        """Lock the checkout, and remove what a killed run has left behind."""
        self.directory.mkdir(parents=True, exist_ok=True)
        with (RUNS / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise click.ClickException("Another run is in progress in this checkout.") from None
            for stage in self._stages:
                for link in RUNS.absolute().glob(f"*/{stage.name}.tmp"):
                    clean_up(link.parent, stage)
            if self.is_scratch:
                shutil.rmtree(self.directory)
                self.directory.mkdir()
            yield

    def execute(self, schedule, chosen):
        signal.signal(signal.SIGINT, self._interrupt)
        signal.signal(signal.SIGTERM, self._interrupt)
        results = self.results(chosen)
        due = [stage for stage in chosen if not results[stage.name].is_done]
        self._valid_bytes = self._sizes()
        for phase in schedule:
            self._run_lanes([[stage for stage in lane if stage in due] for lane in phase])

    def _interrupt(self, *_):
        self.stop_reason = "Interrupted." if self.is_scratch else "Interrupted. The same command resumes the run."

    def _run_lanes(self, lanes):
        running = {}
        is_unchanged = True
        try:
            while (is_unchanged := self._check_tree()) and not self.stop_reason and (running or any(lanes)):
                for index, lane in enumerate(lanes):
                    if lane and index not in running:
                        self.say(f"{lane[0].name} starts")
                        running[index] = Attempt(self.directory, lane.pop(0), self._workers_max, self._arguments)
                time.sleep(POLL_S)
                ended = [index for index, attempt in running.items() if attempt.poll()]
                if ended or time.monotonic() - self._shown_at >= PROGRESS_S:
                    self._show_progress([attempt.stage for attempt in running.values()])
                for index in ended:
                    running.pop(index).close()
        finally:
            for attempt in running.values():
                attempt.close()
            if not (is_unchanged and self._check_tree()):
                self.stop_reason = "Stopped, because the checkout has changed. Later results were discarded."
                for path in self._sizes():
                    os.truncate(path, self._valid_bytes.get(path, 0))

    def _sizes(self):
        return {path: path.stat().st_size for path in self.directory.glob("*.jsonl")}

    def _check_tree(self):
        """Return whether the tracked files still match the commit. If they do, the results so far are valid."""
        sizes = self._sizes()
        if not self.is_scratch and git("diff", "--shortstat", self.commit, "--"):
            return False
        self._valid_bytes = sizes
        return True

    def _show_progress(self, stages):
        self._shown_at = time.monotonic()
        results = self.results(stages)
        for line in report.problems(results):
            if line not in self._shown:
                self._shown.add(line)
                self.say(line)
        if line := report.progress(results):
            self.say(line)
