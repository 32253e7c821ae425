"""Creates temporary copies of the source tree and runs processes in them."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.support.scheduling import pass_priority_to_session

ROOT = Path(__file__).resolve().parents[2]
STOP_S = 15.0
COPIED_DIRECTORIES = ("benchmarks", "deploy", "docs", "kvclient", "kvnode", "tests")


class Interrupted(Exception):
    """The run was stopped, so no more processes can start."""


@dataclass(frozen=True, slots=True)
class Finished:
    """The result of a child process. `code` is None if it timed out."""

    code: int | None
    output: str


class Children:
    """Tracks running child processes. Each has its own process group, so its descendants can be stopped with it."""

    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._running: set[subprocess.Popen[str]] = set()
        self._is_over = False

    def run(self, arguments: list[str], directory: Path, seconds_max: float) -> Finished:
        """Run Python with `arguments` in `directory`. Raises Interrupted."""
        command = [sys.executable, *arguments]
        with self._guard:
            if self._is_over:
                raise Interrupted
            child = subprocess.Popen(
                command,
                cwd=directory,
                env=_environment(directory),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                start_new_session=True,
            )
            self._running.add(child)
        pass_priority_to_session(child.pid)
        try:
            output, _ = child.communicate(timeout=seconds_max)
        except subprocess.TimeoutExpired:
            _stop(child)
            return Finished(None, child.communicate()[0])
        except BaseException:
            _stop(child)
            raise
        finally:
            with self._guard:
                self._running.discard(child)
        if self._is_over:
            raise Interrupted
        return Finished(child.returncode, output)

    def stop(self) -> None:
        """Stop all children and refuse to start new ones. SIGINT comes first, so each can stop its own children."""
        with self._guard:
            self._is_over = True
            running = list(self._running)
        for child in running:
            _stop(child)


def _stop(child: subprocess.Popen[str]) -> None:
    """Stop the child's process group. The output is left unread for the caller."""
    for sign in (signal.SIGINT, signal.SIGKILL):
        with suppress(ProcessLookupError):
            os.killpg(child.pid, sign)
        with suppress(subprocess.TimeoutExpired):
            child.wait(STOP_S)
            return


def _environment(directory: Path) -> dict[str, str]:
    """Return the current environment without pytest's variables, and with the copy ahead of any installed kvnode."""
    ours = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    return {**ours, "PYTHONPATH": str(directory)}


@contextmanager
def copied_tree() -> Iterator[Path]:
    """Yield a temporary copy of the source and the tests. This also works without git.

    The copy keeps the modification times, so the cached bytecode stays valid for every file that is not patched.
    """
    generated = shutil.ignore_patterns("*.pyc.*", "node_modules", "out")  # Python is still writing a *.pyc.N file.
    with tempfile.TemporaryDirectory(prefix="kvnode-mutant-", ignore_cleanup_errors=True) as directory:
        copy = Path(directory)
        for name in COPIED_DIRECTORIES:
            shutil.copytree(ROOT / name, copy / name, ignore=generated)
        for path in filter(Path.is_file, ROOT.glob("[!.]*")):
            shutil.copy(path, copy)
        # Without the history, tests that run a released version would be skipped and their mutants would survive.
        (copy / ".git").symlink_to(ROOT / ".git")
        yield copy
