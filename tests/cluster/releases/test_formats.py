"""Tests that data written by earlier versions loads completely, including every key and the whole log."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from kvnode.cli import main
from tests.support.cluster.fixtures import MakeCluster, started

HERE = Path(__file__).parents[2] / "formats"
DIRECTORIES = sorted(path.parent for path in HERE.glob("*/expected.json"))


def expected(directory: Path) -> Any:
    return json.loads((directory / "expected.json").read_text())


@pytest.mark.parametrize("directory", DIRECTORIES, ids=lambda path: path.name)
def test_a_released_log_is_read_unchanged(directory: Path, tmp_path: Path) -> None:
    data = shutil.copytree(directory / "A", tmp_path / "A")
    shown = CliRunner().invoke(main, ["inspect-log", str(data), "--json"])
    assert shown.exit_code == 0
    assert [json.loads(line) for line in shown.stdout.splitlines()] == expected(directory)["entries"]
    assert CliRunner().invoke(main, ["verify", str(data)]).exit_code == 0


@pytest.mark.parametrize("directory", DIRECTORIES, ids=lambda path: path.name)
def test_a_node_runs_on_a_released_data_directory(directory: Path, make_cluster: MakeCluster) -> None:
    cluster = make_cluster("A")
    shutil.copytree(directory / "A", cluster.data("A"))
    client = started(cluster).client("A")
    wanted = expected(directory)
    assert cluster.digest("A") == wanted["digest"]
    assert {key.hex(): client.get(key).hex() for key in client.scan_iter()} == wanted["keys"]
    client.set("more", "of it")
    client.bgsave()
    cluster.restart("A")
    cluster.wait_for_leader()
    assert client.dbsize() == len(wanted["keys"]) + 1


SAMPLES = HERE / "backup-1"
CONTENTS = json.loads((SAMPLES / "contents.json").read_text())


@pytest.mark.parametrize("name", ["state.backup", "with-log.backup"])
def test_a_released_backup_is_restored(name: str, make_cluster: MakeCluster) -> None:
    cluster, backup = make_cluster("A", {"cluster_name": "new"}), str(SAMPLES / name)
    assert CONTENTS["digest"] in CliRunner().invoke(main, ["verify", backup]).stdout
    shown = CliRunner().invoke(main, ["inspect-log", backup, "--json", "--state-at", str(CONTENTS["seq"])])
    assert [json.loads(line) for line in shown.stdout.splitlines()] == CONTENTS["state"]
    member = ["--cluster", cluster.spec, "--cluster-name", "new", "--id", "A", "--data", str(cluster.data("A"))]
    assert CliRunner().invoke(main, ["restore", backup, *member]).exit_code == 0
    assert started(cluster).digest("A") == CONTENTS["digest"]


def test_released_dump_payloads_are_restored(make_cluster: MakeCluster) -> None:
    cluster = started(make_cluster("A"))
    for dump in CONTENTS["dumps"]:
        cluster.client("A").restore(dump["key"], dump["expires_ms"], bytes.fromhex(dump["payload"]), absttl=True)
    assert cluster.digest("A") == CONTENTS["digest"]
