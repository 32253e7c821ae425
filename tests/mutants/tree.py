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

    def start(
        self, arguments: list[str], directory: Path, stdin: int = subprocess.DEVNULL, stderr: int | None = None
    ) -> subprocess.Popen[str]:
        """Start Python with `arguments` in `directory`. Raises Interrupted."""
        with self._guard:
            self.check_not_stopped()
            child = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=directory,
                env=_environment(directory),
                stdin=stdin,
                stdout=subprocess.PIPE,
                stderr=stderr,
                text=True,
                start_new_session=True,
            )
            self._running.add(child)
        pass_priority_to_session(child.pid)
        return child

    def end(self, child: subprocess.Popen[str]) -> None:
        """Stop a child, and forget it."""
        _stop(child)
        with self._guard:
            self._running.discard(child)

    def run(self, arguments: list[str], directory: Path, seconds_max: float) -> Finished:
        """Run Python with `arguments` in `directory`. Raises Interrupted."""
        child = self.start(arguments, directory, stderr=subprocess.STDOUT)
        try:
            output, _ = child.communicate(timeout=seconds_max)
        except subprocess.TimeoutExpired:
            _stop(child)
            return Finished(None, child.communicate()[0])
        finally:
            self.end(child)
        self.check_not_stopped()
        return Finished(child.returncode, output)

    def check_not_stopped(self) -> None:
        if self._is_over:
            raise Interrupted

    def stop(self) -> None:
        """Stop all children and refuse to start new ones. SIGINT comes first, so each can stop its own children."""
        with self._guard:
            self._is_over = True
            running = list(self._running)
        for child in running:
            _stop(child)


def interrupt_on_signals() -> None:
    """Raise KeyboardInterrupt on SIGINT and SIGTERM, so that a program stops its children before it exits.

    The children have their own sessions, so a signal to the program's process group does not reach them.
    """
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)


def _stop(child: subprocess.Popen[str]) -> None:
    """Stop the child's process group. The output is left unread for the caller."""
    if child.stdin is not None:
        with suppress(BrokenPipeError):
            child.stdin.close()  # A fork server exits at the end of its input.
    for sign in (signal.SIGINT, signal.SIGKILL):
        with suppress(ProcessLookupError):
            os.killpg(child.pid, sign)
        with suppress(subprocess.TimeoutExpired):
            child.wait(STOP_S)
            return


def _environment(directory: Path) -> dict[str, str]:
    """Return the current environment without pytest's variables, and with the copy ahead of any installed kvnode.

    Bytecode is cached next to the source, where a workspace can reuse and delete it.
    """
    ours = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    return {**ours, "PYTHONPATH": str(directory), "PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": ""}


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
