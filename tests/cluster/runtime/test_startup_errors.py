"""Tests that a node that cannot start prints one clear line and changes nothing.

The exit code is 2, or 5 if the problem may be temporary.
"""

from __future__ import annotations

import shutil
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HOST, Cluster, free_ports

MakeCluster = Callable[..., Cluster]


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The data directories of a three-node cluster that has committed a write."""
    cluster = Cluster(tmp_path_factory.mktemp("template") / "cluster")
    try:
        started(cluster)
        cluster.client(cluster.wait_for_leader()).set("key", "value")
        cluster.wait_until_equal()
        for id in cluster.ids:
            cluster.kill(id)
    finally:
        cluster.close()
    return cluster.directory


@pytest.fixture
def stopped(make_cluster: MakeCluster, template: Path) -> Cluster:
    """Three stopped nodes with existing logs."""
    cluster = make_cluster()
    for id in cluster.ids:
        shutil.copytree(template / id, cluster.data(id))
    return cluster


def tree(directory: Path) -> dict[str, tuple[int, int, bytes]]:
    """Return each file's mode, mtime and content. Skip the lock file, which names the last process to open it."""
    found = {}
    for path in sorted([directory, *directory.rglob("*")]):
        if path.name != "lock":
            status = path.lstat()
            content = path.read_bytes() if path.is_file() else b""
            found[str(path.relative_to(directory))] = (status.st_mode, status.st_mtime_ns, content)
    return found


def check_refused(
    nodes: Cluster, id: str, /, *words: str, data: Path | None = None, expected: int = 2, **options: object
) -> str:
    """Check that the node exits with `expected`, prints one line containing `words`, and changes no file."""
    directory = data or nodes.data(id)
    before = tree(directory) if directory.is_dir() else None
    code, text = nodes.refused_start(id, data=directory, **options)
    assert code == expected, text
    lines = text.splitlines()
    assert len(lines) == 1, text
    assert lines[0].startswith("kvnode: ")
    for word in words:
        assert word in lines[0], text
    if before is not None:
        assert tree(directory) == before, "the data directory was modified"
    return lines[0]


def test_locked_data_directory_is_refused(cluster: Cluster) -> None:
    node = cluster.followers()[0]
    client_port, peer_port = free_ports(2)
    others = ",".join(part for part in cluster.spec.split(",") if not part.startswith(f"{node}="))
    elsewhere = f"{node}={HOST}:{client_port}/{peer_port},{others}"
    code, text = cluster.refused_start(node, cluster=elsewhere)
    assert (code, len(text.splitlines())) == (2, 1), text
    assert str(cluster.data(node)) in text
    assert "another process" in text.lower()
    cluster.client(node).set("key", "value")  # The first process keeps serving.
    cluster.wait_until_equal()


def test_starting_a_node_twice_reports_the_port_conflict(cluster: Cluster) -> None:
    """The node binds its ports before it opens the data directory."""
    node = cluster.followers()[0]
    code, text = cluster.refused_start(node)
    assert (code, len(text.splitlines())) == (2, 1), text
    assert str(cluster.client_ports[node]) in text
    assert f"already running on {cluster.data(node)} (process id {cluster.info(node, 'server')['process_id']})" in text
    cluster.client(node).set("key", "value")
    cluster.wait_until_equal()


def test_data_directory_of_another_member_is_refused(stopped: Cluster) -> None:
    check_refused(stopped, "B", "A", "B", data=stopped.data("A"))


def test_start_is_refused_with_a_changed_member_set(stopped: Cluster) -> None:
    spec = stopped.spec.replace("C=", "D=")
    check_refused(stopped, "A", "member", cluster=spec)
    check_refused(stopped, "A", "member", cluster=stopped.spec.rpartition(",")[0])


def test_start_is_refused_with_a_changed_cluster_name(stopped: Cluster) -> None:
    check_refused(stopped, "A", "cluster", cluster_name="another")


