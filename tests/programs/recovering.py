"""An operator who runs `kvnode recover`, and after that only the commands that it prints."""

from __future__ import annotations

import re
import shlex
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from queue import SimpleQueue
from threading import Event

from tests.support.cluster.harness import HANG_S, Cluster, eventually, node_environment, program
from tests.support.cluster.proxy import READ_BYTES, Proxy

COMMAND = re.compile(r"^ +(kvnode .*)$", re.MULTILINE)
LISTED = re.compile(r"^(\d{4}-\S+Z) +(.*)\n +(kvnode .*)$", re.MULTILINE)
RESTARTED = re.compile(r"^ +(\".*) was -?\d+, and then -?\d+$", re.MULTILINE)
WRITE, CACHE, DATA, BRANCH = "write anyway", "write the cache too", "also undo the entries", "send all keys to a branch"
CHOICE = re.compile(rf"^If .*, ({WRITE}|{CACHE}|{DATA}|{BRANCH}).*:\n +(.*)$", re.MULTILINE)
COMMITTED = re.compile(rb"\+QUEUED\r\n\*[1-9]")
FAULTS_MAX = 16
STEPS_MAX = 6
"""The most commands for one listed entry: a conflict, a preview and its confirmation, and all again with --merge."""
CLOCK_ERROR_S = 0.05

Fault = Callable[[subprocess.Popen], None]
"""It gets the process of `kvnode recover`."""


class Unfinished(Exception):
    """`kvnode recover` has failed with this output."""


class CommitTrap(Proxy):
    """A load balancer that withholds the replies of the first `count` transactions that commit.

    It puts an event in `caught` for each, and closes that connection when the event is set."""

    def __init__(self, cluster: Cluster, count: int) -> None:
        self._count = count
        self.caught: SimpleQueue[Event] = SimpleQueue()
        super().__init__(*map(cluster.address, cluster.ids))

    def _copy(self, source: socket.socket, target: socket.socket, is_reply: bool) -> None:
        tail = b""
        with suppress(OSError):
            while data := source.recv(READ_BYTES):
                tail = tail[-10:] + data
                if is_reply and self._count and COMMITTED.search(tail):
                    self._count -= 1
                    self.caught.put(is_released := Event())
                    is_released.wait(HANG_S)
                    break
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


class Operator:
    """Knows when the mistake happened and what it hit, but no seq. Every command and its output is printed.

    The operator also knows which counters of the application are only statistics: those that match `statistics`.
    A `fault` strikes after each of the recovery's first transactions, before the tool learns that it has committed."""

    def __init__(self, cluster: Cluster, directory: Path, statistics: str, fault: Fault | None = None) -> None:
        self._directory, self._statistics, self._fault = directory, statistics, fault
        self._trap = CommitTrap(cluster, FAULTS_MAX if fault else 0)
        self.command = f"kvnode recover --node {self._trap.address}"
        self._processes: list[subprocess.Popen] = []
        self._began_s = self._ended_s = 0.0
        self._branches: dict[str, str] = {}
        self.branch_urls = self._branches.values()
        self.faults = 0
        self.choices: set[str] = set()
        """How the operator has settled conflicts, in the words of CHOICE."""
        self.merges_at_once = False
        """A preview prints the command with --merge, and then the one with --yes. This chooses the first."""

    def close(self) -> None:
        for process in self._processes:
            process.terminate()
            process.wait(HANG_S)
        self._trap.close()

    @contextmanager
    def making_mistake(self) -> Iterator[None]:
        self._began_s = time.time() - CLOCK_ERROR_S
        yield
        self._ended_s = time.time() + CLOCK_ERROR_S

    def undo(self, description: str, certain: str = "") -> None:
        """Undo each listed entry from the time of the mistake whose text matches the pattern `description`.

        An entry that may be the application's own work must also match `certain`."""
        code, output = self._run(self.command)
        assert code == 0
        commands = [
            command
            for moment, text, command in LISTED.findall(output)
            if self._began_s <= datetime.fromisoformat(moment).timestamp() <= self._ended_s
            and re.search(description, text)
            and ("the application's own work" not in text or (certain and re.search(certain, text)))
        ]
        assert commands, "the list lacks the mistake"
        for command in commands:
            self.follow(command)

    def follow(self, command: str) -> None:
        """Run a command and those that it advises. Raises Unfinished if more than a branch remains to do."""
        for _ in range(STEPS_MAX):
            code, output = self._run(command)
            printed = COMMAND.findall(output)
            advised = [each for each in printed if each.startswith("kvnode recover ")]
            if not advised:
                break
            if choices := dict(CHOICE.findall(output)):
                assert code == 2
                self.choices.add(choice := self._choose(output))
                assert choice in choices, "no printed choice is safe"
                command = choices[choice]
            else:
                command = advised[0 if self.merges_at_once else -1]
        else:
            raise AssertionError("the advice does not end")
        branches = [each for each in printed if each.startswith("kvnode branch ")]
        if code == 1 and not branches:
            raise Unfinished(output)
        assert code == (1 if branches else 0)
        for each in set(branches) - set(self._branches):
            self._branches[each] = self._serve_branch(each)

    def _choose(self, output: str) -> str:
        for choice in CACHE, DATA:
            if choice in output:
                return choice
        counters = RESTARTED.findall(output)
        are_statistics = counters and self._statistics and all(re.search(self._statistics, each) for each in counters)
        is_all_shown = f"Conflict: {len(counters)} counter" in output and output.count("Conflict: ") == 1
        return WRITE if are_statistics and is_all_shown else BRANCH

    def _start(self, command: str) -> tuple[subprocess.Popen, Path]:
        print(f"$ {command}")
        assert self._trap.address in command or f"branch {self._directory}" in command, "the command has no source"
        path = self._directory / f"command{len(self._processes)}.out"
        folders = {"XDG_STATE_HOME": str(self._directory / "state"), "TMPDIR": str(self._directory)}
        with path.open("wb") as output:
            process = subprocess.Popen(
                [*program("kvnode"), *shlex.split(command)[1:]],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=node_environment() | folders,
            )
        self._processes.append(process)
        return process, path

    def _run(self, command: str) -> tuple[int, str]:
        """Return the exit code and the output. An interrupted command is repeated."""
        process, path = self._start(command)
        caught = self._trap.caught
        while process.poll() is None:
            eventually(lambda: process.poll() is not None or not caught.empty(), f"`{command}` ends")
            if not caught.empty():
                self._fault(process)
                self.faults += 1
                caught.get().set()
        print(output := path.read_text())
        assert "Traceback" not in output
        if process.returncode in (-signal.SIGKILL, 128 + signal.SIGTERM):
            return self._run(command)
        return process.returncode, output

    def _serve_branch(self, command: str) -> str:
        process, path = self._start(command)

        def printed_urls() -> list[str]:
            assert process.poll() is None, path.read_text()
            return re.findall(r"^(redis://\S+)\n", path.read_text(), re.MULTILINE)

        return eventually(printed_urls, "the branch serves")[0]
