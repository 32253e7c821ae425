"""Tests slow and failing DNS resolution in nodes and clients, using the fake resolver in names.c."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.cluster.conftest import MakeCluster
from tests.cluster.harness import Cluster, eventually, node_environment, program

SLOW_MS = 2200
"""Longer than a node waits for a look-up before it dials by what it knows."""
SILENT_MS = 60_000


class Names:
    """What names.c answers, for all who run in `environment`."""

    def __init__(self, directory: Path) -> None:
        compiler = shutil.which("cc")
        if compiler is None:
            pytest.skip("there is no C compiler (cc) to build tests/cluster/names.c with")
        library = directory / "names.so"
        flags = ["-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-Werror"]
        subprocess.run([compiler, *flags, "-o", library, Path(__file__).with_name("names.c"), "-ldl"], check=True)
        self._file = directory / "names"
        self._rules: dict[str, str] = {}
        self.environment = {"LD_PRELOAD": str(library), "NAMES": str(self._file)}

    def set(self, delay_ms: int, answer: str, *names: str) -> None:
        self._rules |= {name: f"{name} {delay_ms} {answer}\n" for name in names}
        written = self._file.with_suffix(".new")
        written.write_text("".join(self._rules.values()))
        written.replace(self._file)

    def wait_for(self, what: str, times: int) -> None:
        """Until that has been noted so many times more."""
        log = self._file.with_suffix(".log")
        before = log.read_text().count(what)
        eventually(lambda: log.read_text().count(what) >= before + times, f"{what}, {times} times")


@pytest.fixture
def names(tmp_path: Path) -> Names:
    return Names(tmp_path)


@pytest.fixture
def named(make_cluster: MakeCluster, names: Names) -> Cluster:
    """Three nodes that know each other by name; not started."""
    cluster = make_cluster()
    members = [f"{id}=127.0.0.1:{cluster.client_ports[id]}/{id.lower()}.test:{cluster.peer_ports[id]}" for id in "ABC"]
    cluster.options |= {"cluster": ",".join(members), "listen": "127.0.0.1"}
    cluster.environments = dict.fromkeys("ABC", names.environment)
    return cluster


def test_members_with_names_that_are_found_late_or_never(named: Cluster, names: Names) -> None:
    names.set(SLOW_MS, "127.0.0.1", "a.test", "b.test", "c.test")
    named.start()
    named.wait_until_all_vote()
    leader = named.wait_for_leader()
    away, other = named.followers()
    named.kill(away)
    name = f"{away.lower()}.test"

    names.set(SLOW_MS, "unknown", name)
    names.wait_for(f"{name} unknown", 6)  # by all three channels of both nodes, later than any of them waits
    assert named.running == [id for id in "ABC" if id != away]
    named.client(leader).set("key", "value")

    names.set(SILENT_MS, "silent", name)
    names.wait_for(f"{name} asked", 6)
    named.start(away)
    named.wait_until_equal()  # by the address that was known before
    assert named.stop(other) == 0  # which does not wait for the look-ups that are under way


@pytest.mark.parametrize(
    ("command", "answer"),
    [
        ("kvnode status --node silent.test:1 --node {node}", "A is the leader; 1 of 2 members up."),
        ("kvclient --timeout 1 --node silent.test:1 --node {node} ping", "PONG"),
        ("kvclient --timeout 1 --node silent.test:1 --node {node} status", "leader"),
    ],
)
def test_a_silent_name_does_not_keep_a_healthy_node_from_being_asked(
    make_cluster: MakeCluster, names: Names, command: str, answer: str
) -> None:
    names.set(SILENT_MS, "silent", "silent.test")
    cluster = make_cluster("A")
    cluster.start()
    cluster.wait_for_leader()
    name, *words = command.format(node=f"127.0.0.1:{cluster.client_ports['A']}").split()
    done = subprocess.run(
        [*program(name), *words],
        capture_output=True,
        text=True,
        timeout=SILENT_MS / 1000 / 2,
        env=node_environment() | names.environment,
        check=False,
    )
    assert (answer in done.stdout, done.stderr) == (True, ""), done
