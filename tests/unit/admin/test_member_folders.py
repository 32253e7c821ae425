"""The files of `kvnode init` while the members change."""

import os
import shutil
import tomllib
from dataclasses import replace

import pytest

from kvclient.cluster.node_info import Roster
from kvnode.admin.errors import Refusal
from kvnode.admin.installation import editing
from kvnode.admin.installation.creating import configure, write_folders
from kvnode.admin.installation.issuing import read_summaries
from kvnode.admin.members.folders import Folders
from kvnode.cli.progress import REPORTER
from kvnode.config.config import load
from kvnode.config.members import parse_member, parse_members
from kvnode.log.identity import cluster_id

A, B, D = parse_members("A=a.test:3000,B=b.test:3000,D=d.test:3000")
BEFORE = Roster(f"{A},{B}", ("A", "B"), "", (), 0, True, cluster_id(["A", "B"], "shop"))
AFTER = replace(BEFORE, member_list=f"{A},{D}", voters=("A", "D"), removed=("B",), seq=9)
PUSH = "rsync -a node-A/ me@a.test:/etc/kv\nrsync -a node-B/ me@b.test:/etc/kv\necho done\n"


@pytest.fixture
def folders(tmp_path):
    write_folders(tmp_path, configure(f"{A},{B}", str(tmp_path), "", "shop", "0.0.0.0:8080"), ["lb.test"], 9, 9)
    (tmp_path / "push.sh").write_text(PUSH)
    return Folders(tmp_path, REPORTER, print, (), 9)


def config(folders, id):
    return load({}, {}, folders.root / f"node-{id}/kvnode.toml")


def contents(folders):
    return {path: path.read_bytes() for path in folders.root.rglob("*") if path.is_file()}


def pushed(folders):
    return [
        line.split()[2:] for line in (folders.root / "push.sh").read_text().splitlines() if line.startswith("rsync")
    ]


def test_a_replacement_keeps_the_edits_of_the_operator_and_can_be_repeated(folders, tmp_path):
    edits = {
        "node-A/kvnode.toml": "maxmemory = 12345678 # mine\n",
        "operator/env.sh": "export MINE=1\n",
        "operator/users.acl": "user app off\n",
    }
    for name, line in edits.items():
        (tmp_path / name).write_text((tmp_path / name).read_text() + line)
        os.utime(tmp_path / name, (2**32, 2**32))
    for step in (lambda: folders.prepare(BEFORE, D, [A, B, D], ""), lambda: folders.update(AFTER)):
        step()
        written = contents(folders)
        step()
        assert contents(folders) == written
    assert all((tmp_path / name).read_text().endswith(line) for name, line in edits.items())
    for id, members, join in ("A", (A, B), ""), ("D", (A, B, D), AFTER.cluster_id):
        own = config(folders, id)
        assert (own.members, own.join, own.maxmemory, own.data.name) == (members, join, 12345678, id)
    assert "user app off" in (tmp_path / "node-D/users.acl").read_text()
    assert "NODES=a.test:3000,d.test:3000\n" in (tmp_path / "operator/env.sh").read_text()
    assert pushed(folders) == [["node-A/", "me@a.test:/etc/kv"], ["node-D/", "me@d.test:/etc/kv"]]
    assert {path.name for path in tmp_path.glob("node-D/*")} == {path.name for path in tmp_path.glob("node-A/*")}
    assert not any(path.stat().st_mode & 0o077 for path in (tmp_path / "node-D").iterdir())


def test_a_member_is_pushed_to_again_if_it_returns_before_it_is_replaced(folders, capsys):
    before = pushed(folders)
    folders.prepare(BEFORE, D, [A, D], "B")
    assert not folders.has("B")
    folders.update(BEFORE, ["B"], abandoned="D")
    assert pushed(folders) == before[:1]
    assert "if B returns, uncomment its line" in capsys.readouterr().err
    folders.update(BEFORE)
    assert (pushed(folders), folders.has("B")) == (before, True)


def test_a_line_that_the_operator_has_disabled_stays_a_comment(folders, tmp_path):
    (tmp_path / "push.sh").write_text(f"# {PUSH}")
    folders.update(BEFORE)
    assert (tmp_path / "push.sh").read_text() == f"# {PUSH}"


