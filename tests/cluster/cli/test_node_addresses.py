"""Every tool names a node in the same way."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from click.testing import CliRunner

from kvclient.cli.commands import main as kvclient_main
from kvnode.admin.backup import create
from kvnode.cli import main
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster, free_ports

FORMS = ["127.0.0.1:{port}", ":{port}", "redis://localhost:{port}/0", " 'A=127.0.0.1:{port}/1234' "]
TOOLS = [
    (["status", "--timeout", "10"], "3 of 3 members up"),
    (["transfer-leader", "{leader}"], "is already the leader"),
    (["backup", "saved"], "saved"),
    (["replace-member", "A"], "No address has changed"),
]


@pytest.fixture(autouse=True)
def _in_process(monkeypatch, tmp_path):
    monkeypatch.setattr(create, "NICENESS", 0)
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith(("KVNODE_", "KVCLIENT_"))]:
        monkeypatch.delenv(name)


def kvnode(*words, **environment):
    result = CliRunner().invoke(main, list(words), env=environment, catch_exceptions=False)
    return result.exit_code, result.output


@pytest.mark.parametrize("form", FORMS)
def test_every_tool_accepts_the_addresses_of_kvclient(shared: Cluster, leader, form):
    node = form.format(port=shared.client_ports["A"])
    assert CliRunner().invoke(kvclient_main, ["--node", node, "set", "key", "value"]).exit_code == 0
    for words, expected in TOOLS:
        code, text = kvnode(*(word.format(leader=leader) for word in words), "--node", node)
        assert (code, expected in text) == (0, True), (words, text)


def test_every_tool_that_takes_credentials_takes_a_node():
    options = {name: {text for each in command.params for text in each.opts} for name, command in main.commands.items()}
    connecting = [name for name in options if "--no-tls" in options[name]]
    assert {"status", "checkpoint", "transfer-leader", "replace-member", "backup", "repair"} <= set(connecting)
    assert all("--node" in options[name] for name in connecting)


def test_a_backup_finds_the_cluster_and_skips_a_node_that_is_down(shared: Cluster):
    shared.client("A").set("key", "value")
    (dead,) = free_ports(1)
    nodes = f":{dead},:{shared.client_ports['B']}"
    results = [
        kvnode("backup", "one", "--node", nodes),
        kvnode("backup", "two", KVCLIENT_NODES=nodes),
        kvnode("backup", "three", "--cluster", shared.spec),
        kvnode("backup", "at-12:30", "--node", nodes),
        kvnode("backup", f":{shared.client_ports['B']}", "five"),
    ]
    assert [code for code, _ in results] == [0] * 5, results
    assert all(kvnode("verify", name)[0] == 0 for name in ("one", "two", "three", "at-12:30", "five"))


def test_a_backup_names_every_node_that_it_tried():
    ports = free_ports(2)
    code, text = kvnode("backup", "saved", "--node", f":{ports[0]}", "--node", f":{ports[1]}")
    assert (code, text.splitlines()) == (2, [f"kvnode: 127.0.0.1:{port}: connection refused" for port in ports])


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ([], "Missing argument 'FILE'"),
        (["127.0.0.1:3000"], "Missing argument 'FILE'"),
        (["127.0.0.1:1", "--node", ":1"], "Missing argument 'FILE'"),
        (["."], "Missing argument 'FILE'"),
        (["redis://:secret@host", "--node", ":1"], "Missing argument 'FILE'"),
        ([":1", "saved", "--node", ":1"], "SOURCE cannot be combined with --node"),
        (["saved", "--node", ":1", "--cluster", "A=127.0.0.1:1"], "mutually exclusive"),
        (["redis://:secret@host", "saved", "more"], "Too many arguments"),
    ],
)
def test_a_backup_with_a_missing_or_second_source_writes_nothing(words, expected):
    code, text = kvnode("backup", *words)
    assert (code, expected in text, "secret" in text) == (2, True, False), text
    assert not list(Path().iterdir())


def test_replace_member_refuses_the_member_list_of_another_node(shared: Cluster):
    code, text = kvnode("replace-member", "C", "--node", f":{shared.client_ports['A']}")
    assert (code, "must name the new machine of C" in text) == (2, True), text


def test_status_names_the_members_that_it_did_not_query(shared: Cluster):
    nodes = [f":{shared.client_ports[id]}" for id in "ABC"]
    assert "The cluster also has C." in kvnode("status", "--timeout", "10", "--node", ",".join(nodes[:2]))[1]
    assert "also has" not in kvnode("status", "--timeout", "10", "--node", ",".join(nodes))[1]


def test_status_at_another_port_does_not_report_an_outage(make_cluster):
    (http_port,) = free_ports(1)
    cluster = started(make_cluster("A", {"http": f":{http_port}"}))
    for port in (http_port, cluster.peer_ports["A"]):
        code, text = kvnode("status", "--timeout", "10", "--node", f":{port}")
        assert (code, "no address is a client port" in text, "Start the nodes" in text) == (1, True, False), text
