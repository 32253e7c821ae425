"""Tests that `kvnode backup` refuses nodes that cannot provide a backup. tests/cluster/cli has those that can."""

from __future__ import annotations

import re
import socket
import threading
from collections.abc import Iterator

import pytest

from tests.support.cli.running import refused
from tests.support.cluster.harness import free_ports

pytestmark = pytest.mark.usefixtures("beside_data")


@pytest.fixture
def replies() -> Iterator[tuple[str, dict[bytes, bytes]]]:
    """Yield the address of a fake server, and its table of replies by command name."""
    table: dict[bytes, bytes] = {}
    listener = socket.create_server(("127.0.0.1", free_ports(1)[0]))

    def serve() -> None:
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            threading.Thread(target=answer, args=(connection,), daemon=True).start()

    def answer(connection: socket.socket) -> None:
        with connection:
            while data := connection.recv(4096):
                for word in re.findall(rb"\*\d+\r\n\$\d+\r\n(\w+)", data):
                    connection.sendall(table.get(word.upper(), b"+OK\r\n"))

    threading.Thread(target=serve, daemon=True).start()
    yield f"127.0.0.1:{listener.getsockname()[1]}", table
    listener.close()


def bulk(text: str) -> bytes:
    return b"$%d\r\n%s\r\n" % (len(text), text.encode())


@pytest.mark.system
def test_an_old_release_a_loading_node_and_redis_are_refused(replies: tuple[str, dict[bytes, bytes]]) -> None:
    address, table = replies
    about = "kvnode_version:0.0.9\r\nnode:A\r\npeer_port:1\r\nmembers:A=127.0.0.1:1/2\r\n"
    table |= {b"DBSIZE": b":1\r\n", b"CONFIG": b"*2\r\n" + bulk("cluster_name") + bulk("")}
    table[b"INFO"] = bulk(about + "commit_seq:7\r\n")
    assert "runs kvnode 0.0.9, which cannot serve backups; back up its data directory" in refused(
        "backup", address, "one"
    )
    table[b"INFO"] = bulk("node:A\r\nstate:loading 43 %\r\n")
    assert "is not ready (loading 43 %)" in refused("backup", address, "one")
    table[b"INFO"] = bulk("redis_version:7\r\n")
    assert "is not a kvnode" in refused("backup", address, "one")


@pytest.mark.system
def test_backup_reports_a_refused_connection() -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    assert refused("backup", address, "one") == f"{address}: connection refused"
