"""Tests that the tools escape terminal control characters in replies and files."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from click.testing import CliRunner

from kvclient.cli.commands import main as kvclient
from kvclient.cli.terminal import escaped, joined, styled
from kvnode.cli import main as kvnode
from tests.support.cli.small_logs import append, open_or_make
from tests.support.kvclient.fake_node import bulk, fake_node

TEXT = "\x1b]0;title\x07\x1b[8m\x9b2J\u202e"
DATA = TEXT.encode()


@pytest.fixture(autouse=True)
def _own_directory_and_no_color(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NO_COLOR", "1")


def check(program, command):
    result = CliRunner().invoke(program, command.split(), input="GET k\n", color=True, catch_exceptions=False)
    output = result.stdout + result.stderr
    assert "0;title" in output
    assert output.replace("\n", "").replace("\t", "").isprintable(), repr(output)


def test_only_the_colors_of_the_tool_get_through(monkeypatch):
    monkeypatch.delenv("NO_COLOR")
    lines = joined([styled("a\x1b[8m", "\r", fg="red"), "é\t\udcff\ud800"])
    assert escaped(lines) == "\x1b[31ma\\x1b[8m\x1b[0m\\r\né\t\\xff\\ud800"


@pytest.mark.system
@pytest.mark.parametrize("command", ["get k", "shell", "shell --pretty", "status", "subscribe c", "export keys"])
def test_an_error_reply_to_kvclient(command, monkeypatch):
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr("sys.setswitchinterval", lambda _: None)
    with fake_node(lambda _: b"-ERR " + DATA + b"\r\n") as node:
        check(kvclient, f"{command} --node {node.address}")


@pytest.mark.system
@pytest.mark.parametrize("command", ["status", "checkpoint", "transfer-leader"])
def test_an_error_reply_to_kvnode(command):
    with fake_node(lambda _: b"-ERR " + DATA + b"\r\n") as node:
        check(kvnode, f"{command} --node {node.address}")


@pytest.mark.system
@pytest.mark.parametrize("form", ["--raw", "--pretty", "--json"])
def test_the_fields_of_info(form):
    with fake_node(lambda _: bulk(b"node:A\r\nrole:" + DATA + b"\r\n")) as node:
        check(kvclient, f"status {form} --node {node.address}")


@pytest.mark.parametrize("command", ["list", "list --json", "add app --keep-passwords"])
def test_an_acl_file(command):
    Path("users").write_bytes(b"user app on ~%b &%b\nuser %b\n" % (DATA, DATA, DATA))
    check(kvnode, f"user {command} --acl-file users")


@pytest.mark.parametrize("command", ["inspect-log A", "verify A"])
def test_a_data_directory(command):
    log = open_or_make(Path("A"))
    append(log, ["SET", DATA, DATA], [TEXT, DATA])
    log.close()
    Path("A", TEXT).touch()
    check(kvnode, command)


def test_no_command_prints_without_escaping():
    root = Path(__file__).parents[3]
    sources = [*root.glob("kvnode/cli/**/*.py"), *root.glob("kvclient/**/*.py")]
    printing = [path.name for path in sources if re.search(r"click\.s?echo\(|\bprint\(", path.read_text())]
    # `init` prints shell commands with the exact bytes of its own arguments.
    assert printing == ["init.py", "terminal.py"], "use kvclient.cli.terminal.echo"