def test_a_mistyped_host_is_corrected_by_repeating(folders, tmp_path):
    for new in (parse_member("D=typo.test:3000"), D):
        folders.prepare(BEFORE, new, [A, B, new], "")
    assert (config(folders, "D").me, config(folders, "A").members) == (D, (A, B))
    hosts = read_summaries(tmp_path / "node-D/node.crt")[0].hosts
    assert {host for host in hosts if host.endswith(".test")} == {"d.test", "lb.test"}
    assert pushed(folders)[2:] == [["node-D/", "me@d.test:/etc/kv"]]


@pytest.mark.parametrize(
    ("address", "gone", "folder", "http"), [(3000, "B", "node-D/", 8080), (3001, "", "node-B/", 8081)]
)
def test_two_folders_are_never_pushed_to_one_place(folders, address, gone, folder, http):
    new = parse_member(f"D=b.test:{address}")
    folders.prepare(BEFORE, new, [A, new], gone)
    assert pushed(folders)[1:] == [[folder, "me@b.test:/etc/kv"]]
    assert config(folders, "D").http == f"0.0.0.0:{http}"


def test_the_folders_of_another_cluster_do_not_change(folders, tmp_path):
    shutil.copytree(tmp_path / "node-B", tmp_path / "node-D")
    written = contents(folders)
    with pytest.raises(Refusal, match="no folder of a member"):
        folders.prepare(replace(BEFORE, cluster_id="0" * 32), D, [A, B, D], "")
    with pytest.raises(Refusal, match="move it away"):
        folders.prepare(BEFORE, D, [A, B, D], "")
    folders.update(replace(AFTER, cluster_id="0" * 32))
    assert contents(folders) == written


def test_a_script_that_cannot_be_edited_stays_and_is_reported(folders, tmp_path, capsys):
    (tmp_path / "push.sh").write_text(script := "rsync -a \\\n  node-B/ b.test:/etc/kv\n")
    folders.prepare(BEFORE, D, [A, D], "B")
    assert (tmp_path / "push.sh").read_text() == script
    assert "make it copy node-D to d.test" in capsys.readouterr().err


@pytest.mark.parametrize(
    "text",
    [
        "cluster='A=a.test:3000,B=b.test:3000' # mine",
        'cluster = """\nA=a.test:3000,\nB=b.test:3000\n""" # mine\n',
        '[cluster]\r\nA = "a.test:3000" # mine\r\n"B" = "b.test:3000"\r\n',
        'cluster = {A = "a.test:3000", B = "b.test:3000"} # mine\n',
        'cluster = {B = "b.test:3000", A = "a.test:3000"} # mine',
        'cluster.A = "a.test:3000" # mine\ncluster.B = "b.test:3000"',
        'cluster.B = "b.test:3000"\ndata = "d"\ncluster.A = "a.test:3000" # mine\n',
        '[cluster] # mine\nB = "b.test:3000"\nA = "a.test:3000"',
    ],
)
def test_each_form_of_the_member_list_is_edited(text):
    edited = editing.with_settings(editing.with_members('id = "A"\n' + text, [A, D]), {"join": "1"})
    assert (editing.listed_members(edited), "# mine" in edited) == ({"A": A, "D": D}, True)
    assert tomllib.loads(edited)["join"] == "1"


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_a_config_file_keeps_its_comments_and_line_endings(folders, tmp_path, newline):
    file = tmp_path / "node-A/kvnode.toml"
    file.write_text(file.read_text() + "  log_level='info'  # Büro\n", newline=newline)
    expected = file.read_bytes().replace(b"B=b.test", b"D=d.test").splitlines(keepends=True)
    folders.prepare(BEFORE, D, [A, D], "B", needing_join=["A"])
    folders.update(AFTER)
    after = file.read_bytes().splitlines(keepends=True)
    assert (after[0].split()[0], after[1:]) == (b"join", expected)
    for each in file, tmp_path / "node-D/kvnode.toml":
        assert each.read_bytes() == each.read_text().replace("\n", newline).encode()


def test_the_identity_is_pinned_and_replaced_only_after_it_was_cleared(folders, tmp_path, capsys):
    file, line = tmp_path / "operator/env.sh", "export KVCLIENT_CLUSTER_IDENTITY="
    for identity in "a" * 32, "b" * 32:
        folders.update(replace(BEFORE, cluster_identity=identity))
        assert f"{line}{'a' * 32}\n" in file.read_text()
    assert f"pins the cluster identity {'a' * 32}" in capsys.readouterr().err
    file.write_text(file.read_text().replace("a" * 32, ""))
    folders.update(replace(BEFORE, cluster_identity="b" * 32))
    assert (file.read_text().count(line), f"{line}{'b' * 32}\n" in file.read_text()) == (1, True)


