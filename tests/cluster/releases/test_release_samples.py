"""Everything that a release wrote in tests/support/cluster/release_samples.py still means the same."""

import json
import shutil

import pytest
from click.testing import CliRunner

from kvnode.admin.restore.restore_file import read_header
from kvnode.cli import main
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import ROOT, eventually
from tests.support.cluster.migration import kvclient, nodes, raw
from tests.support.cluster.release_samples import changes_after

FORMATS = ROOT / "tests/formats"
WITH_LOG = sorted([*FORMATS.glob("release-*/with-log.backup"), *FORMATS.glob("release-*/archive")])


@pytest.fixture(params=sorted(path.name for path in FORMATS.glob("release-*")))
def samples(request):
    return FORMATS / request.param


@pytest.fixture
def contents(samples):
    return json.loads((samples / "contents.json").read_text())


def kvnode(*words):
    result = CliRunner().invoke(main, [*map(str, words)])
    assert result.exit_code == 0, result.output
    return result.stdout


def asker(cluster):
    return raw(*cluster.address("A")).execute_command


def restored(make_cluster, backup, *options):
    cluster = make_cluster("A", {"cluster_name": "new"})
    member = ["--cluster", cluster.spec, "--cluster-name", "new", "--id", "A", "--data", cluster.data("A")]
    kvnode("restore", backup, *member, *options)
    return started(cluster)


def check_replies(cluster, contents):
    assert {line: repr(asker(cluster)(*line.split())) for line in contents["replies"]} == contents["replies"]


def test_the_tools_read_the_data_directory(samples, contents, tmp_path):
    kvnode("verify", data := shutil.copytree(samples / "A", tmp_path / "A"))
    assert set(kvnode("inspect-log", data, "--json").splitlines()) >= set(contents["short_entries"])


def test_a_node_runs_on_the_data_directory_and_continues_its_cursors(samples, contents, make_cluster):
    cluster = make_cluster("A", {"join": contents["cluster_id"]})
    shutil.copytree(samples / "A", cluster.data("A"))
    check_replies(started(cluster), contents)
    assert {cursor: changes_after(asker(cluster), cursor) for cursor in contents["cursors"]} == contents["cursors"]
    asker(cluster)("SAVE")
    cluster.restart("A")
    cluster.wait_for_leader()
    check_replies(cluster, contents)
    assert cluster.info("A")["cluster_identity"] == contents["cluster_identity"]


def test_the_backup_the_export_and_the_dumps_hold_the_same_data(samples, contents, make_cluster):
    cluster = restored(make_cluster, samples / "state.backup")
    check_replies(cluster, contents)
    assert kvclient("import", samples / "export.jsonl", "--verify-only", *nodes(cluster))[0] == 0
    ask = asker(cluster)
    ask("FUNCTION", "RESTORE", bytes.fromhex(contents["function_dump"]), "FLUSH")
    for key, payload in contents["dumps"].items():
        ask("RESTORE", key, max(0, ask("PEXPIRETIME", key)), bytes.fromhex(payload), "REPLACE", "ABSTTL")
    check_replies(cluster, contents)


@pytest.mark.parametrize(("samples", "name"), [(it.parent.name, it.name) for it in WITH_LOG], indirect=["samples"])
def test_a_backup_or_archive_restores_a_seq_and_returns_its_popped_job(samples, name, contents, make_cluster):
    kvnode("verify", samples / name)
    cluster = restored(make_cluster, samples / name, "--until-seq", contents["pop_seq"])
    assert eventually(lambda: asker(cluster)("LPOP", "queue:default"), "the job returns") == b"job"
    check_replies(cluster, contents)


@pytest.mark.parametrize("samples", sorted(it.parent.name for it in FORMATS.glob("*/cluster.restore")), indirect=True)
def test_a_restore_file_creates_its_cluster(samples, contents, make_cluster):
    with (samples / "cluster.restore").open("rb") as file:
        new = read_header(file)
    cluster = make_cluster("A", {"cluster_name": new.name})
    shutil.copytree(samples / "A", cluster.data("A"))
    kvnode("restore", samples / "cluster.restore", "--data", cluster.data("A").parent, "--cluster", cluster.spec)
    check_replies(started(cluster), contents)
    assert cluster.info("A")["cluster_identity"] == new.identity != contents["cluster_identity"]
