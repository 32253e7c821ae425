"""Starts, queries and stops the process of a local node."""

from __future__ import annotations

import os
import signal
import site
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from kvclient.cluster.node_info import NodeInfo
from kvnode import portability
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.errors import NoAnswer
from kvnode.config.members import Member
from kvnode.local import processes

STOP_SECONDS_MAX = 10.0
LOG_LINES_SHOWN = 10
_PACKAGE_PARENT = str(Path(__file__).parents[2])


class NodeProcess:
    """A child process that runs `kvnode start` with `arguments`. `output` is a file descriptor or subprocess.PIPE.

    It has its own session, so Ctrl-C reaches only the parent.
    """

    def __init__(self, member: Member, arguments: Sequence[str], output: int, environment: Mapping[str, str]) -> None:
        self.member = member
        self.id = member.id
        self.is_paused = False
        self.process = processes.spawn(
            [sys.executable, "-P", "-m", "kvnode", "start", *arguments],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env=with_this_package(environment),
            start_new_session=True,
        )

    def is_running(self) -> bool:
        return self.process.poll() is None

    def was_removed(self) -> bool:
        if self.is_running() or self.process.returncode <= 0:
            return False
        from kvnode.runtime.exit_codes import EXIT_REMOVED

        return self.process.returncode == EXIT_REMOVED

    def exit_status(self) -> str:
        """Describe how the process exited. It must have exited already."""
        code = self.process.returncode
        if self.was_removed():
            return "was removed from the cluster"
        return f"exited with code {code}" if code >= 0 else f"was killed by {signal.Signals(-code).name}"

    def info(self, connector: Connector, timeout: float) -> NodeInfo:
        """Return the node's state. Raises Denied, or NoAnswer until this process has loaded its data."""
        try:
            info = connector.info(self.member.client_address, "server raft replication", timeout)
        except NoAnswer as error:
            raise not_ready(str(error)) from None
        if info.process_id != self.process.pid:
            raise NoAnswer(f"another process answers on {self.member.client_address}")
        return info

    def pause(self) -> None:
        self.is_paused = True
        self.process.send_signal(signal.SIGSTOP)
        processes.wait_until(processes.is_stopped, self.process.pid)

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)
        self.is_paused = False


def not_ready(reply: str) -> NoAnswer:
    return NoAnswer(reply.removeprefix("LOADING ").removesuffix("; the command was not applied"))


def stop_all(nodes: Sequence[NodeProcess], number: int = signal.SIGTERM) -> list[str]:
    """Signal the nodes, and wait until they and their checkpoint processes have exited.

    Return the ids of those that had to be killed after STOP_SECONDS_MAX.
    """
    children = [pid for node in nodes if node.is_running() for pid in portability.children(node.process.pid)]
    try:
        for node in nodes:
            node.process.send_signal(number)
            node.resume()
        deadline = time.monotonic() + STOP_SECONDS_MAX
        for node in nodes:
            with suppress(subprocess.TimeoutExpired):
                node.process.wait(max(0.0, deadline - time.monotonic()))
    finally:  # Ctrl-C may have ended the wait.
        late = [node for node in nodes if node.is_running()]
        for node in late:
            node.process.kill()
    processes.wait_until(processes.has_exited, *children, *(node.process.pid for node in late))
    for node in late:
        node.process.poll()
    return [node.id for node in late]


def with_this_package(environment: Mapping[str, str]) -> Mapping[str, str]:
    """Make the child import the same kvnode, even if this process found it in its working directory or by sys.path."""
    if _PACKAGE_PARENT in (*site.getsitepackages(), site.getusersitepackages()):
        return environment
    paths = filter(None, [_PACKAGE_PARENT, environment.get("PYTHONPATH")])
    return {**environment, "PYTHONPATH": os.pathsep.join(paths)}
