"""Tests for `kvnode user`."""

from __future__ import annotations

import json
import os
import re
import stat
import subprocess
from codecs import BOM_UTF8
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner

from kvnode.access.rules import FILE_BYTES_MAX, parse_users
from kvnode.access.users import hash_password
from kvnode.admin.errors import Failure
from kvnode.admin.security import acl_file
from kvnode.cli import main
from kvnode.cli.common import warn
from kvnode.store.command_table import resolve
from tests.support.cli.terminal import Terminal
from tests.support.cluster.harness import node_environment, program

FILE = Path("users.acl")
PASSWORD = "a long enough password"


@pytest.fixture(autouse=True)
def _own_directory(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("KVNODE_CONFIG", "KVNODE_PASSWORD", "KVNODE_PASSWORD_FILE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("KVNODE_ACL_FILE", str(FILE))


def run(*arguments: str, code: int = 0, input: str | bytes | None = None):
    warn.cache_clear()
    result = CliRunner().invoke(main, ["user", *arguments], input=input, catch_exceptions=False)
    assert result.exit_code == code, result.stderr
    return result


def stored(name: str = "app"):
    return parse_users(FILE.read_bytes())[name.encode()]


def accepts(password: str) -> bool:
    return stored().accepts(hash_password(password.strip().encode()))


def allows(request: str) -> bool:
    args = request.encode().split()
    return stored().permissions.check(resolve(args), args) is None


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


def files() -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in Path().iterdir()}


def test_a_saved_password_survives_a_repeated_command() -> None:
    saved = Path("app.password")
    result = run("add", "app", "--save-password", saved.name)
    assert accepts(saved.read_text())
    assert saved.read_text().strip() not in result.output
    assert stat.S_IMODE(saved.stat().st_mode) == 0o600
    before = files()
    assert "already exists" in run("add", "app", "--save-password", saved.name, code=1).stderr
    assert files() == before


@pytest.mark.parametrize("command", ["rotate app", "add app --replace"])
def test_a_replaced_password_is_kept_for_the_nodes_that_still_need_it(command) -> None:
    saved = Path("app.password")
    saved.touch()
    saved.chmod(0o644)
    run("add", "app", "--save-password", saved.name)
    assert stat.S_IMODE(saved.stat().st_mode) == 0o600
    for _ in range(2):
        old = saved.read_text()
        run(*command.split(), "--save-password", saved.name)
        assert accepts(saved.read_text())
        assert Path("app.password.previous").read_text() == old != saved.read_text()
        run("rotate", "app", "--finish")


def test_a_second_rotation_does_not_erase_a_valid_password() -> None:
    for command in ("add", "rotate"):
        run(command, "app", "--save-password", "app.pw")
    before = files()
    result = run("rotate", "app", "--save-password", "app.pw", code=2)
    assert re.search("app.pw.previous.*still valid.*rotate app --finish", result.stderr)
    assert files() == before
    run("add", "app", "--replace", "--save-password", "app.pw")  # This revokes the password that it erases.


@pytest.mark.parametrize(
    ("command", "target", "code", "reason"),
    [
        ("add new", "app.password", 2, "does not hold a password of this user"),
        ("rotate other", "app.password", 2, "does not hold a password of this user"),
        ("add app --acl-file staging.acl", "app.password", 2, "does not hold a password of this user"),
        ("add app --acl-file staging.acl", "staging.acl", 2, "is the ACL file"),
        ("add new", ".", 2, "not a regular file"),
        ("add new", "-", 2, "needs the name of a file"),
        ("add new nopass", "new", 2, "generates no password"),
        ("rotate app --finish", "app.password", 2, "generates no password"),
        ("rotate other", "app.password/new", 1, "cannot write"),
        ("add app --acl-file staging.acl", "app.password/new", 1, "cannot write"),
    ],
)
def test_a_password_that_cannot_be_saved_changes_nothing(command, target, code, reason) -> None:
    FILE.write_text("user  other on >secret\n")
    run("add", "app", "--save-password", "app.password")
    before = files()
    assert reason in run(*command.split(), "--save-password", target, code=code).stderr
    assert files() == before


ADMIN = "user admin on >secret ~* &* +@all\n"
NO_ADMINS = "user app on >a ~* +@all -@admin\nuser disabled off >b ~* +@all\nuser locked on ~* +@all\n"


@pytest.mark.parametrize(
    ("users", "command"),
    [
        (ADMIN + "user default off\n", "remove admin"),
        (ADMIN, "remove admin"),
        (ADMIN, "add admin off --keep-passwords"),
        (ADMIN, "add admin reset --replace"),
        (ADMIN, "add admin -@dangerous --keep-passwords"),
        (ADMIN, "add admin -info --keep-passwords"),
        (ADMIN, "add admin +@read --replace"),
        ("user admin on >secret (+@admin -failover)\n", "remove admin"),
        ("", "add default off"),
    ],
)
def test_removing_the_last_admin_needs_confirmation(users, command) -> None:
    FILE.write_text(NO_ADMINS + users)
    result = run(*command.split(), code=2, input="y\n")
    assert re.search("is the last admin.*--yes", result.stderr)
    assert (result.stdout, FILE.read_text()) == ("", NO_ADMINS + users)
    run(*command.split(), "--yes")
    assert FILE.read_text() != NO_ADMINS + users
    FILE.write_text(users + ADMIN.replace("admin", "second"))
    run(*command.split())


def test_edits_that_leave_an_admin_need_no_confirmation(monkeypatch) -> None:
    FILE.write_text(NO_ADMINS + ADMIN)
    for command in ("add admin --replace", "add admin -flushall --keep-passwords", "remove disabled"):
        run(*command.split())
    monkeypatch.setenv("KVNODE_PASSWORD_FILE", "password")
    run("remove", "admin")


@pytest.mark.system
@pytest.mark.parametrize(("answer", "code", "left"), [(b"\n", 1, ADMIN), (b"y\n", 0, "")])
def test_a_terminal_is_asked_about_the_last_admin(answer, code, left) -> None:
    FILE.write_text(ADMIN)
    with closing(Terminal()) as terminal:
        os.write(terminal.reader, answer)
        command = [*program("kvnode"), "user", "remove", "admin", "--acl-file", FILE]
        done = subprocess.run(command, stdin=terminal.file, capture_output=True, env=node_environment())
    assert (done.returncode, done.stdout, FILE.read_text()) == (code, b"", left)
    assert b"is the last admin" in done.stderr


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


@pytest.mark.parametrize("newline", [b"\n", b"\r\n", b"\r"])
def test_an_edit_keeps_the_other_lines(newline) -> None:
    FILE.write_bytes(BOM_UTF8 + newline.join([b"user a", b"# user b", b"", b"  user b", b"USER  c  allkeys"]))
    run("add", "b", "off", "--replace")
    run("add", "d", "off")
    run("remove", "a")
    off = b" off resetchannels -@all"
    lines = [b"# user b", b"", b"  user b" + off, b"USER  c  allkeys", b"user d" + off, b""]
    assert FILE.read_bytes() == BOM_UTF8 + newline.join(lines)
    assert "there is no user a" in run("remove", "a", code=1).stderr


def test_a_utf16_file_becomes_utf8() -> None:
    FILE.write_text("# é\nuser a\nuser b\n", "utf-16")
    run("remove", "a")
    assert FILE.read_text("utf-8") == "# é\nuser b\n"


def test_an_edit_keeps_the_link_the_mode_and_the_owner() -> None:
    target = Path("real")
    target.touch()
    target.chmod(0o640)
    if os.geteuid() == 0:
        os.chown(target, 1234, 5678)
    FILE.symlink_to(target)
    before = target.stat()
    run("add", "app")
    after = target.stat()
    assert FILE.is_symlink()
    assert after.st_ino != before.st_ino
    assert (after.st_mode, after.st_uid, after.st_gid) == (before.st_mode, before.st_uid, before.st_gid)


@pytest.mark.parametrize(
    ("data", "code", "reason"),
    [(b"user a\nuser b nonsense\n", 2, "line 2"), (b"#" * (FILE_BYTES_MAX - 10), 1, "the limit is")],
    ids=["before", "after"],
)
def test_an_invalid_file_is_never_written(data, code, reason) -> None:
    FILE.write_bytes(data)
    result = run("add", "app", code=code)
    assert reason in result.stderr
    assert (result.stdout, FILE.read_bytes()) == ("", data)


def test_the_new_file_is_synced_before_the_rename_and_the_directory_after_it(monkeypatch) -> None:
    synced, fsync = [], os.fsync

    def record(descriptor: int) -> None:
        synced.append((stat.S_ISDIR(os.fstat(descriptor).st_mode), FILE.exists()))
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", record)
    run("add", "app")
    assert synced == [(False, False), (True, True)]


@pytest.mark.system
def test_concurrent_edits_are_all_kept() -> None:
    def add(number: int) -> None:
        with acl_file.editing(FILE, may_be_missing=True) as acl:
            acl.write(b"u%d" % number, b"user u%d" % number)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(add, range(16)))
    assert len(parse_users(FILE.read_bytes())) == 16


@pytest.mark.system
def test_a_held_lock_is_not_waited_for_indefinitely(monkeypatch) -> None:
    with acl_file.editing(FILE, may_be_missing=True):
        monkeypatch.setattr(acl_file, "LOCK_TIMEOUT_S", 0.05)
        assert "has locked" in run("add", "app", code=1).stderr


def test_a_change_by_an_editor_is_not_overwritten() -> None:
    with acl_file.editing(FILE, may_be_missing=True) as acl:
        FILE.write_text("user edited\n")
        with pytest.raises(Failure, match="another program changed"):
            acl.write(b"app", b"user app")
    assert (FILE.read_text(), list(Path().iterdir())) == ("user edited\n", [FILE])
