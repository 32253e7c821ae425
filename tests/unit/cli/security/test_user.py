"""Tests for `kvnode user`."""

from __future__ import annotations

import json
import re
import shlex
import stat
import subprocess
from codecs import BOM_UTF8
from pathlib import Path

import pytest

from tests.support.cli.users import FILE, PASSWORD, accepts, allows, run, stored
from tests.support.cluster.harness import node_environment, program

pytestmark = pytest.mark.usefixtures("own_acl_file")


def test_add_prints_only_the_password_and_stores_only_its_hash() -> None:
    result = run("add", "app")
    assert re.fullmatch(r"[0-9a-f]{64}\n", result.stdout)
    assert accepts(result.stdout)
    assert result.stdout.strip() not in FILE.read_text() + result.stderr
    assert stat.S_IMODE(FILE.stat().st_mode) == 0o600
    assert list(Path().iterdir()) == [FILE]
    for text in ("except FLUSHALL", "Every node needs this change", "the default user is open"):
        assert text in result.stderr


def test_the_default_rules_suit_an_application() -> None:
    run("add", "app")
    allowed = "SET k v,KEYS *,INFO,ROLE,CLIENT SETNAME a,EVAL s 0,PSUBSCRIBE *,SENTINEL MASTERS,SENTINEL SENTINELS m"
    denied = "FLUSHALL,FLUSHDB,CONFIG SET a b,ACL LIST,ACL LOAD,CLIENT KILL a,FAILOVER,BGSAVE,DEBUG DIGEST,SLOWLOG GET"
    assert [request for request in allowed.split(",") if not allows(request)] == []
    assert [request for request in denied.split(",") if allows(request)] == []


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        (["~*", "+@all", "-flushall", "-@dangerous", "-hset"], "~* resetchannels +@all -flushall -@dangerous -hset"),
        (["~a:* +get", "(~b:* +set)"], "~a:* resetchannels -@all +get (~b:* resetchannels -@all +set)"),
        (["+@read"], "resetchannels -@all +@read"),
        (["-keys"], "~* &* +@all -@admin -flushall -flushdb -swapdb +role -keys"),
        (["~a:*"], "~a:* resetchannels +@all -@admin -flushall -flushdb -swapdb +role"),
    ],
)
def test_rules(rules, expected) -> None:
    assert expected in run("add", "app", *rules).stderr
    assert stored().permissions.text.decode() == expected


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["app", ">hunter2"], "history"),
        (["app", "on <hunter2"], "history"),
        ([">hunter2"], "before the rules"),
        (["app", "+get", "hunter2"], "rule 2: "),
        (["app", "--password=hunter2"], "no option --password;"),
        (["app", "--password-file", "hunter2"], "cannot read the password file"),
        (["app", "--password-file", "-"], "it is empty"),
        (["app", "-flushal"], "rule 1: unknown command"),
        (["app", "/home/app:*"], "the shell has probably expanded"),
        (["app", "~backup"], "the shell has probably expanded"),
        (["app", ""], "a rule is empty"),
        (["app", "+get\nuser other on nopass"], "rule 2: "),
        (["a\nuser b"], "control characters"),
        (["-flushall", "app"], "before the rules"),
        (["app", "--acl-file", ""], "is empty"),
        (["app", "--acl-file", "."], "not a regular file"),
        (["app", "--acl-file", "missing/users.acl"], "cannot open the directory"),
    ],
)
def test_refusals_create_nothing_and_repeat_no_password(arguments, reason) -> None:
    Path("~backup").touch()
    result = run("add", *arguments, code=2)
    assert reason in result.stderr
    assert "hunter2" not in result.output
    assert list(Path().iterdir()) == [Path("~backup")]


def test_help_has_both_spellings() -> None:
    assert run("add", "-h").stdout == run("add", "--help").stdout != ""


def test_a_given_password_makes_equal_files() -> None:
    Path("password").write_bytes(BOM_UTF8 + PASSWORD.encode() + b"\r\n")
    assert run("add", "app", "--password-file", "password").stdout == ""
    run("add", "app", "--password-file", "-", "--acl-file", "other", input=PASSWORD)
    assert accepts(PASSWORD)
    assert FILE.read_bytes() == Path("other").read_bytes()


