"""Tests the parsing of node addresses, and the default addresses."""

from __future__ import annotations

import pytest

from kvclient.nodes import DEFAULT_NODES, Node, default_nodes, parse_node, parse_nodes


@pytest.mark.parametrize(
    ("text", "node"),
    [
        ("localhost:4000", Node("localhost", 4000)),
        ("example.org", Node("example.org", 3000)),
        (":3001", Node("127.0.0.1", 3001)),
        ("[::1]:3000", Node("::1", 3000)),
        ("[fe80::1]", Node("fe80::1", 3000)),
        (" a:1 ", Node("a", 1)),
        ("redis://a:1", Node("a", 1)),
        ("REDIS://[::1]:1/0", Node("::1", 1)),
        ("“a:1”", Node("a", 1)),
        ("\ufeff'a:1'\r\n", Node("a", 1)),
        ("bücher.example:1", Node("bücher.example", 1)),
        ("a:65535", Node("a", 65535)),
    ],
)
def test_an_address(text: str, node: Node) -> None:
    assert parse_node(text) == node
    assert parse_node(str(node)) == node


@pytest.mark.parametrize(
    "text",
    [
        "",
        ":",
        "a:0",
        "a:65536",
        "a:b",
        "a:-1",
        "a:٣",
        "::1",
        "::1:3000",
        "[::1",
        "[]:3000",
        "[::1]3000",
        "a b:1",
        "redis://a:1/x",
        "redis://a:1?db=2",
        "http://a:1",
        "4310",
        "4310:3000",
        "[4310]",
        "a;b",
        "a|b:1",
        '"a:1',
        "a:1b:2",
        "127.0.0.1/24",
        "127.0.0.1:4310/14310",
    ],
)
def test_an_invalid_address_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="address"):
        parse_node(text)


def test_addresses_keep_their_order_without_duplicates() -> None:
    assert parse_nodes(["b:2,a:1", "b:2 c:3"]) == (Node("b", 2), Node("a", 1), Node("c", 3))
    assert parse_nodes("a:1") == (Node("a", 1),)
    with pytest.raises(ValueError, match="no node address"):
        parse_nodes([])


def test_the_environment_names_the_nodes() -> None:
    assert default_nodes({"KVCLIENT_NODES": "a:1, b:2"}) == (Node("a", 1), Node("b", 2))
    assert default_nodes({"KVCLIENT_NODES": " "}) == DEFAULT_NODES
    assert default_nodes({}) == DEFAULT_NODES
    assert default_nodes({"KVNODE_CLUSTER": "A=a:1,B=b:2"}) == (Node("a", 1), Node("b", 2))
    assert default_nodes({"KVCLIENT_NODES": "c:3", "KVNODE_CLUSTER": "A=a:1"}) == (Node("c", 3),)
    assert default_nodes({"KVCLIENT_NODES": '""', "KVNODE_CLUSTER": "A=a:1"}) == (Node("a", 1),)
    with pytest.raises(ValueError, match=r"^KVNODE_CLUSTER: 'a:b' is not"):
        default_nodes({"KVNODE_CLUSTER": "A=a:b"})


@pytest.mark.parametrize(
    "text",
    [
        "a:1,b:2,",
        "'a:1', 'b:2'",
        '"a:1 b:2"',
        "“'a:1','b:2'”",
        "redis://a:1,redis://b:2/",
        "A=a:1,B=b:2",
        " A = a:1 , B = b:2 ",
        "A=a:1/11,B=b:2/other:12",
        "A=a:1/[::1]:11\nB=b:2",
        "A='a:1',B=redis://b:2",
    ],
)
def test_common_address_list_formats_are_accepted(text: str) -> None:
    assert parse_nodes(text) == parse_nodes([text]) == (Node("a", 1), Node("b", 2))


@pytest.mark.parametrize("text", ["127.0.0.1 4310", "127.0.0.1: 4310", "4310,a:1", "A=4310", "A=a/11"])
def test_a_port_separated_from_its_host_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="is not a valid address"):
        parse_nodes(text)


def test_semicolons() -> None:
    with pytest.raises(ValueError, match="with commas, not semicolons"):
        parse_nodes("a:1;b:2")


@pytest.mark.parametrize(
    ("url", "cause"),
    [
        ("redis://a:1?db=3", "put the database in the path, as in redis://host:port/3"),
        ("unix:///run/redis.sock", "the only supported URL schemes are redis:// and rediss://"),
        ("redis://a:1/0?protocol=3", "query parameters are not supported"),
        ("redis://a:99999/0", "expected host:port"),
    ],
)
def test_the_error_for_an_unsupported_url_names_the_cause(url: str, cause: str) -> None:
    with pytest.raises(ValueError, match=cause):
        parse_nodes(url)