def test_the_printed_rotation_keeps_newer_users_and_spreads_no_deleted_password(folders, tmp_path, capsys):
    (tmp_path / "node-A/admin.password").unlink()
    (users := tmp_path / "node-A/users.acl").write_text(users.read_text() + "user app off\n")
    os.utime(users, (2**32, 2**32))
    folders.update(AFTER)
    steps = capsys.readouterr().out.partition("on the machine of B still works until you rotate it:\n")[2]
    assert steps.startswith(f"  cp {users} {tmp_path}/operator/users.acl")
    assert (steps.count("admin.password"), steps.count("sh push.sh")) == (1, 2)


def test_the_printed_rotation_includes_the_replacement_of_a_dead_member(folders, tmp_path, capsys):
    folders.prepare(BEFORE, D, [A, D], "B")
    assert capsys.readouterr().out.count(f"cp {tmp_path}/operator/users.acl {tmp_path}/node-D\n") == 2


def test_a_proxy_in_the_environment_stays():
    assert editing.with_nodes(text := "export KVCLIENT_NODES=lb:1\n", ["a:1"], ["b:1"]) == text


@pytest.mark.parametrize(("host", "is_replaced"), [("", True), ("b.test", True), ("alias", False)])
def test_old_folders_get_the_script_unless_theirs_is_custom(folders, tmp_path, host, is_replaced):
    (tmp_path / "kvnode.service").unlink()
    (script := tmp_path / "push.sh").unlink()
    if host:
        users = 'for folder in node-*; do cp operator/users.acl "$folder"; done'
        script.write_text(f"{users}\n\n# mine\nrsync -ac --chown=kvnode:kvnode node-B/ root@{host}:/etc/kvnode\n")
    steps = folders.prepare(BEFORE, D, [A, D], "", needing_join=["A", "B"])
    assert ("sh push.sh A D" in steps, (tmp_path / "kvnode.service").exists()) == (is_replaced, is_replaced)
    assert ("rsync" in script.read_text()) != is_replaced


def test_a_port_that_leaves_no_room_for_the_sentinel_port_is_refused(folders):
    written, new = contents(folders), parse_member("D=d.test:50000")
    with pytest.raises(Refusal, match="above 65535"):
        folders.prepare(BEFORE, new, [A, B, new], "")
    assert contents(folders) == written


def test_a_new_member_on_loopback_gets_the_memory_limit_of_the_others(tmp_path):
    a, b, d = parse_members("A=127.0.0.1:3000,B=127.0.0.1:3001,D=127.0.0.1:3002")
    write_folders(tmp_path, configure(f"{a},{b}", str(tmp_path), "", "shop", ""), [], 9, 9)
    folders = Folders(tmp_path, REPORTER, print, (), 9)
    folders.prepare(replace(BEFORE, member_list=f"{a},{b}"), d, [a, b, d], "")
    assert config(folders, "D").maxmemory == config(folders, "A").maxmemory > 0


@pytest.mark.parametrize("hosts", [("a.test", "d.test"), ("127.0.0.1", "127.0.0.1")])
def test_a_sole_founder_lists_a_new_member_only_while_it_is_one(tmp_path, capsys, hosts):
    a, d = parse_members("A={}:3000,D={}:3002".format(*hosts))
    write_folders(tmp_path, configure(str(a), str(tmp_path), "", "shop", ""), [], 9, 9)
    folders = Folders(tmp_path, REPORTER, print, (), 9)
    alone, limit = Roster(str(a), ("A",), "", (), 0, True, cluster_id(["A"], "shop")), config(folders, "A").maxmemory
    grown = replace(alone, member_list=f"{a},{d}", learner="D", seq=5)
    folders.update(grown)
    assert config(folders, "A").members == (a,)  # Without `join`, the list decides the cluster id.
    folders.prepare(alone, d, [a, d], "", ["A"])
    assert config(folders, "A").members == (a,)  # It would wait for a node that may never be added.
    capsys.readouterr()
    folders.update(grown)
    assert (config(folders, "A").members, config(folders, "A").maxmemory) == ((a, d), limit)
    assert ("sh push.sh A" in capsys.readouterr().out) == (a.host == "a.test")
    written = contents(folders)
    folders.update(grown)
    assert (contents(folders), capsys.readouterr().out) == (written, "")
    folders.update(replace(alone, removed=("D",), seq=6))
    assert config(folders, "A").members == (a,)
