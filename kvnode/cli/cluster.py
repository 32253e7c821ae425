"""`kvnode cluster`: all members of a local cluster as child processes of one terminal.

Each node runs in a session of its own, so that Ctrl-C reaches this process alone, which then stops the nodes in an
orderly way; leaving the terminal (SIGHUP) and SIGTERM do the same. A node that ends while the cluster runs is reported
and not started again: that is for whoever stopped it to do (`kvnode start --id B …`).

With --shell standard output belongs to the shell, so that it can be piped: what this command says goes to standard
error, and what the nodes say into files beside their data.
"""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from types import FrameType
from typing import NoReturn, TextIO

import click

from kvclient.streams import end_if_unread
from kvnode.cli.common import INTERRUPTED, NoAnswer, Refusal, ask_info, cluster_option, config_option, styled, warn
from kvnode.config import LOG_LEVELS, Member, load, load_members, without_ignored

POLL_SECONDS = 0.05
PATIENCE_SECONDS = 5.0
STOP_SECONDS_MAX = 10.0
COLOURS = ("cyan", "magenta", "yellow", "green", "blue")


class Node:
    """One child process that runs `kvnode start` with `arguments`. What it says goes to `file` (None: standard output)
    line by line, each with `prefix` before it."""

    def __init__(self, member: Member, arguments: Sequence[str], prefix: str = "", file: TextIO | None = None) -> None:
        self.member = member
        self.id = member.id
        self.process = subprocess.Popen(
            [sys.executable, "-P", "-m", "kvnode", "start", *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=without_ignored(os.environ),
            start_new_session=True,
        )
        self._prefix = prefix
        self._file = file
        self._last_line = ""
        self._reader = threading.Thread(target=self._copy_lines, daemon=True)
        self._reader.start()

    def _copy_lines(self) -> None:
        assert self.process.stdout is not None
        with self.process.stdout as output:
            for data in output:
                line = data.decode("utf-8", "replace").rstrip("\r\n")
                self._last_line = line.strip() or self._last_line
                with suppress(OSError):  # the disk may be full
                    click.echo(self._prefix + line, self._file)

    def finish_output(self) -> None:
        """Wait until all that an ended process has written is shown."""
        self._reader.join(timeout=1.0)

    def how_it_ended(self) -> str:
        """In words; only after the end."""
        code = self.process.returncode
        return f"ended with exit code {code}" if code >= 0 else f"was ended by {signal.Signals(-code).name}"

    def last_words(self) -> str:
        """The last line that it wrote, or how it ended if there is none."""
        self.finish_output()
        return self._last_line.removeprefix("kvnode: ") or self.how_it_ended()


@click.command(short_help="Run all members of a local cluster in one terminal.")
@click.option("--data", type=click.Path(path_type=Path), default=Path("data"), show_default=True, metavar="DIR",
              help="Holds a directory for each node, named by its id.")  # fmt: skip
@cluster_option
@click.option("--cluster-name", metavar="NAME", help="Name of the cluster, for example the one given to `restore`.")
@config_option
@click.option("--log-level", metavar="LEVEL", help="What the nodes log: " + ", ".join(LOG_LEVELS) + ".")
@click.option("--shell", is_flag=True, help="Open the client shell; leaving it stops the nodes.")
def cluster(
    data: Path, cluster: str | None, cluster_name: str | None, file: Path | None, log_level: str | None, shell: bool
) -> None:
    """Run all members of a local cluster in this terminal until Ctrl-C.

    With --shell the exit code is the shell's: with a pipe on standard input, that of the last command in it.
    """
    members = _checked(data, cluster, cluster_name, file, log_level)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, _leave)
    arguments = ["--cluster", ",".join(map(str, members))]
    if cluster_name is not None:
        arguments += ["--cluster-name", cluster_name]
    if file is not None:
        arguments += ["--config", str(file)]
    if log_level is not None:
        arguments += ["--log-level", log_level]
    if not shell and sys.stdout.isatty():  # the nodes write into a pipe, but it is a terminal that this leads to
        arguments += ["--log-format", "text"]
    nodes: list[Node] = []
    try:
        for member, colour in zip(members, cycle(COLOURS), strict=False):
            output = (data / f"{member.id}.out").open("a", encoding="utf-8") if shell else None
            prefix = "" if shell else styled(f"{member.id} │ ", fg=colour)
            nodes.append(Node(member, ["--id", member.id, "--data", str(data / member.id), *arguments], prefix, output))
        say(", ".join(f"{node.id} is process {node.process.pid} on {node.member.client_address}" for node in nodes))
        leader = wait_until_ready(nodes)
        say(f"{leader} leads")
        code = _run_shell(nodes, data) if shell else _watch(nodes)
    except KeyboardInterrupt:
        code = INTERRUPTED
    finally:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)  # an impatient Ctrl-C would leave nodes behind
        stop_all(nodes)
    sys.exit(code)


