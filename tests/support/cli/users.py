"""Runs `kvnode user`, and reads the ACL file that it edits."""

from __future__ import annotations

from pathlib import Path

from click.testing import CliRunner

from kvnode.access.rules import parse_users
from kvnode.access.users import hash_password
from kvnode.cli import main
from kvnode.cli.common import warn
from kvnode.store.command_table import resolve

FILE = Path("users.acl")
PASSWORD = "a long enough password"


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


def files() -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in Path().iterdir()}