def test_changed_member_addresses_are_accepted(stopped: Cluster) -> None:
    ports = free_ports(6)
    stopped.client_ports = dict(zip("ABC", ports[:3], strict=True))
    stopped.peer_ports = dict(zip("ABC", ports[3:], strict=True))
    stopped.start()
    stopped.wait_for_leader()
    assert stopped.client("B").get("key") == b"value"


@pytest.mark.parametrize("port", ["client", "peer"])
def test_port_in_use_is_reported(stopped: Cluster, port: str) -> None:
    number = stopped.client_ports["A"] if port == "client" else stopped.peer_ports["A"]
    with socket.create_server((HOST, number)):
        check_refused(stopped, "A", str(number), "in use")


def test_id_outside_the_member_list_is_refused(stopped: Cluster) -> None:
    check_refused(stopped, "Z", "Z", data=stopped.directory / "Z")
    assert not (stopped.directory / "Z").exists()


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"cluster": "A"}, ["A"]),
        ({"cluster": "A=127.0.0.1:0"}, ["0"]),
        ({"cluster": "A=127.0.0.1:70000"}, ["70000"]),
        ({"cluster": "A=127.0.0.1:3000,A=127.0.0.1:3001"}, ["A"]),
        ({"heartbeat_ms": "soon"}, ["heartbeat-ms", "soon"]),
        ({"heartbeat_ms": "600", "election_timeout_ms": "500"}, ["heartbeat"]),
        ({"value_bytes_max": "1TiB"}, ["value-bytes-max"]),
    ],
)
def test_invalid_configuration_is_refused(stopped: Cluster, options: dict[str, object], words: list[str]) -> None:
    check_refused(stopped, "A", "configuration", *words, **options)


def test_non_local_listen_address_is_reported(stopped: Cluster) -> None:
    """The address may appear once the network is up, so the exit code is not that of a configuration error."""
    check_refused(stopped, "A", "192.0.2.1", expected=5, cluster=stopped.spec.replace(f"A={HOST}", "A=192.0.2.1"))


def test_unresolvable_hostname_is_reported(stopped: Cluster) -> None:
    spec = stopped.spec.replace(f"A={HOST}", "A=node-a.invalid")
    check_refused(stopped, "A", "cannot listen on node-a.invalid", expected=5, cluster=spec)


def test_invalid_hostname_is_refused(stopped: Cluster) -> None:
    for id in ("A", "B"):  # A is the node itself, and B is a peer.
        spec = stopped.spec.replace(f"{id}={HOST}", f"{id}=node-b..internal")
        check_refused(stopped, "A", "bad configuration", f"member {id}", "node-b..internal", cluster=spec)


def test_data_path_that_is_a_file_is_refused(stopped: Cluster) -> None:
    path = stopped.directory / "file"
    path.write_text("something")
    check_refused(stopped, "A", str(path), data=path)
    assert path.read_text() == "something"


def test_data_path_below_a_file_is_refused(stopped: Cluster) -> None:
    path = stopped.directory / "file"
    path.write_text("something")
    check_refused(stopped, "A", str(path), data=path / "A")


def test_symlink_in_the_data_directory_is_refused(stopped: Cluster) -> None:
    """The node must not write to the link's target."""
    other = stopped.directory / "elsewhere"
    path = next(stopped.data("A").rglob("*.log"))
    path.rename(other)
    path.symlink_to(other)
    content = other.read_bytes()
    check_refused(stopped, "A", str(stopped.data("A")))
    assert other.read_bytes() == content


@pytest.mark.unprivileged
def test_unreadable_data_directory_is_refused(stopped: Cluster) -> None:
    stopped.data("A").chmod(0)
    try:
        code, text = stopped.refused_start("A")
    finally:
        stopped.data("A").chmod(0o700)
    assert (code, len(text.splitlines())) == (2, 1), text
