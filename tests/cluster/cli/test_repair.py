"""Tests `kvnode repair` of a stopped node from running peers, and `kvnode verify` on directories in use."""

from __future__ import annotations

import os
import random
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from kvnode.log.checkpoint import checkpoint_path, checkpoint_seqs
from kvnode.log.files import REAL
from tests.support.cli.damaged_logs import flip, segment
from tests.support.cluster.fixtures import CLUSTERS, MakeCluster, started
from tests.support.cluster.harness import HANG_S, HOST, ROOT, Cluster, eventually, node_environment, program
from tests.support.cluster.load import load
from tests.support.cluster.proxy import Proxy

KIB, MIB = 1024, 1024 * 1024
VALUE = b"v" * 20 * KIB
GAP_BYTES = 1_900_000


@pytest.fixture(scope="module")
def filled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """The tests of this module share three nodes with about 5 MiB in many segments."""
    cluster = Cluster(tmp_path_factory.mktemp("repair") / "cluster", options={"segment_bytes": "256KiB"})
    try:
        started(cluster)
        client = cluster.client(cluster.wait_for_leader())
        for number in range(250):
            client.set(f"key{number}", VALUE)
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def cluster(filled: Cluster, request: pytest.FixtureRequest) -> Cluster:
    """Return the shared cluster once all nodes are running and have the same data."""
    request.node.stash[CLUSTERS] = [filled]
    if len(filled.running) < len(filled.ids):
        filled.start()
    filled.wait_for_leader()
    filled.wait_until_equal()
    return filled


def command(*arguments: object) -> list[str]:
    return [*program("kvnode"), *map(str, arguments)]


def run(*arguments: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command(*arguments),
        capture_output=True,
        text=True,
        timeout=HANG_S,
        cwd=ROOT,
        env=node_environment(),
        check=False,
    )


def peer(cluster: Cluster, id: str) -> str:
    return f"{HOST}:{cluster.peer_ports[id]}"


def segments(directory: Path) -> list[Path]:
    return sorted(directory.glob("*.log"))


