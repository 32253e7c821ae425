"""The interactive shell, with keystrokes sent through a pipe."""

from __future__ import annotations

import os
import pty
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from kvclient.cli.output import Form, Output
from kvclient.cli.prompt import BestEffortHistory
from kvclient.cli.shell import Shell
from kvclient.client import KVClient
from tests.support.kvclient.fake_node import FakeNode, fake_node, unused_address
from tests.support.kvclient.shell import CTRL_C, CTRL_D, ENTER, UP, answer, type_into

pytestmark = pytest.mark.system

ROOT = Path(__file__).parents[4]


@pytest.fixture
def history(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    return tmp_path / "kvclient" / "history"


@pytest.mark.usefixtures("history")
class TestShell:
    def test_commands_and_errors(self, capsys: pytest.CaptureFixture[str]) -> None:
        with fake_node(answer) as node:
            printed = type_into(node.address, f'get a{ENTER}bad{ENTER}get "a{ENTER}{ENTER}\0{ENTER}{CTRL_D}', capsys)
        assert printed == [
            f"\x1b[2mkvnode 1.2 at {node.address}. Type `help` to list commands, or Ctrl-D to exit.\x1b[0m",
            '"value of a"',
            "\x1b[31m(error) ERR unknown command\x1b[0m",
            '\x1b[31munclosed quote: "a\x1b[0m',
        ]

    def test_the_prompt_shows_an_open_transaction(self) -> None:
        def transaction(command: list[bytes]) -> bytes:
            return {b"MULTI": b"+OK\r\n", b"EXEC": b"*0\r\n"}.get(command[0], b"+QUEUED\r\n")

        with fake_node(transaction) as node, KVClient(node.address) as client:
            shell = Shell(client, Output(Form.PRETTY, has_color=False))
            prompts = []
            for line in ("GET a", "MULTI", "GET a", "EXEC"):
                shell._run_input(line)
                prompts.append(shell._prompt())
            assert prompts == [f"{node.address}{mark}> " for mark in ("", "(TX)", "(TX)", "")]

    @pytest.mark.parametrize("leave", [f"exit{ENTER}", f"QUIT{ENTER}", CTRL_D])
    def test_exit_quit_and_ctrl_d_end_the_shell(self, leave: str, capsys: pytest.CaptureFixture[str]) -> None:
        with fake_node(answer) as node:
            assert len(type_into(node.address, leave, capsys)) == 1

    def test_ctrl_c_cancels_the_line(self, capsys: pytest.CaptureFixture[str]) -> None:
        with fake_node(answer) as node:
            assert type_into(node.address, f"bad{CTRL_C}get b{ENTER}{CTRL_D}", capsys)[1:] == ['"value of b"']

    def test_a_paste_of_several_lines(self, capsys: pytest.CaptureFixture[str]) -> None:
        paste = '\x1b[200~get a\nget "b\nc"\n\x1b[201~'
        with fake_node(answer) as node:
            printed = type_into(node.address, f"{paste}{ENTER}{CTRL_D}", capsys)[1:]
            assert [command for command in node.received if command[0] == b"get"] == [
                [b"get", b"a"],
                [b"get", b"b\nc"],
            ]
        assert printed == [
            "\x1b[2m> get a\x1b[0m",
            '"value of a"',
            '\x1b[2m> get "b\\nc"\x1b[0m',
            '"value of b\\nc"',
        ]

    def test_an_apostrophe_in_a_paste_does_not_swallow_the_next_line(self, capsys: pytest.CaptureFixture[str]) -> None:
        paste = "\x1b[200~SET film Ocean's\nSET note dogs'\n# won't\nget a\x1b[201~"
        with fake_node(answer) as node:
            printed = type_into(node.address, f"{paste}{ENTER}{CTRL_D}", capsys)
            assert [command[0] for command in node.received] == [b"INFO", b"COMMAND", b"get"]
        assert printed[2] == """\x1b[31munclosed quote: 's; write "Ocean's"\x1b[0m"""
        assert printed[-1] == '"value of a"'

    def test_pasted_lines_after_exit_are_reported_as_skipped(self, capsys: pytest.CaptureFixture[str]) -> None:
        with fake_node(answer) as node:
            printed = type_into(node.address, f"\x1b[200~get a\nexit\nget b\nget c\x1b[201~{ENTER}", capsys)
        assert printed[-1] == "\x1b[31mskipped the last 2 of the pasted lines\x1b[0m"

    @pytest.mark.parametrize(
        ("typed", "is_executed", "message"),
        [
            ("y", True, "(error) ERR unknown command"),
            ("", False, "nothing was deleted"),
            (CTRL_C, False, "nothing was deleted"),
            ("get a", False, "nothing was deleted"),
        ],
    )
    def test_flushall_asks_for_confirmation(
        self, typed: str, is_executed: bool, message: str, capsys: pytest.CaptureFixture[str]
    ) -> None:
        with fake_node(answer) as node:
            enter = "" if typed == CTRL_C else ENTER
            printed = type_into(node.address, f"FlushAll{ENTER}{typed}{enter}{CTRL_D}", capsys)
            assert ([b"FlushAll"] in node.received) == is_executed
        assert message in printed[-1]
        assert any("not executed: get a" in line for line in printed) == (typed == "get a")

    def test_typos_and_look_alike_characters_get_hints(self, capsys: pytest.CaptureFixture[str]) -> None:
        with fake_node(answer) as node:
            printed = type_into(
                node.address, f"GTE a{ENTER}get “a”{ENTER}get a\u00a0{ENTER}get\u00a0a{ENTER}{CTRL_D}", capsys
            )
        assert printed[2] == "\x1b[2mdid you mean GET?\x1b[0m"
        assert "typographic quotes" in printed[4]
        assert "U+00A0 (no-break space) is" in printed[6]
        assert r"the command was 'get\xa0a'; did you mean GET?" in printed[8]

    def test_help(self, capsys: pytest.CaptureFixture[str]) -> None:
        with fake_node(answer) as node:
            printed = type_into(
                node.address, ENTER.join(["help", "help @other", "help get", "help x", CTRL_D]), capsys
            )[1:]
        assert printed[0].split() == ["@other", "GET"]
        assert "  GET  Get a value" in printed
        assert printed[-3:] == ["  GET key", "  summary: Get a value", "\x1b[31mno help for 'x'\x1b[0m"]

    def test_an_unsupported_redis_command_is_named_as_such(self, capsys: pytest.CaptureFixture[str]) -> None:
        with fake_node(answer) as node:
            printed = type_into(node.address, f"help swapdb{ENTER}{CTRL_D}", capsys)
        assert "kvnode does not support the Redis command SWAPDB" in printed[-1]

    def test_no_node(self, capsys: pytest.CaptureFixture[str]) -> None:
        with unused_address() as address:
            printed = type_into(address, f"get a{ENTER}{CTRL_D}", capsys)
        assert printed == [
            f"\x1b[31mno node accepted the command: {address}: connection refused\x1b[0m",
            f"\x1b[31m(error) no node accepted the command: {address}: connection refused\x1b[0m",
        ]

    def test_a_failover_is_reported(self, capsys: pytest.CaptureFixture[str]) -> None:
        with fake_node(lambda command: b"" if command[0] == b"get" else answer(command)) as a, fake_node(answer) as b:
            printed = type_into(f"{a.address},{b.address}", f"get a{ENTER}{CTRL_D}", capsys)
        assert printed[-2] == '"value of a"'
        assert f"switched to {b.address}" in printed[-1]


def test_the_history_is_kept_and_private(history: Path, capsys: pytest.CaptureFixture[str]) -> None:
    node: FakeNode
    with fake_node(answer) as node:
        type_into(node.address, f"get a{ENTER}{CTRL_D}", capsys)
        assert type_into(node.address, f"{UP}{ENTER}{CTRL_D}", capsys)[1:] == ['"value of a"']
    assert "+get a" in history.read_text()
    assert (history.stat().st_mode & 0o777, history.parent.stat().st_mode & 0o777) == (0o600, 0o700)


def parent_is_a_file(history: Path) -> None:
    history.parent.write_text("")


def a_directory(history: Path) -> None:
    history.mkdir(parents=True)


def a_pipe(history: Path) -> None:
    history.parent.mkdir()
    os.mkfifo(history)


@pytest.mark.parametrize("make", [parent_is_a_file, a_directory, a_pipe])
def test_the_shell_works_with_an_unusable_history_path(
    history: Path, make: Callable[[Path], None], capsys: pytest.CaptureFixture[str]
) -> None:
    make(history)
    with fake_node(answer) as node:
        assert type_into(node.address, f"get a{ENTER}{CTRL_D}", capsys)[1:] == ['"value of a"']


def test_history_io_errors_are_ignored(history: Path) -> None:
    kept = BestEffortHistory(str(history))
    kept.store_string("there is no directory")
    history.mkdir(parents=True)
    assert list(kept.load_history_strings()) == []


@pytest.mark.parametrize("home", ["~", "/dev/null", "relative"])
def test_the_shell_works_with_an_invalid_home(
    home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    monkeypatch.setenv("HOME", home)
    with fake_node(answer) as node:
        assert type_into(node.address, f"get a{ENTER}{CTRL_D}", capsys)[1:] == ['"value of a"']


def test_the_history_defaults_to_the_home_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", "relative")
    monkeypatch.setenv("HOME", str(tmp_path))
    with fake_node(answer) as node:
        type_into(node.address, f"get a{ENTER}{CTRL_D}", capsys)
    assert (tmp_path / ".local" / "state" / "kvclient" / "history").is_file()


def test_on_a_terminal(tmp_path: Path) -> None:
    """The terminal has no size, type or UTF-8 support. Pasted lines show whether a quote is open."""
    terminal, device = pty.openpty()
    with fake_node(answer) as node:
        environment = {"KVCLIENT_NODES": node.address, "HOME": str(tmp_path), "LC_ALL": "C", "PYTHONPATH": str(ROOT)}
        shell = subprocess.Popen(
            [sys.executable, "-m", "kvclient", "shell"],
            stdin=device,
            stdout=device,
            stderr=device,
            env=environment,
        )
        os.close(device)
        screen = read_until(terminal, f"{node.address}>")
        os.write(terminal, "\x1b[200~get “é”\nget 'a\nb'\x1b[201~".encode())
        screen += read_until(terminal, "quote>")
        os.write(terminal, b"\r")
        screen += read_until(terminal, r'"value of a\nb"')
        os.write(terminal, b"\x04")
        assert shell.wait() == 0
        os.close(terminal)
        assert node.received[-2:] == [[b"get", "“é”".encode()], [b"get", b"a\nb"]]
    assert "Traceback" not in screen


def read_until(terminal: int, text: str) -> str:
    screen = ""
    while text not in screen:
        screen += os.read(terminal, 4096).decode("utf-8", "replace")
    return screen
