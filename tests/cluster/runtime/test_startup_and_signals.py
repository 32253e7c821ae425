"""Tests a node's listening addresses, and its handling of signals during and after startup."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from kvnode import log_events
from tests.support.cluster.harness import HANG_S, Cluster, eventually, node_environment, program

NEW_SESSION = ["setsid", "env", "--default-signal=HUP"]
"""The test runner itself may have a terminal, or ignore SIGHUP."""


@pytest.fixture
def one(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path, ["A"])
    yield cluster
    cluster.close()


def has_ipv6() -> bool:
    with socket.socket(socket.AF_INET6) as probe, suppress(OSError):
        probe.bind(("::1", 0))
        return True
    return False


@pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6")
@pytest.mark.parametrize("name", ["localhost", "::"])
def test_node_listens_on_every_address_of_a_hostname(name: str, one: Cluster) -> None:
    one.start("A", listen=name)
    for address in {info[4][0] for info in socket.getaddrinfo("localhost", 1)} | {"127.0.0.1"}:
        for port in (one.client_ports["A"], one.peer_ports["A"]):
            socket.create_connection((address, port), timeout=HANG_S).close()


def test_loopback_address_with_remote_members_logs_a_warning(one: Cluster) -> None:
    port, peer_port = one.client_ports["A"], one.peer_ports["A"]
    one.start("A", cluster=f"A=127.0.0.1:{port}/{peer_port},B=node-b.invalid:{port}")
    one.wait_for_log("A", "listens on a loopback address")
    one.stop("A")
    one.output("A").write_text("")
    one.start("A", cluster=f"A=127.0.0.1:{port}/{peer_port},B=localhost:{port + 1}")
    assert "listens on a loopback" not in one.log_text("A")


def start_in_a_terminal(one: Cluster, *prefix: str) -> int:
    """Start the node with a controlling terminal. Closing the returned descriptor hangs that up."""
    window, terminal = os.openpty()
    one.prefixes["A"] = [*NEW_SESSION, "sh", "-c", f'exec "$@" < {os.ttyname(terminal)}', "sh", *prefix]
    one.start()
    os.close(terminal)
    return window


def test_closing_its_terminal_stops_the_node_unless_sighup_is_ignored(one: Cluster) -> None:
    window = start_in_a_terminal(one)
    lock = one.data("A") / "lock"
    assert lock.read_text() == f"{one.pid('A')}\n"
    os.close(window)
    assert one.wait_for_exit("A") == 0
    assert lock.read_text() == ""
    os.close(start_in_a_terminal(one, "nohup"))
    one.client("A").set("key", "value")
    assert one.stop("A") == 0


def test_a_service_keeps_serving_after_sighup(one: Cluster) -> None:
    one.prefixes["A"] = NEW_SESSION
    one.start()
    one.send_signal("A", signal.SIGHUP)
    one.client("A").set("key", "value")
    assert log_events.STOPPING not in one.log_text("A")
    assert one.stop("A") == 0


def test_an_archiver_keeps_uploading_after_sighup(one: Cluster, tmp_path: Path) -> None:
    def archive_a_write() -> None:
        one.client("A").incr("key")
        seq = one.info("A")["commit_seq"]
        eventually(lambda: archiver.poll() or one.info("A").get("archive_seq", 0) >= seq, "the write is archived")

    one.start()
    command = [*NEW_SESSION, *program("kvnode"), "archive", tmp_path / "archive", f"--node=:{one.client_ports['A']}"]
    with subprocess.Popen(command, env=node_environment()) as archiver:
        try:
            archive_a_write()
            archiver.send_signal(signal.SIGHUP)
            archive_a_write()
        finally:
            archiver.terminate()
    assert archiver.returncode == 0


@pytest.mark.root
@pytest.mark.skipif(not shutil.which("unshare"), reason="unshare is not installed")
def test_node_running_as_pid_1_exits_on_sigterm_during_startup(one: Cluster) -> None:
    """As in a container, PID 1 ignores any signal for which it has no handler."""
    with closing(open(one.output("A"), "wb")) as out:  # noqa: PTH123
        outer = subprocess.Popen(
            ["unshare", "--pid", "--fork", "--kill-child", *one.command("A")],
            stderr=out,
            cwd=one.directory,
            env=one.environment("A"),
        )
        children = Path(f"/proc/{outer.pid}/task/{outer.pid}/children")

        def has_ended() -> bool:
            for child in children.read_text().split() if outer.poll() is None else ():
                with suppress(ProcessLookupError):
                    os.kill(int(child), signal.SIGTERM)
            return outer.poll() is not None

        try:
            eventually(has_ended, "the node exits")
        finally:
            outer.kill()
    assert (outer.wait(), one.log_text("A")) == (0, "")
