"""Keeps a tool running while its node serves: until a signal arrives, or until the user's command has exited."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from kvnode.local import processes
from kvnode.local.nodes import STOP_SECONDS_MAX, NodeProcess
from kvnode.local.readiness import POLL_SECONDS, ExitedError


@contextmanager
def caught_signals() -> Iterator[list[int]]:
    """Yield a list that collects the signals which would end this process. Ignored ones stay ignored, as for nohup."""
    caught: list[int] = []
    with ExitStack() as stack:
        for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) != signal.SIG_IGN:
                previous = signal.signal(number, lambda number, frame: caught.append(number))
                stack.callback(signal.signal, number, previous)
        yield caught


def wait_for_signal(node: NodeProcess, caught: list[int]) -> None:
    """Also return if the node has shut down normally. Raises ExitedError if it has failed."""
    while not caught and node.is_running():
        time.sleep(POLL_SECONDS)
    if node.process.poll():
        raise ExitedError(node)


def run_command(command: Sequence[str], environment: Mapping[str, str], node: NodeProcess, caught: list[int]) -> int:
    """Return the command's exit code, as a shell does. If the node fails, stop the command and raise ExitedError.

    The command gets the signals, and the node keeps serving, so that a worker can finish its job."""
    process = processes.spawn(command, env=environment)
    try:
        while process.poll() is None and node.is_running():
            while caught:
                if not _came_from_keyboard(number := caught.pop(0)):
                    process.send_signal(number)
            time.sleep(POLL_SECONDS)
        if process.poll() is None or node.process.poll():
            raise ExitedError(node)
    finally:
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            process.wait(STOP_SECONDS_MAX)
        process.kill()
        process.wait()
    return process.returncode if process.returncode >= 0 else 128 - process.returncode


def _came_from_keyboard(number: int) -> bool:
    """The terminal sends such a signal to the command too, and a second one makes many workers drop their job."""
    with suppress(OSError), Path(os.ctermid()).open("rb", buffering=0) as terminal:
        return number in (signal.SIGINT, signal.SIGQUIT) and os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    return False
