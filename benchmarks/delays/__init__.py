"""Gives any system a round trip between its servers (relay.c) and a slow fsync (slow_sync.c), and measures both."""

from __future__ import annotations

import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from benchmarks import machine
from benchmarks.load import compile_program
from benchmarks.systems.processes import HOST, NotReady, Servers

S = TypeVar("S", bound=Servers)

RELAY_HOST = "127.0.0.2"
PROBES = 25


@dataclass(frozen=True, slots=True)
class Delays:
    """The times that are added to the machine's own. `tools` is the build directory of the two programs."""

    tools: Path
    round_trip_ms: float
    fsync_ms: float

    @contextmanager
    def running(self, system: S) -> Iterator[S]:
        """Run a system with these delays. Its clients still connect directly."""
        system.launcher, system.dialed_host = self.launcher(), RELAY_HOST
        with self.relay(system.peer_ports.values()), system:
            yield system

    def launcher(self) -> list[str]:
        """Return the prefix that delays the fsyncs of a command line."""
        return [self._program("slow_sync"), f"{1000 * self.fsync_ms:.0f}"]

    @contextmanager
    def relay(self, ports: Iterable[int]) -> Iterator[None]:
        """Forward these ports from RELAY_HOST to HOST."""
        command = [self._program("relay"), f"{1000 * self.round_trip_ms / 2:.0f}", RELAY_HOST, *map(str, ports)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as relay:
            if not (relay.stdout and relay.stdout.readline()):
                raise NotReady("the relay did not start")
            yield

    def measure_round_trip_ms(self) -> float:
        """Return the median time that a byte takes through a relay and back."""
        times = []
        with socket.create_server((HOST, 0)) as listener:
            port = listener.getsockname()[1]
            with self.relay([port]), socket.create_connection((RELAY_HOST, port)) as near, listener.accept()[0] as far:
                for _ in range(PROBES):
                    begin = time.perf_counter()
                    near.send(b"x")
                    far.send(far.recv(1))
                    near.recv(1)
                    times.append(time.perf_counter() - begin)
        return 1000 * statistics.median(times)

    def measure_fsync_ms(self, directory: Path) -> float:
        """Return the median time of a small write with a delayed fdatasync."""
        command = [*self.launcher(), sys.executable, "-I", machine.__file__, str(directory), str(PROBES)]
        return float(subprocess.check_output(command))

    def _program(self, name: str) -> str:
        here = Path(__file__).parent
        return str(compile_program(self.tools / f"{name}.bin", [here / f"{name}.c", here / "clock.h"]))
