"""The shell neither saves nor repeats a line that may contain a password."""

import pytest
from click.testing import CliRunner

from kvclient.cli.commands import main
from kvclient.cli.prompt import BestEffortHistory
from kvclient.redaction import is_secret
from tests.support.kvclient.fake_node import fake_node
from tests.support.kvclient.shell import CTRL_D, ENTER, answer, type_into

SECRET_LINES = [
    *(f"{start} hunter2" for start in ("AUTH", " auth app", "\tAuTh", '"AUTH"', "# AUTH", "a:1> AUTH", "\ufeffAUTH")),
    *(f"{typo} hunter2" for typo in ("ATUH", "AUHT", "AUT", "UTH", "AUTG", "AUTHH", "authenticate", "AUTH:", "3 AUTH")),
    "AUTHhunter2",
    "AUTH\u00a0hunter2",
    'AUTH "hunter2',
    "AUTH it'shunter2",
    "HELLO 3 AUTH app hunter2",
    "HELLO 3 ATUH app hunter2",
    "HELO 3 AUTH app hunter2",
    "acl setuser app on >hunter2",
    "ACL SETUSR app >hunter2",
    "CONFIG SET maxmemory 1 requirepass hunter2",
    "config set masterauth hunter2",
    "MIGRATE a 1 k 0 10 AUTH2 app hunter2",
    "SET url rediss://app:hunter2@a",
    "SET url postgres://app:hunter2@a",
    "GET a\nAUTH hunter2",
]


@pytest.mark.parametrize("line", SECRET_LINES)
def test_secret_lines(line):
    assert is_secret(line)


@pytest.mark.parametrize(
    "line",
    ["GET auth", "HELLO 3", "help auth", "ACL WHOAMI", "CONFIG GET requirepass", "SET a@b http://c", "GTE a", ""],
)
def test_ordinary_lines(line):
    assert not is_secret(line)


@pytest.mark.system
def test_the_history_is_private_and_holds_no_secret(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    history = tmp_path / "kvclient" / "history"
    history.parent.mkdir()
    history.touch()
    history.chmod(0o644)
    lines = ["GET a", "AUTH hunter2", "\x1b[200~GET b\nAUTH 'hunter2\x1b[201~", "hunter2"]
    with fake_node(answer) as node:
        printed = type_into(node.address, ENTER.join([*lines, CTRL_D]), capsys)
    assert [line for line in history.read_text().splitlines() if line.startswith("+")] == ["+GET a"]
    assert history.stat().st_mode & 0o777 == 0o600
    assert "hunter2" not in "".join(printed)


def test_an_unknown_command_can_be_recalled_but_a_password_cannot(tmp_path):
    history = BestEffortHistory(tmp_path / "history")
    for line in ("GTE a", "AUTH hunter2"):
        history.append_string(line)
    assert history.get_strings() == ["GTE a"]


@pytest.mark.system
def test_errors_of_piped_input_do_not_repeat_a_secret():
    def echo(command):
        return b"-ERR unknown command '%b', with args beginning with: '%b'\r\n" % (command[0], b" ".join(command[1:]))

    with fake_node(echo) as node:
        for line in SECRET_LINES:
            result = CliRunner().invoke(main, ["--node", node.address, "shell", "--fail"], input=line + "\n")
            assert "hunter2" not in result.stdout + result.stderr, line
            assert result.exit_code == (0 if line.startswith(("#", "HELLO")) else 1)  # The fake node accepts any HELLO.
