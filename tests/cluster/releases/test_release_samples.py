"""Everything that a release wrote in tests/support/cluster/release_samples.py still means the same."""

import json
import shutil
import subprocess
from urllib.parse import urlparse

import pytest
from click.testing import CliRunner

from kvnode.admin.restore.restore_file import read_header
from kvnode.cli import main
from kvnode.versions import SUPPORTED
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import ROOT, eventually, free_ports, node_environment, program
from tests.support.cluster.migration import kvclient, nodes, raw
from tests.support.cluster.release_samples import all_keys, changes_after, evict_all

FORMATS = ROOT / "tests/formats"
WITH_LOG = sorted([*FORMATS.glob("release-*/with-log.backup"), *FORMATS.glob("release-*/archive")])
CACHES = sorted(str(path.relative_to(FORMATS)) for path in FORMATS.glob("release-*/caches/*"))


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


def on_data_directory(make_cluster, samples, contents, **options):
    cluster = make_cluster("A", {"join": contents["cluster_id"], **options})
    shutil.copytree(samples / "A", cluster.data("A"))
    return started(cluster)


def check_replies(cluster, contents):
    assert {line: repr(asker(cluster)(*line.split())) for line in contents["replies"]} == contents["replies"]


def test_the_tools_read_the_data_directory(samples, contents, tmp_path):
    kvnode("verify", data := shutil.copytree(samples / "A", tmp_path / "A"))
    assert set(kvnode("inspect-log", data, "--json").splitlines()) >= set(contents["short_entries"])


def test_a_node_runs_on_the_data_directory_and_continues_its_cursors(samples, contents, make_cluster):
    cluster = on_data_directory(make_cluster, samples, contents)
    check_replies(cluster, contents)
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


@pytest.mark.parametrize("samples", CACHES, indirect=True)
@pytest.mark.parametrize("state", ["held", "upgraded", "restored"])
def test_a_declared_cache_covers_the_same_keys(samples, contents, make_cluster, state):
    version = contents["cluster_version"]
    if state == "restored":
        cluster = restored(make_cluster, samples / "archive")
    else:
        cluster = on_data_directory(make_cluster, samples, contents, cluster_version_max=version)
        if state == "upgraded":
            kvnode("upgrade", "finish", "--cluster", cluster.spec)
        assert cluster.info("A")["cluster_version"] == (SUPPORTED if state == "upgraded" else version)
    assert all_keys(asker(cluster)) == contents["keys"]
    assert evict_all(asker(cluster)) == contents["kept"]


@pytest.mark.parametrize("samples", [name for name in CACHES if name.endswith("named")], indirect=True)
@pytest.mark.parametrize("is_foreign", [False, True])
def test_the_claims_decide_whether_an_archive_continues(samples, contents, make_cluster, tmp_path, is_foreign):
    cluster = on_data_directory(make_cluster, samples, contents, retain_bytes=0, segment_bytes=4096)
    archive, ask = shutil.copytree(samples / "archive", tmp_path / "archive"), asker(cluster)
    (claim,) = archive.glob("*/claims/*")
    if is_foreign:
        claim.rename(claim.with_name(claim.name.partition("-")[0] + "-00000000.v1.claim"))
    ask("SET", "later", "v")
    seq = cluster.info("A")["last_seq"]

    def has_compacted():
        ask("SET", "filler", bytes(5000))
        ask("SAVE")
        return cluster.info("A", "persistence")["oldest_seq"] > seq

    eventually(has_compacted, "the log cannot confirm the archive")
    result = CliRunner().invoke(main, ["archive", str(archive), "--once", "--cluster", cluster.spec])
    assert (result.exit_code, "never archived" in result.output) == ((2, True) if is_foreign else (0, False))
    if not is_foreign:
        assert asker(restored(make_cluster, archive))("GET", "later") == b"v"


@pytest.mark.parametrize("samples", sorted(it.parent.name for it in FORMATS.glob("*/branch")), indirect=True)
def test_a_kept_branch_starts_with_its_password_and_its_cache(samples, contents, tmp_path):
    folder, (port, peer_port) = shutil.copytree(samples / "branch", tmp_path / "staging"), free_ports(2)
    options = ["--config", folder / "kvnode.toml", "--data", folder / "data", "--port", f"{port}/{peer_port}"]
    command = [*program("kvnode"), "start", *options]
    with subprocess.Popen(command, env=node_environment(), stdout=subprocess.PIPE, text=True) as node:
        try:
            url = urlparse(node.stdout.readline().strip())
            ask = raw(url.hostname, port, password=(folder / "password").read_text().strip()).execute_command
            expected = contents["replies"].copy()
            del expected["ACL LIST"], expected["CONFIG GET maxmemory"]  # A branch has its own.
            assert {line: repr(ask(*line.split())) for line in expected} == expected
            assert set(all_keys(ask)) - set(evict_all(ask)) == {"0 cache:page2"}
        finally:
            node.terminate()
    assert node.returncode == 0