@pytest.mark.parametrize(("rule", "granted"), [("+changes", "CHANGES 0"), ("(~* +function)", "FUNCTION FLUSH")])
def test_lost_rules_are_named_with_the_command_that_keeps_them(rule: str, granted: str) -> None:
    password = run("add", "app", "~a:*", "+get", "(~b +set)").stdout
    warning = run("add", "app", rule, "--keep-passwords").stderr.partition("no longer has: ")[2]
    assert warning.startswith("~a:* +get (~b ")
    assert not allows("GET a:1")
    assert "no longer" not in run(*shlex.split(warning.split("`")[1])[2:]).stderr
    assert all([accepts(password), allows("GET a:1"), allows("SET b v"), allows(granted), not allows("GET b")])


def test_patterns_that_a_selector_leaves_without_commands_get_a_warning() -> None:
    assert "allow no commands" in run("add", "app", "~a:*", "(~* +function)").stderr
    assert not allows("GET a:1")


def test_an_existing_user_changes_only_on_request() -> None:
    first = run("add", "app", "~a:*", "+get").stdout
    assert "already exists" in run("add", "app", code=1).stderr
    assert run("add", "app", "~a:*", "+set", "--keep-passwords").stdout == ""
    assert (accepts(first), allows("SET a:1 v"), allows("GET a:1")) == (True, True, False)
    run("add", "app", "off", "--keep-passwords")
    assert not accepts(first)
    assert "is disabled" in run("add", "app", "-get", "--keep-passwords").stderr
    run("add", "app", "on", "--keep-passwords")
    assert accepts(first)
    for rule in ("nopass", "resetpass"):
        assert "only one of" in run("add", "app", rule, "--keep-passwords", code=2).stderr
    second = run("add", "app", "--replace").stdout
    assert (accepts(first), accepts(second)) == (False, True)


@pytest.mark.parametrize("rules", [[], ["-keys"], ["~a:*"]])
def test_replacing_never_grants_the_defaults(rules) -> None:
    run("add", "app", "~a:*", "+get")
    run("add", "app", *rules, "--replace")
    assert (allows("GET a:1"), allows("GET b"), allows("SET a:1 v")) == (True, False, False)


def test_rotation_overlaps_the_passwords() -> None:
    old = run("add", "app", "~a:*", "+get").stdout
    new = run("rotate", "app").stdout
    assert (accepts(old), accepts(new)) == (True, True)
    for _ in range(2):
        assert run("rotate", "app", "--finish").stdout == ""
        assert (accepts(old), accepts(new), allows("GET a:1"), allows("GET b")) == (False, True, True, False)
    run("add", "guest", "nopass")
    assert "no password to rotate" in run("rotate", "guest", code=1).stderr


def test_the_default_user() -> None:
    assert "is open" in run("add", "default", "nopass").stderr
    assert "reopens it" in run("remove", "default").stderr
    assert run("add", "default", "off").stdout == ""
    assert FILE.read_text() == "user default off resetchannels -@all\n"
    assert "warning" not in run("add", "app").stderr


def test_the_config_file_names_the_files(monkeypatch) -> None:
    monkeypatch.delenv("KVNODE_ACL_FILE")
    assert "no ACL file is set" in run("list", code=2).stderr
    Path("node").mkdir()
    Path("node/node.toml").write_text('acl_file = "users.acl"\npassword_file = "password"\n')
    assert "warning" not in run("add", "app", "--config", "node/node.toml").stderr
    assert Path("node/users.acl").exists()
    assert "password_file already defines" in run("add", "default", "--config", "node/node.toml", code=2).stderr


@pytest.mark.system
def test_a_password_that_cannot_be_printed_is_not_stored() -> None:
    assert "Created the ACL file" in run("add", "app").stderr
    before = FILE.read_bytes()
    for arguments in (["add", "other"], ["rotate", "app"]):
        with Path("/dev/full").open("w") as full:
            command = [*program("kvnode"), "user", *arguments, "--acl-file", FILE]
            done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, env=node_environment())
        assert (done.returncode, FILE.read_bytes()) == (74, before)


def test_list_shows_no_hashes() -> None:
    assert "does not exist" in run("list", code=2).stderr
    FILE.write_text("user app on >one >two ~a:* &* +get\nuser default off\n")
    assert run("list").stdout == "app      on, 2 passwords, ~a:* &* -@all +get\n" + (
        "default  off, 0 passwords, resetchannels -@all\n"
    )
    app = {"name": "app", "enabled": True, "nopass": False, "passwords": 2, "rules": "~a:* &* -@all +get"}
    assert json.loads(run("list", "--json").stdout)[0] == app
