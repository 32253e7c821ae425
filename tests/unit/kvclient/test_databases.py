"""Tests that commands reach the chosen database, whichever connection and node they use."""

from __future__ import annotations

import threading

import pytest
from click.testing import CliRunner

from kvclient import AsyncKVClient, CommandError, KVClient
from kvclient.cli.commands import main
from kvclient.cli.output import Form, Output
from kvclient.cli.shell import Shell
from kvclient.cli.words import split
from tests.support.kvclient.fake_node import fake_node, unused_address

pytestmark = pytest.mark.system


class Databases:
    """Answers for a fake node. `written` lists the database and key of each SET."""

    def __init__(self):
        self.written = []
        self._connection = threading.local()  # The fake node has a thread per connection.

    def __call__(self, command):
        match [command[0].upper(), *command[1:]]:
            case [b"SELECT", db] if db.isdigit() and int(db) < 16:
                self._connection.db = int(db)
            case [b"SELECT", *_]:
                return b"-ERR DB index is out of range\r\n"
            case [b"RESET"]:
                self._connection.db = 0
            case [b"SET", key, _]:
                self.written.append((getattr(self._connection, "db", 0), key))
            case [b"EXEC"]:
                return b"*1\r\n+OK\r\n"
        return b"+OK\r\n"


@pytest.fixture
def databases():
    return Databases()


@pytest.fixture
def node(databases):
    with fake_node(databases) as node:
        yield node


def pipe(node, text):
    return CliRunner().invoke(main, ["--node", node.address, "shell"], input=text)


@pytest.mark.parametrize("class_", [KVClient, AsyncKVClient])
def test_the_argument_overrides_the_url_which_overrides_the_environment(class_, monkeypatch):
    assert class_("a:1").db == 0
    monkeypatch.setenv("KVCLIENT_DB", ' "3" ')
    assert class_("a:1").db == 3
    assert class_("a:1,redis://b:1/2").db == 2
    assert class_("A=redis://a:1/2").db == 2
    assert class_("redis://a/0").db == 0
    assert class_("redis://a/2", db=0).db == 0
    monkeypatch.setenv("KVCLIENT_NODES", "redis://[::1]/10")
    assert class_().db == 10


def test_an_invalid_database_is_rejected(monkeypatch):
    for db in (-1, True, 1.5, "one"):
        with pytest.raises(ValueError, match="db: expected a database number"):
            KVClient("a:1", db=db)
    with pytest.raises(ValueError, match="different databases: 1, 2"):
        KVClient("redis://a:1/1,redis://a:1/2")
    monkeypatch.setenv("KVCLIENT_DB", "one")
    with pytest.raises(ValueError, match="KVCLIENT_DB: expected a database number"):
        KVClient("a:1")


def test_the_database_survives_a_reconnect_and_a_failover(run, databases):
    with fake_node(databases) as a, fake_node(databases) as b:
        run(
            [f"redis://{a.address}/1", b.address],
            lambda client: client.set("first", 1),
            lambda _: a.hang_up(),
            lambda client: client.set("reconnected", 1),
            lambda client: client.command("SELECT", 2),
            lambda _: a.close(),
            lambda client: client.pipeline().set("moved", 1).execute(),
        )
    assert databases.written == [(1, b"first"), (1, b"reconnected"), (2, b"moved")]


def test_a_connection_selects_once_and_only_if_needed(run, node):
    run([node.address], lambda client: client.ping())
    run([f"redis://{node.address}/1"], lambda client: client.ping(), lambda client: client.ping())
    assert node.received == [[b"PING"], [b"SELECT", b"1"], [b"PING"], [b"PING"]]


def test_a_command_is_not_sent_if_its_database_is_refused(run, node, databases):
    with pytest.raises(CommandError, match="out of range"):
        run([f"redis://{node.address}/16"], lambda client: client.set("k", 1))
    assert databases.written == []


@pytest.mark.parametrize("reply", [b"", b"-LOADING\r\n"])
def test_a_node_that_fails_during_select_is_skipped(run, node, databases, reply):
    with fake_node(lambda _: reply) as failing:
        run([f"redis://{failing.address}/1", node.address], lambda client: client.set("k", 1))
    assert (failing.received, databases.written) == ([[b"SELECT", b"1"]], [(1, b"k")])


def test_select_is_tracked_with_replyseq():
    with fake_node(lambda _: b"*2\r\n:7\r\n+OK\r\n") as node, KVClient(node.address) as client:
        client.command("SELECT", 2)
        assert client.db == 2


def test_reset_and_pipelines_do_not_move_the_client(node, databases):
    with KVClient(node.address, db=1) as client:
        client.command("RESET")
        client.set("a", 1)
        client.pipeline().command("SELECT", 2).execute()
        client.set("b", 1)
    assert databases.written == [(1, b"a"), (1, b"b")]


@pytest.mark.parametrize(
    ("args", "db"),
    [("set k v", 3), ("-n 1 set k v", 1), ("set k v -n 1", 1), ("--db 1 set k v --db 0", 0), ("raw -n 2 SET k v", 2)],
)
def test_the_option(node, databases, args, db):
    result = CliRunner().invoke(main, args, env={"KVCLIENT_NODES": node.address, "KVCLIENT_DB": "3"})
    assert (result.exit_code, databases.written) == (0, [(db, b"k")])


def test_get_keeps_its_own_n_option(node):
    result = CliRunner().invoke(main, ["--node", node.address, "-n", "1", "get", "-n", "k"])
    assert (result.stdout, node.received) == ("OK", [[b"SELECT", b"1"], [b"GET", b"k"]])


def test_piped_input_changes_the_database(node, databases):
    assert pipe(node, "SET a 1\nselect 1\nSET b 1\nRESET\nSET c 1\n").exit_code == 0
    assert databases.written == [(0, b"a"), (1, b"b"), (0, b"c")]


@pytest.mark.parametrize("line", ["SELECT 16", "select", "SELECT 1 # jobs", 'SELECT "1', "MULTI\nSELECT 1"])
def test_piped_input_stops_after_a_failed_select(node, databases, line):
    result = pipe(node, f"SET a 1\n{line}\nSET b 1\n")
    assert (result.exit_code, databases.written) == (1, [(0, b"a")])
    assert "keep the rest of the input out of database 0" in result.stderr


def test_piped_input_continues_after_a_failed_select_of_the_current_database():
    with unused_address() as address:
        result = CliRunner().invoke(main, ["--node", address, "shell"], input="SELECT 0\nPING\n")
    assert result.stdout.count("no node accepted") == 2


def test_the_shell_shows_and_keeps_the_database(node, databases, capsys):
    with KVClient(node.address) as client:
        shell = Shell(client, Output(Form.PRETTY, has_color=False))
        shell._run_input("WATCH k\nSELECT 2\nMULTI")
        assert shell._prompt() == f"{node.address}[2](TX)> "
        assert split(shell._prompt() + "PING") == split("not connected[2]> PING") == [b"PING"]
        shell._run_input("DISCARD")
        node.hang_up()
        shell._run_input("SET a 1\nSELECT 16\nSET b 1")
        assert capsys.readouterr().out.endswith("skipped the last 1 of the pasted lines\n")
        shell._run_input("SELECT 0")
        assert shell._prompt() == f"{node.address}> "
    assert databases.written == [(2, b"a")]
