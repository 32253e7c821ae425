"""Types keystrokes into the interactive shell, and supplies the replies of a fake node for it."""

from __future__ import annotations

import pytest
from prompt_toolkit.application import create_app_session
from prompt_toolkit.input import create_pipe_input
from prompt_toolkit.output import DummyOutput

from kvclient.cli.output import Form, Output
from kvclient.cli.shell import Shell
from kvclient.client import KVClient
from tests.support.kvclient.fake_node import bulk

ENTER, TAB, CTRL_C, CTRL_D, UP = "\r", "\t", "\x03", "\x04", "\x1b[A"
DOCS = (
    b"%1\r\n" + bulk(b"get") + b"%2\r\n" + bulk(b"summary") + bulk(b"Get a value") + bulk(b"arguments")
    + b"*1\r\n%1\r\n" + bulk(b"name") + bulk(b"key")
)  # fmt: skip


def answer(command: list[bytes]) -> bytes:
    match command[0].upper():
        case b"INFO":
            return bulk(b"# Server\r\nkvnode_version:1.2\r\n")
        case b"COMMAND":
            return DOCS
        case b"GET":
            return bulk(b"value of " + command[1])
        case _:
            return b"-ERR unknown command\r\n"


def type_into(address: str, keys: str, capsys: pytest.CaptureFixture[str]) -> list[str]:
    """Type `keys` into the shell and return its output, without the prompts."""
    with create_pipe_input() as keyboard, create_app_session(input=keyboard, output=DummyOutput()):
        keyboard.send_text(keys)
        with KVClient(address) as client:
            Shell(client, Output(Form.PRETTY, has_color=True)).run()
    return capsys.readouterr().out.splitlines()
