"""Tests the parts of a machine's replacement: run ids, `CONFIG SET cluster` and the `addresses` file."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from kvnode.config.members import parse_members
from kvnode.log.identity import cluster_id
from kvnode.log.metadata import encode_metadata
from kvnode.log.record import BadRecord
from kvnode.net.frames import frame
from kvnode.node import events as ev
from kvnode.node.monitoring.info import members
from kvnode.node.peers import wire
from kvnode.runtime.peers import addresses
from kvnode.versions import SUPPORTED
from tests.support.small_cluster import Host, led_by


def accept(host: Host, link_id: int, run_id: Any) -> None:
    hello = [wire.MAGIC, wire.VERSION, cluster_id("ABC"), "C", "A", "control"]
    hello += [None, None, SUPPORTED, None, SUPPORTED, "", run_id, host.up.compatibility.identity]
    host.post(ev.LINK_ACCEPTED, link_id, "somewhere:1")
    host.post(ev.LINK_BYTES, link_id, frame(hello))
    host.turn()


def dial(host: Host, link_id: int, channel: str, run_id: str) -> None:
    host.post(ev.LINK_DIALED, link_id, "C", channel, "C:1")
    host.post(ev.LINK_BYTES, link_id, frame(["welcome", wire.VERSION, SUPPORTED, "", run_id]))
    host.turn()


def open_links(host: Host) -> set[int]:
    links = host.up.peers.links
    return {link.id for link in [*links.dialed.values(), *links.accepted.values()]}


@pytest.fixture
def host() -> Host:
    cluster = led_by("A")
    cluster.crash("B", "C")
    return cluster.hosts["A"]


def test_a_second_process_with_a_members_id_does_not_displace_it(host: Host) -> None:
    dial(host, 901, "control", "new")
    accept(host, 902, "new")
    accept(host, 903, "old")
    assert open_links(host) == {901, 902}


def test_the_process_at_the_members_address_displaces_any_other(host: Host) -> None:
    dial(host, 901, "records", "old")
    accept(host, 902, "old")
    host.post(ev.LINK_BYTES, 902, wire.encode(wire.OriginAdopted("")))
    dial(host, 903, "control", "new")
    assert open_links(host) == {903}


def test_a_restarted_member_is_accepted_once_its_old_connections_have_closed(host: Host) -> None:
    dial(host, 901, "control", "old")
    host.post(ev.LINK_CLOSED, 901)
    accept(host, 902, "new")
    assert open_links(host) == {902}


@pytest.mark.parametrize("run_id", ["", None, 7, ["old"]])
def test_a_handshake_without_a_valid_run_id_is_accepted(host: Host, run_id: Any) -> None:
    dial(host, 901, "control", "new")
    accept(host, 902, run_id)
    assert open_links(host) == {901, 902}


def test_config_set_changes_a_peers_address() -> None:
    cluster = led_by("A")
    a, b, c = cluster["A"].config.members
    text = f"{a},{b},{replace(c, host='x.' * 100 + 'test')}"
    client = cluster.client("A")
    client.ask(f"CONFIG SET cluster {text}")
    assert members(cluster["A"].config) == text


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("{a},{b}", "the member ids cannot change"),
        ("{a},{b},D=d:1", "the member ids cannot change"),
        ("A=a:1,{b},{c}", "own address cannot change"),
        ("{a},{b},C=c", "has no port"),
        ("{a},B=b:1,C=b:1", "is used twice"),
        ("{a},{b},C=x\r\ny://c:1", "has a scheme"),
        ("", "is not a member"),
        pytest.param("," * 2000, "too long", id="long"),
    ],
)
def test_config_set_refuses_an_invalid_member_list(text: str, error: str) -> None:
    cluster = led_by("A")
    config = cluster["A"].config
    a, b, c = before = config.members
    client = cluster.client("A")
    value = text.format(a=a, b=b, c=c).encode()
    assert error in str(client.ask([b"CONFIG", b"SET", b"maxmemory", b"1gb", b"cluster", value]))
    assert (config.members, config.maxmemory) == (before, 0)
    assert client.ask("ECHO next") == b"next"


def test_every_former_address_leads_to_the_current_one() -> None:
    first, second, third, other = (parse_members(f"C=host{number}:3000")[0] for number in range(4))
    moves = addresses.with_move(addresses.with_move({}, first, second), second, third)
    moves = addresses.decode_moves(addresses.encode_moves(moves.values()))
    assert [addresses.current_member(moves, each) for each in (first, second, third, other)] == [*[third] * 3, other]
    moves = addresses.with_move(moves, third, first)
    assert {addresses.current_member(moves, each) for each in (first, second, third)} == {first}


@pytest.mark.parametrize("entry", [7, [], ["C=c:1"], ["C=c:1", [7]], ["C", []], ["B=b:1,C=c:1", []]])
def test_an_invalid_addresses_file_is_refused(entry: Any) -> None:
    with pytest.raises(BadRecord):
        addresses.decode_moves(encode_metadata(addresses.KIND, [[entry]]))