def stop_and_corrupt(cluster: Cluster) -> tuple[str, str]:
    """Stop a follower, corrupt two of its records and delete 2 MiB of its log. Return its id and the leader's."""
    leader = cluster.wait_for_leader()
    stopped = cluster.followers()[0]
    assert cluster.stop(stopped) == 0
    paths = segments(cluster.data(stopped))
    after, size = 3, 0
    while size < GAP_BYTES:  # After an earlier repair, this range may be a single segment.
        size += paths[after].stat().st_size
        paths[after].unlink()
        after += 1
    for path in (paths[1], paths[after + 3]):
        data = bytearray(path.read_bytes())
        data[len(data) // 2] ^= 0xFF
        path.write_bytes(data)
    return stopped, leader


def check_intact(cluster: Cluster, id: str) -> None:
    """Check that the directory passes `verify`, and that its node starts as a voter with the same data."""
    done = run("verify", cluster.data(id))
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    assert all(line.startswith("OK ") for line in done.stdout.partition("\n\n")[0].splitlines()), done.stdout
    assert not list(cluster.data(id).glob("*.tmp"))
    before = len(cluster.log_text(id))
    cluster.start(id)
    assert cluster.info(id)["may_vote"] == 1
    cluster.wait_until_equal()
    text = cluster.log_text(id)[before:]
    assert "set aside" not in text
    assert "damage" not in text
    assert "corrupt" not in text


def test_a_stopped_node_is_repaired_while_the_others_serve(cluster: Cluster) -> None:
    stopped, leader = stop_and_corrupt(cluster)
    data = cluster.data(stopped)
    assert run("verify", data).returncode == 1
    with load(cluster, "meanwhile", *cluster.running, pause_ms=5) as writers:
        writers.wait_for(50)
        done = run("repair", data, "--from", peer(cluster, leader))
        writers.wait_for(50)
        writes = writers.stop()
    assert (done.returncode, done.stderr) == (0, "")
    first, *_, repaired, last = done.stdout.splitlines()
    assert first == f"{data}: node {stopped}, 3 ranges to repair"
    assert repaired.startswith("repaired 3 of 3 ranges: ")
    assert f" entries from {peer(cluster, leader)}, " in repaired
    assert last == "`kvnode start` would start this node."
    check_intact(cluster, stopped)
    writes.check(cluster.client(stopped))


def test_history_and_its_checkpoint_are_repaired_from_a_running_member(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster(options={"retain_bytes": "1KiB"}))
    leader = cluster.wait_for_leader()
    stopped, client = cluster.followers()[0], cluster.client(leader)
    data = cluster.data(stopped)
    for number in range(3):
        client.set(f"key{number}", VALUE)
        client.save()
        eventually(
            lambda: checkpoint_seqs(REAL, data) == checkpoint_seqs(REAL, cluster.data(leader)), "both have saved"
        )
    eventually(lambda: len(checkpoint_seqs(REAL, data)) == 2, "the log is compacted")
    oldest = checkpoint_seqs(REAL, data)[0]
    eventually(lambda: segments(data)[0] == segment(data, oldest + 1), "the log starts at the older checkpoint")
    assert cluster.stop(stopped) == 0
    for path in (checkpoint_path(data, oldest), segments(data)[0]):
        flip(path, 10 * KIB)
    done = run("repair", data, "--from", peer(cluster, leader))
    assert (done.returncode, done.stderr) == (0, "")
    assert f"repaired {checkpoint_path(data, oldest)} from {peer(cluster, leader)}" in done.stdout
    check_intact(cluster, stopped)


def test_repair_refuses_a_running_node_and_accepts_a_client_port(cluster: Cluster) -> None:
    stopped, leader = stop_and_corrupt(cluster)
    running = next(id for id in cluster.running if id != leader)
    done = run("repair", cluster.data(running), "--from", peer(cluster, leader))
    assert done.returncode == 2
    assert done.stderr.startswith(f"kvnode: {cluster.data(running)} is in use by process {cluster.pid(running)}: ")
    client_port = f"{HOST}:{cluster.client_ports[leader]}"
    done = run("repair", cluster.data(stopped), "--from", client_port)
    assert done.returncode == 0, done.stdout + done.stderr
    text = f"kvnode: {client_port} is a client port; using the peer port {peer(cluster, leader)} instead\n"
    assert done.stderr == text
    check_intact(cluster, stopped)


def test_a_member_of_another_cluster_is_refused(cluster: Cluster, make_cluster: MakeCluster) -> None:
    stopped, _ = stop_and_corrupt(cluster)
    other = make_cluster(options={"cluster_name": "other"})
    other.start("A")
    done = run("repair", cluster.data(stopped), "--from", peer(other, "A"))
    assert done.returncode == 2
    assert f"the member at {peer(other, 'A')} refused the handshake: another cluster" in done.stderr


# Interrupted repairs


def proxy_to(cluster: Cluster, id: str, bytes_max: int) -> closing[Proxy]:
    """Return a proxy that stalls after it has forwarded `bytes_max` of a member's replies."""
    return closing(Proxy(cluster.peer_address(id), partition_after_bytes=bytes_max))


@contextmanager
def running(*arguments: object) -> Iterator[subprocess.Popen[str]]:
    process = subprocess.Popen(
        command(*arguments),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=ROOT,
        env=node_environment(),
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def wait_until_stalled(process: subprocess.Popen[str], before: Proxy) -> None:
    eventually(lambda: before.is_partitioned or process.poll() is not None, "the proxy stalls")
    assert process.poll() is None, process.communicate()


def interrupt(cluster: Cluster, stopped: str, leader: str, bytes_max: int, number: signal.Signals) -> tuple[int, str]:
    """Signal a repair once it has fetched `bytes_max`. Return its exit code and standard error."""
    with (
        proxy_to(cluster, leader, bytes_max) as before,
        running("repair", cluster.data(stopped), "--from", before.address) as process,
    ):
        wait_until_stalled(process, before)
        process.send_signal(number)
        _, error = process.communicate(timeout=HANG_S)
        return process.returncode, error


def test_an_interrupted_repair_resumes(cluster: Cluster) -> None:
    stopped, leader = stop_and_corrupt(cluster)
    data = cluster.data(stopped)
    code, error = interrupt(cluster, stopped, leader, 3 * MIB // 2, signal.SIGINT)
    assert code == 130
    assert error == "kvnode: interrupted. Completed repairs are kept; run the command again to continue.\n"
    assert not list(data.glob("*.tmp"))
    done = run("verify", data)
    assert "; 2 errors" in done.stdout, "the first of three ranges stays repaired"
    assert run("repair", data, "--from", peer(cluster, leader)).returncode == 0
    check_intact(cluster, stopped)


@pytest.mark.slow
def test_repeated_kills_during_a_repair_add_no_corruption(cluster: Cluster) -> None:
    stopped, leader = stop_and_corrupt(cluster)
    data = cluster.data(stopped)
    ranges = 3
    for bytes_max in (1, 10 * KIB, 40 * KIB, MIB, 3 * MIB // 2):
        code, _ = interrupt(cluster, stopped, leader, bytes_max, signal.SIGKILL)
        assert code == -signal.SIGKILL
        done = run("verify", data)
        left = len([line for line in done.stdout.splitlines() if line.lstrip().startswith(("damaged ", "missing "))])
        assert left <= ranges, "an interrupted repair adds no corruption"
        ranges = left
    assert ranges == 2
    done = run("repair", data, "--from", peer(cluster, leader))
    assert done.returncode == 0, done.stdout + done.stderr
    check_intact(cluster, stopped)


@pytest.mark.slow
def test_repair_survives_kills_while_it_replaces_files(cluster: Cluster) -> None:
    """Each kill comes after a random number of files have changed."""
    stopped, leader = stop_and_corrupt(cluster)
    data = cluster.data(stopped)
    chance = random.Random(7)
    for _ in range(6):
        with running("repair", data, "--from", peer(cluster, leader)) as process:
            wait_for_changes(process, data, chance.choice([1, 2, 3, 5, 8]))
            process.kill()
    assert run("repair", data, "--from", peer(cluster, leader)).returncode == 0
    check_intact(cluster, stopped)


def wait_for_changes(process: subprocess.Popen[str], directory: Path, count: int) -> None:
    """Wait until `count` directory entries have changed or the process has exited."""
    before = names(directory)
    enough = f"{count} changes in {directory}"
    eventually(lambda: len(before ^ names(directory)) >= count or process.poll() is not None, enough, poll_s=0.001)


def names(directory: Path) -> set[tuple[str, int]]:
    with os.scandir(directory) as entries:
        return {(entry.name, entry.inode()) for entry in entries}


def test_repair_continues_after_its_source_restarts(cluster: Cluster) -> None:
    stopped, leader = stop_and_corrupt(cluster)
    data = cluster.data(stopped)
    with (
        proxy_to(cluster, leader, 3 * MIB // 2) as before,
        running("repair", data, "--from", before.address) as process,
    ):
        wait_until_stalled(process, before)
        cluster.kill(leader)
        before.heal()
        cluster.start(leader)
        output, error = process.communicate(timeout=HANG_S)
    assert (process.returncode, error) == (0, "")
    assert "repaired 3 of 3 ranges" in output
    check_intact(cluster, stopped)


@pytest.mark.slow
def test_repair_switches_to_another_member_if_its_source_dies(cluster: Cluster) -> None:
    stopped, leader = stop_and_corrupt(cluster)
    other = next(id for id in cluster.running if id != leader)
    data = cluster.data(stopped)
    with (
        proxy_to(cluster, leader, 3 * MIB // 2) as before,
        running("repair", data, "--from", before.address, "--from", peer(cluster, other)) as process,
    ):
        wait_until_stalled(process, before)
        cluster.kill(leader)
        before.heal()
        output, error = process.communicate(timeout=HANG_S)
    assert (process.returncode, error) == (0, "")
    repaired = next(line for line in output.splitlines() if line.startswith("repaired"))
    assert before.address in repaired
    assert peer(cluster, other) in repaired
    cluster.start(leader)
    check_intact(cluster, stopped)


# Verifying running nodes


@pytest.mark.slow
def test_verify_passes_on_running_nodes_under_load(cluster: Cluster) -> None:
    with load(cluster, "key", pipeline=8, value_bytes=500, pause_ms=20) as writers:
        for _ in range(3):
            for id in cluster.ids:
                writers.wait_for(20)
                done = run("verify", cluster.data(id))
                assert done.returncode == 0, done.stdout + done.stderr
                assert f"OK       lock       locked by process {cluster.pid(id)}\n" in done.stdout
        writers.stop()
