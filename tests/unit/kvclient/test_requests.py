"""Tests request encoding, INFO parsing and the clients' command methods."""

from __future__ import annotations

import inspect
from datetime import timedelta
from typing import Any

import pytest

from kvclient import AsyncKVClient, KVClient, collection_requests, requests
from kvclient.requests import encode, parse_info


def test_requests_are_classified_as_reads_or_writes() -> None:
    assert requests.get("k").reads
    assert requests.command("get", "k").reads
    assert requests.range().reads
    assert not requests.set("k", "v").reads
    assert not requests.incr("k").reads
    assert not requests.command("SOMETHING").reads
    assert requests.command("config", "get", "*").reads
    assert not requests.command("CONFIG", "SET", "a", "b").reads


@pytest.mark.parametrize("value", [None, True, ["a"]])
def test_unsupported_argument_types_are_rejected(value: Any) -> None:
    with pytest.raises(TypeError, match="expected bytes, str, int or float"):
        encode(value)


def test_arguments() -> None:
    assert [encode(value) for value in (b"a", "ü", -3, bytearray(b"b"), memoryview(b"c"))] == [
        b"a", "ü".encode(), b"-3", b"b", b"c",
    ]  # fmt: skip
    with pytest.raises(TypeError, match="command name is required"):
        requests.command()


@pytest.mark.parametrize(
    ("request_", "words"),
    [
        (requests.set("k", "v", ex=5, nx=True), b"SET k v NX EX 5"),
        (requests.set("k", "v", px=0), b"SET k v PX 0"),
        (requests.set("k", "v", exat=7, xx=True), b"SET k v XX EXAT 7"),
        (requests.set("k", "v", keepttl=True), b"SET k v KEEPTTL"),
        (requests.expire("k", 5, gt=True), b"EXPIRE k 5 GT"),
        (requests.hset("k", "f", "v"), b"HSET k f v"),
        (requests.hset("k", mapping={"f": 1, b"g": "v"}), b"HSET k f 1 g v"),
        (requests.scan(count=5), b"SCAN 0 COUNT 5"),
    ],
)
def test_options(request_: requests.Request[Any], words: bytes) -> None:
    assert b" ".join(request_.args) == words


@pytest.mark.parametrize(
    ("request_", "words"),
    [
        (requests.expire("k", timedelta(milliseconds=500), gt=True), b"PEXPIRE k 500 GT"),
        (requests.expire("k", timedelta(microseconds=1)), b"PEXPIRE k 1"),
        (requests.expire("k", timedelta(days=1)), b"EXPIRE k 86400"),
        (requests.expire("k", 1.001), b"PEXPIRE k 1001"),
        (requests.pexpire("k", 0.2), b"PEXPIRE k 1"),
        (requests.pexpire("k", 2000.0), b"PEXPIRE k 2000"),
        (requests.set("k", "v", ex=timedelta(seconds=0.25)), b"SET k v PX 250"),
    ],
)
def test_a_ttl_keeps_its_fraction(request_: requests.Request[Any], words: bytes) -> None:
    assert b" ".join(request_.args) == words


def test_info() -> None:
    data = b"# Raft\r\nnode:A\r\nterm:3\r\nlog_checksum:00123456\r\nlag:-1\r\nmember_B:alive=1,lag=0\r\n\r\n"
    assert parse_info(data) == {
        "node": "A",
        "term": 3,
        "log_checksum": "00123456",
        "lag": -1,
        "member_B": "alive=1,lag=0",
    }


def test_both_clients_have_the_same_methods() -> None:
    def methods(client: type) -> dict[str, list[str]]:
        return {
            name: list(inspect.signature(method).parameters)
            for name, method in inspect.getmembers(client, inspect.isfunction)
            if not name.startswith("_")
        }

    assert methods(KVClient) == methods(AsyncKVClient)
    for module in (requests, collection_requests):
        functions = inspect.getmembers(module, inspect.isfunction)
        makers = {name for name, make in functions if name[0] != "_" and make.__module__ == module.__name__}
        assert makers - {"parse_info"} <= methods(KVClient).keys()


@pytest.mark.parametrize("client", [KVClient, AsyncKVClient])
def test_methods_have_signatures_and_docstrings(client: type) -> None:
    assert str(inspect.signature(client.set_get)) == (
        "(self, /, key: 'Argument', value: 'Argument', *, nx: 'bool' = False, xx: 'bool' = False) -> 'bytes | None'"
    )
    assert (client.get.__name__, client.get.__doc__) == (
        "get",
        "Return the value of a key, or None if the key does not exist.",
    )


def test_the_parser_argument_of_the_first_release_is_accepted() -> None:
    assert KVClient("127.0.0.1:3000", timeouts=None, parser=object).node == "127.0.0.1:3000"
