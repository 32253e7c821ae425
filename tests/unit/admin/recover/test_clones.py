"""`recover` compares its source with the running cluster, because a clone of the disks has the same identity."""

import shutil
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.cli.recovering import COMPACTING, compact, seq_of
from tests.support.cli.virtual_recovery import RecoveryTools, wait_until_ready
from tests.support.small_cluster import Cluster

SOURCES = {"plain": "backup plain", "with-log": "backup with-log --with-log", "archive": "archive archive --once"}
UNKNOWN = "cannot tell whether"


@pytest.fixture
def tools(monkeypatch, tmp_path):
    with RecoveryTools(monkeypatch, tmp_path, data=tmp_path / "production", **COMPACTING) as tools:
        tools.client().set("shared", "1")
        yield tools


@contextmanager
def at_clone(tools):
    production = tools.cluster
    shutil.copytree("production", "clone")
    tools.cluster = clone = Cluster("A", down="A", data=Path("clone").absolute(), **COMPACTING)
    clone.now_ms = production.now_ms
    clone.start("A")
    wait_until_ready(clone)
    yield tools.client()
    clone.crash("A")
    tools.cluster = production


def save(tools, source, value):
    """Make a source of the current cluster, and return the arguments that recover `color` from it."""
    client = tools.client()
    client.set("color", value)
    seq = seq_of(client)
    if source in SOURCES:
        tools.run(SOURCES[source])
    else:
        shutil.copytree(tools.cluster.data / "A", source)
    return source if source == "plain" else f"{source} --until-seq {seq}"


@pytest.mark.parametrize("source", [*SOURCES, "directory"])
@pytest.mark.parametrize("production", ["idle", "busy", "compacted"])
def test_a_clone_is_refused(tools, client, source, production):
    with at_clone(tools):
        arguments = save(tools, source, "the clone's")
    for _ in range(0 if production == "idle" else 10):
        client.incr("count")
    if production == "compacted":
        compact(tools, client)
    assert "from a clone" in tools.refused(f"recover {arguments} --yes")
    tools.run(f"recover {arguments} --yes --other-cluster")
    assert client.get("color") == b"the clone's"


@pytest.mark.parametrize("source", [*SOURCES, "directory"])
@pytest.mark.parametrize("is_compacted", [False, True])
def test_the_clusters_own_source_is_accepted(tools, client, source, is_compacted):
    arguments = save(tools, source, "green")
    client.delete("color")
    if is_compacted:
        compact(tools, client)
    assert (UNKNOWN in tools.run(f"recover {arguments} --yes")) == is_compacted
    assert client.get("color") == b"green"


def test_the_end_of_an_archive_vouches_for_its_older_points(tools, client):
    arguments = save(tools, "archive", "green")
    client.delete("color")
    compact(tools, client)
    tools.run("archive archive --once")
    assert UNKNOWN not in tools.run(f"recover {arguments} --yes")


def test_a_log_that_was_saved_at_a_clone_is_refused(tools, client):
    with at_clone(tools) as clone:
        clone.set("color", "the clone's")
        seq = seq_of(clone)
        tools.run("recover")
    client.set("color", "production's")
    client.incr("count")
    compact(tools, client)
    assert "from a clone" in tools.refused(f"recover --until-seq {seq} --yes")


def test_a_deposed_leaders_uncommitted_writes_matter_only_if_the_point_has_them(monkeypatch, tmp_path):
    with RecoveryTools(monkeypatch, tmp_path, "ABC", data=tmp_path / "data") as tools:
        cluster = tools.cluster
        cluster.elect("A")
        tools.client().set("color", "green")
        seq = seq_of(tools.client())
        cluster.partition("A")
        cluster.client("A").send("SET color uncommitted")
        cluster.settle()
        cluster.crash("A")
        cluster.run_until(lambda: cluster.leaders)
        tools.client("B").delete("color")
        assert "never committed" in tools.run(f"recover data/A --until-seq {seq + 1} --yes", 2)
        assert UNKNOWN not in tools.run(f"recover data/A --until-seq {seq} --yes")
        assert tools.client("B").get("color") == b"green"


def test_a_user_without_the_right_to_back_up_still_recovers(tools, client, monkeypatch):
    arguments = save(tools, "plain", "green")
    client.delete("color")
    client.execute_command("ACL SETUSER app on >pw ~* +@all -backup")
    monkeypatch.setenv("KVCLIENT_PASSWORD", "pw")
    assert UNKNOWN in tools.run(f"recover {arguments} --yes --user app")
    assert client.get("color") == b"green"
