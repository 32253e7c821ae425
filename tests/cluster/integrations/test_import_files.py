"""Runs `kvclient import` and `kvclient export` with RDB files, JSON Lines files and pipes."""

from __future__ import annotations

import resource
import shutil
import subprocess

import pytest

from tests.support.cluster.harness import node_environment, program
from tests.support.cluster.migration import fill, kvclient, nodes, raw, redis_server, snapshot


def piped(cluster, data, *arguments):
    command = [*program("kvclient"), *nodes(cluster), *arguments]
    return subprocess.run(command, input=data, capture_output=True, env=node_environment(), timeout=180, check=False)


@pytest.mark.parametrize("name", ["redis-server", "valkey-server"])
def test_a_dump_and_then_an_export_keep_every_key(cluster, tmp_path, name):
    def client(db=0):
        return raw(*cluster.address(cluster.wait_for_leader()), db=db)

    with redis_server(tmp_path, name=name) as old:
        fill(old)
        expected = snapshot(old.client)
        old.client().execute_command("SAVE")
    summary = f"Copy: {len(expected)} copied.\nVerify: {len(expected)} equal.\n"
    assert kvclient("import", tmp_path / "dump.rdb", "--verify", *nodes(cluster)) == (0, summary, "")
    assert snapshot(client) == expected

    assert kvclient("export", tmp_path / "keys.jsonl", "--verify", *nodes(cluster)) == (0, summary, "")
    data = (tmp_path / "keys.jsonl").read_bytes()
    if shutil.which("jq"):  # It rewrites numbers and escapes.
        data = subprocess.run(["jq", "-c", "."], input=data, capture_output=True, check=True).stdout
    client().execute_command("FLUSHALL")
    done = piped(cluster, data, "import", "-")
    assert (done.returncode, done.stderr) == (0, b"")
    assert snapshot(client) == expected


def test_a_dump_that_does_not_fit_in_tmpdir_leaves_nothing_behind(cluster, tmp_path):
    def limit_file_size():
        resource.setrlimit(resource.RLIMIT_FSIZE, (10_000, 10_000))

    with redis_server(tmp_path) as old:
        old.client().execute_command("DEBUG", "POPULATE", 5000)
        old.client().execute_command("SAVE")
    (scratch := tmp_path / "scratch").mkdir()
    options = {"preexec_fn": limit_file_size, "TMPDIR": str(scratch), "PYTHONDONTWRITEBYTECODE": "1"}
    code, _, errors = kvclient("import", tmp_path / "dump.rdb", *nodes(cluster), **options)
    assert (code, "Set TMPDIR" in errors, list(scratch.iterdir())) == (1, True, []), errors


def test_a_repeated_member_does_not_hide_an_extra_one(cluster):
    cluster.client(cluster.wait_for_leader()).sadd("s", "a", "b")
    line = b'{"key":"s","type":"set","part":%d,"last":%b,"value":["%b"]}\n'
    repeated = line % (1, b"false", b"a") + line % (2, b"false", b"a")
    assert piped(cluster, repeated + line % (3, b"true", b"a"), "import", "-", "--verify-only").returncode == 1
    assert piped(cluster, repeated + line % (3, b"true", b"b"), "import", "-", "--verify-only").returncode == 0


def test_a_truncated_pipe_fails_and_leaves_no_partial_value(cluster):
    client = cluster.client(cluster.wait_for_leader())
    client.rpush("list", *range(2500))
    lines = piped(cluster, b"", "export", "/dev/stdout").stdout.splitlines(keepends=True)
    assert lines[-1] == b'{"end":"kvclient-export","keys":1,"failed":0}\n'
    client.delete("list")
    done = piped(cluster, b"".join(lines[:-2]), "import", "-")
    assert done.returncode == 1
    assert b'key "list"' in done.stderr
    assert b"standard input is truncated" in done.stderr
    assert done.stdout == b"Copy (incomplete): 0 copied, 1 not copied.\n"
    assert client.keys() == []
