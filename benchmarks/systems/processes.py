"""Starts, stops and monitors the server processes of a system under test."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from benchmarks.load import Answer, Load, Running, build

HOST = "127.0.0.1"
START_SECONDS_MAX = 120.0
STOP_SECONDS_MAX = 30.0
POLL_SECONDS = 0.02
REST_SECONDS_MAX = 600.0
"""Three nodes on two cores need minutes to index 10,000,000 keys."""
AT_REST_CORES_MAX = 0.15
"""The servers count as idle if together they use less of a core than this. Three idle kvnode nodes use 0.05."""
FILL: dict[str, Any] = {"clients": 50, "pipeline": 128}


class NotReady(Exception):
    """A server exited, or did not reach the expected state in time."""


def free_ports(count: int) -> list[int]:
    """Return `count` distinct ports that are currently unused."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
        for item in sockets:
            item.bind((HOST, 0))
        return [int(item.getsockname()[1]) for item in sockets]


class Servers:
    """A cluster that runs for the duration of a `with` block. `processes` holds the servers that are running."""

    label = ""
    """The name of the system in the results."""
    write = "set"
    """The load generator command whose reply means that a write has reached two servers."""
    names: Sequence[str] = ("A", "B", "C")
    dialed_host = HOST
    """The host at which the servers reach each other's `peer_ports`."""
    launcher: Sequence[str] = ()
    """A prefix for the command line of each server."""

    def __init__(self, home: Path, tools: Path) -> None:
        """`home` is created for data and server logs. `tools` is the build directory of the load generator."""
        self.home = home
        self.tools = tools
        self.processes: dict[str, subprocess.Popen[Any]] = {}
        self.ports: dict[str, int] = {}
        self.peer_ports: dict[str, int] = {}
        self.acknowledged: dict[str, Collection[int]] = {}
        """The numbers of the acknowledged writes, by run ID."""

    # Implemented by each system.

    def start(self) -> None:
        """Start the processes and wait until they serve."""
        raise NotImplementedError

    def command(self, name: str) -> list[str]:
        """Return the command line that starts one server."""
        raise NotImplementedError

    def leader(self) -> str:
        """Return the name of the leader or master."""
        raise NotImplementedError

    def settle(self) -> None:
        """Wait until every server has all writes and has finished its background work."""

    # Shared by all systems.

    def followers(self) -> list[str]:
        """Return the running servers other than the leader."""
        leader = self.leader()
        return [name for name in self.processes if name != leader]

    def launch(self, name: str) -> None:
        """Start one server. Its output goes to NAME.out in `home`."""
        command = [*self.launcher, *self.command(name)]
        with (self.home / f"{name}.out").open("ab") as output:
            self.processes[name] = subprocess.Popen(
                command, cwd=self.home, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT
            )

    def end(self, *names: str, number: int = signal.SIGTERM) -> None:
        """Signal the named servers and wait for them to exit. Kill any that exceed STOP_SECONDS_MAX."""
        ending = {name: self.processes.pop(name) for name in names if name in self.processes}
        for process in ending.values():
            process.send_signal(number)
        deadline = time.monotonic() + STOP_SECONDS_MAX
        for process in ending.values():
            try:
                process.wait(max(0.0, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def wait_for(
        self,
        what: str,
        is_ready: Callable[[], object],
        poll_seconds: float = POLL_SECONDS,
        seconds_max: float = START_SECONDS_MAX,
    ) -> float:
        """Poll until `is_ready` and return the seconds waited. Raises NotReady on timeout or if a server exits."""
        begin = time.monotonic()
        while not is_ready():
            ended = [name for name, process in self.processes.items() if process.poll() is not None]
            if ended:
                raise NotReady(f"{self.label}: {', '.join(ended)} exited: {self.output_tail(ended[0])}")
            if time.monotonic() > begin + seconds_max:
                raise NotReady(f"{self.label}: timed out after {seconds_max:.0f} s waiting for {what}")
            time.sleep(poll_seconds)
        return time.monotonic() - begin

    def output_tail(self, name: str) -> str:
        """Return the end of a server's output."""
        return (self.home / f"{name}.out").read_text(errors="replace")[-500:].strip()

    def run(self, load: Load, *names: str) -> Answer:
        """Run a load against the named servers, or the leader. Raises LoadError if a command fails."""
        return self.note(self.begin(load, *names).wait())

    def begin(self, load: Load, *names: str) -> Running:
        """Start a load in the background. Pass its result to `note` so that its writes are checked."""
        return Running(build(self.tools), load, [self.ports[name] for name in names or (self.leader(),)])

    def note(self, answer: Answer) -> Answer:
        """Record the acknowledged writes for the durability check."""
        if answer.acknowledged:
            self.acknowledged[answer.run] = range(answer.acknowledged)
        return answer

    def fill(self, count: int, first: int = 0) -> None:
        """Write `count` keys once each in large pipelines, and wait until every server has them."""
        self.run(Load("set", count=count, first=first, **FILL))
        self.settle()

    def rest(self) -> None:
        """Wait until the servers are idle, which means that they have also finished any deferred work."""
        self.wait_for("the servers to become idle", self._is_at_rest, seconds_max=REST_SECONDS_MAX)

    def _is_at_rest(self) -> bool:
        begin, before = time.monotonic(), self.cpu_seconds()
        time.sleep(1.0)
        return self.cpu_seconds() - before < AT_REST_CORES_MAX * (time.monotonic() - begin)

    def cpu_seconds(self) -> float:
        """Return the user and system CPU time that the servers have used so far."""
        return sum(cpu_seconds(process.pid) for process in self.processes.values())

    def memory_bytes(self, name: str) -> int:
        """Return a server's proportional set size (PSS), or its RSS if the PSS is unavailable."""
        process = Path(f"/proc/{self.processes[name].pid}")
        for file, field in (("smaps_rollup", "Pss:"), ("status", "VmRSS:")):
            try:
                lines = (process / file).read_text().splitlines()
            except OSError:
                continue
            return 1024 * int(next(line for line in lines if line.startswith(field)).split()[1])
        raise NotReady(f"{self.label}: cannot read the memory usage of {name}")

    def __enter__(self) -> Self:
        self.home.mkdir(parents=True)
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def stop(self) -> None:
        """Stop all servers."""
        self.end(*list(self.processes))


def parse_fields(text: str) -> Mapping[str, str]:
    """The `name:value` lines of an INFO reply."""
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line and not line.startswith("#"))


def cpu_seconds(pid: int) -> float:
    """Return the user and system CPU time that a process has used so far."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_bytes(pid: int, *, peak: bool = False) -> int:
    """Return the current or the highest RSS of a process, or 0 if it has exited."""
    try:
        status = parse_fields(Path(f"/proc/{pid}/status").read_text())
    except OSError:
        return 0
    return 1024 * int(status.get("VmHWM" if peak else "VmRSS", "0").split()[0])


def ask_line(port: int, command: str, timeout_s: float = 5.0) -> bytes:
    """Send an inline command and return the first line of the reply, or b"" if the server is unreachable."""
    try:
        with socket.create_connection((HOST, port), timeout_s) as link:
            link.sendall(command.encode() + b"\r\n")
            return link.makefile("rb").readline()
    except OSError:
        return b""
