"""Tests the setting `http`, and how `kvnode cluster` and `kvnode init` derive each node's address from it."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from kvnode.cli import main
from kvnode.config.config import DEFAULT_CLUSTER, ConfigError, load, parse_members
from kvnode.local.free_ports import choose_http_addresses


@pytest.mark.parametrize(
    ("given", "address"),
    [
        (None, ""),
        ("Off", ""),
        (False, ""),
        (":8080", "127.0.0.1:8080"),
        (8080, "127.0.0.1:8080"),
        (' "[::]:8080" ', "[::]:8080"),
        ("node.example.com:80", "node.example.com:80"),
        ("127.0.0.2:3000", "127.0.0.2:3000"),
    ],
)
def test_the_forms_of_the_address(given, address):
    assert load({"id": "A", "http": given}, {"KVNODE_HTTP_PORT": "tcp://10.0.0.1:80"}).http == address


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ("http://localhost:8080", "has a scheme"),
        ("localhost", "has no port"),
        (True, "has no port"),
        (":0", "has an invalid port"),
        (":::8080", "needs brackets"),
        ("user:secret@localhost:8080", "^--http: an address is host:port, without a user or a password$"),
        (":3000", "is the client port of member A"),
        ("localhost:3000", "is the client port of member A"),
        ("0.0.0.0:13000", "is the peer port of member A"),
        (":3001", "is the client port of member B"),
    ],
)
def test_an_invalid_address_is_explained(given, message):
    with pytest.raises(ConfigError, match=message):
        load({"id": "A", "http": given}, {})


@pytest.mark.system
def test_a_local_cluster_runs_without_http_if_too_few_ports_are_left():
    said = []
    assert choose_http_addresses("127.0.0.1:65535", parse_members(DEFAULT_CLUSTER), said.append) == {}
    assert said[0].startswith("running without HTTP")


def init(out, http):
    members = "A=10.0.0.1:3000,B=10.0.0.2:3000,C=10.0.0.1:3001"
    return CliRunner().invoke(main, ["init", "--cluster", members, "--out", str(out), "--http", http])


def test_init_gives_members_on_one_host_consecutive_ports_and_adds_a_user(tmp_path):
    assert "https://10.0.0.1:8080/metrics" in init(tmp_path, "0.0.0.0:8080").output
    addresses = [load({}, {}, tmp_path / f"node-{id}/kvnode.toml").http for id in "ABC"]
    assert addresses == ["0.0.0.0:8080", "0.0.0.0:8080", "0.0.0.0:8081"]
    assert list(tmp_path.rglob("metrics.password")) == [tmp_path / "operator/metrics.password"]
    assert (tmp_path / "node-B/users.acl").read_text().endswith(" +info\n")


@pytest.mark.parametrize("http", ["10.0.0.1:8080", "0.0.0.0:3000", ":65535", "nowhere"])
def test_init_refuses_an_address_that_some_member_cannot_use(tmp_path, http):
    result = init(tmp_path, http)
    assert (result.exit_code, "http" in result.output, list(tmp_path.iterdir())) == (2, True, []), result.output
