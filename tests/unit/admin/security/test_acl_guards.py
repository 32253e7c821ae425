"""Tests that `kvnode user` neither erases a valid password nor removes the last admin without confirmation."""

from __future__ import annotations

import os
import re
import stat
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.cli.terminal import Terminal
from tests.support.cli.users import FILE, accepts, files, run
from tests.support.cluster.harness import node_environment, program

ADMIN = "user admin on >secret ~* &* +@all\n"
NO_ADMINS = "user app on >a ~* +@all -@admin\nuser disabled off >b ~* +@all\nuser locked on ~* +@all\n"
pytestmark = pytest.mark.usefixtures("own_acl_file")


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
