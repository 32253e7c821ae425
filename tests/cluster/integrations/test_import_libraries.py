"""Function libraries are imported, exported and compared."""

from __future__ import annotations

import pytest

from tests.support.cluster.fixtures import started
from tests.support.cluster.migration import kvclient, libraries, library, nodes, raw, redis_server


@pytest.fixture
def old(tmp_path):
    with redis_server(tmp_path) as server:
        do = server.client().execute_command
        do("SET", "k", "v")
        do("FUNCTION", "LOAD", library("one", 1))
        do("FUNCTION", "LOAD", library("two", 2) + b" -- \xff")
        yield server


def test_libraries_travel_by_server_rdb_file_and_json_lines(single, old, tmp_path):
    new, expected = raw(*single.address("A")), libraries(old.client())
    summary = "Copy: 1 copied, 2 function libraries copied.\nVerify: 1 equal, 2 function libraries equal.\n"
    old.client().execute_command("SAVE")
    for source in (old.url, tmp_path / "dump.rdb", tmp_path / "keys"):
        new.execute_command("FLUSHALL")
        new.execute_command("FUNCTION", "FLUSH")
        assert kvclient("import", source, "--verify", *nodes(single)) == (0, summary, "")
        assert (libraries(new), new.execute_command("FCALL", "two", 0)) == (expected, 2)
        assert kvclient("export", tmp_path / "keys", "--replace", "--verify", *nodes(single)) == (0, summary, "")
    with redis_server(tmp_path, "--dbfilename", "none.rdb") as back:
        assert kvclient("export", back.url, "--verify", *nodes(single)) == (0, summary, "")
        assert libraries(back.client()) == expected


def test_a_different_library_is_left_alone_unless_replaced(single, old):
    new = raw(*single.address("A"))
    new.execute_command("FUNCTION", "LOAD", library("one", 5))
    new.execute_command("FUNCTION", "LOAD", library("extra", 5))
    code, summary, _ = kvclient("import", old.url, "--verify-only", "--json", *nodes(single))
    assert (code, [summary["verify"][name] for name in ("different", "missing", "only_in_target")]) == (1, [1, 2, 1])

    code, summary, errors = kvclient("import", old.url, "--json", *nodes(single))
    assert (code, summary["copy"]["conflicts"], summary["libraries"]) == (1, 1, {"copy": 1, "verify": None})
    assert "library one: it exists in the target" in errors
    assert new.execute_command("FCALL", "one", 0) == 5

    assert kvclient("import", old.url, "--replace", "--verify", "--db", "0", *nodes(single))[0] == 0
    assert libraries(new) == libraries(old.client()) | {b"extra": library("extra", 5)}


def test_a_cluster_without_functions_takes_the_keys_and_names_the_libraries(make_cluster, old, tmp_path):
    cluster = started(make_cluster("A", {"cluster_version_max": 2}))
    code, output, errors = kvclient("import", old.url, *nodes(cluster))
    assert (code, output, errors.count("need cluster version 3")) == (1, "Copy: 1 copied, 2 not copied.\n", 2)
    assert kvclient("export", tmp_path / "keys", "--verify", *nodes(cluster))[0] == 0


def test_a_user_who_cannot_list_libraries_exports_only_while_there_are_none(make_cluster, tmp_path):
    (file := tmp_path / "users.acl").write_text("user mover on >secret ~* +@read +select +info\n")
    cluster = started(make_cluster("A", {"acl_file": file}))
    url = "redis://mover:secret@{}:{}".format(*cluster.address("A"))
    assert kvclient("export", tmp_path / "first", "--node", url)[0] == 0
    raw(*cluster.address("A")).execute_command("FUNCTION", "LOAD", library("one", 1))
    code, _, errors = kvclient("export", tmp_path / "second", "--node", url)
    assert (code, "allow FUNCTION LIST" in errors) == (1, True)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (r'{"library":"a","code":"#!lua name=b\nreturn"}', 'must start with "#!lua name=a"'),
        (r'{"code":"#!lua name=a\nreturn"}', 'has no "library"'),
        (r'{"library":"a","code":"#!lua name=a\n("}', "library a: the cluster replied"),
    ],
)
def test_an_invalid_library_is_reported_and_the_keys_are_copied(shared, tmp_path, line, message):
    (tmp_path / "keys").write_text(line + '\n{"key":"k","value":"v"}')
    code, output, errors = kvclient("import", tmp_path / "keys", *nodes(shared))
    assert (code, output, message in errors) == (1, "Copy: 1 copied, 1 not copied.\n", True), errors