def say(text: str) -> None:
    """One line from this command itself, told apart from the nodes' own."""
    click.echo(styled(f"kvnode: {text}", dim=True), err=True)


def stop_all(nodes: Sequence[Node]) -> None:
    """Ask all nodes to hand over and to end, and end those that have not after STOP_SECONDS_MAX."""
    for node in nodes:
        node.process.terminate()
    deadline = time.monotonic() + STOP_SECONDS_MAX
    for node in nodes:
        try:
            node.process.wait(max(0.0, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            say(f"{node.id} did not stop within {STOP_SECONDS_MAX:.0f} s and was killed")
            node.process.kill()
        node.finish_output()


def wait_until_ready(nodes: Sequence[Node]) -> str:
    """The id of the leader, once one of the nodes says that it is that and all others answer too.

    Raises Refusal where a node ends before.
    """
    started = told = time.monotonic()
    while True:
        leader = ""
        reasons = []
        for node in nodes:
            if node.process.poll() is not None:
                raise Refusal(f"{node.id} did not start: {node.last_words()}")
            try:
                # A node of this machine is there or not: what may take long is the look-up of its own name.
                fields = ask_info(node.member.client_address, "server raft", 10.0)
                if fields.get("process_id") != node.process.pid:
                    raise NoAnswer(f"another process answers on {node.member.client_address}")
                if fields["role"] == "leader":
                    leader = node.id
            except NoAnswer as error:
                reasons.append(f"{node.id}: {error}")
        if leader and not reasons:
            return leader
        if time.monotonic() - told > PATIENCE_SECONDS:
            told = time.monotonic()
            say(f"not ready after {told - started:.0f} s: {', '.join(reasons) or 'there is no leader'}")
        time.sleep(POLL_SECONDS)


def _checked(
    data: Path, cluster: str | None, cluster_name: str | None, file: Path | None, log_level: str | None
) -> tuple[Member, ...]:
    """The members, after a look whether each node would take its configuration: one message instead of three."""
    members = load_members({"cluster": cluster}, os.environ, file, warn)
    for member in members:
        options = {"id": member.id, "data": data / member.id, "cluster": cluster, "log_level": log_level}
        load(options | {"cluster_name": cluster_name}, os.environ, file, warn)
    try:
        data.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise Refusal(f"can not use the data directory {data}: {error.strerror}") from None
    return members


def _watch(nodes: Sequence[Node]) -> int:
    """Report nodes that end, until none is left."""
    running = list(nodes)
    while running:
        end_if_unread()
        for node in [node for node in running if node.process.poll() is not None]:
            running.remove(node)
            node.finish_output()
            say(f"{node.id} {node.how_it_ended()}")
        try:
            time.sleep(POLL_SECONDS)
        except KeyboardInterrupt:
            return 0  # the ordinary way to stop a cluster
    return 1


def _run_shell(nodes: Sequence[Node], data: Path) -> int:
    say(f"what the nodes say goes to {data}{os.sep}{{{','.join(node.id for node in nodes)}}}.out")
    addresses = [word for node in nodes for word in ("--node", node.member.client_address)]
    client = "kvclient" if shutil.which("kvclient") else os.path.relpath(Path(sys.executable).with_name("kvclient"))
    is_default = [node.member for node in nodes] == list(load_members({}, {}, None))
    say(f"from another terminal: {shlex.join([client, *(() if is_default else addresses[:2]), 'shell'])}")
    command = [sys.executable, "-P", "-m", "kvclient", "shell", *addresses]
    # Ctrl-C is the shell's affair (it cancels the line). A handler of our own, unlike SIG_IGN, is not passed on to it.
    signal.signal(signal.SIGINT, lambda number, frame: None)
    shell = subprocess.Popen(command)
    try:
        return_code = shell.wait()
    finally:
        if shell.poll() is None:
            shell.terminate()
            shell.wait()
    return return_code if return_code >= 0 else 128 - return_code


def _leave(number: int, frame: FrameType | None) -> NoReturn:
    raise SystemExit(128 + number)
