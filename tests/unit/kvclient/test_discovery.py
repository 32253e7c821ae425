"""Which addresses a client takes from member lists, and how it separates them from replies."""

import pytest

from kvclient.discovery import Discovery, Route
from kvclient.nodes import Node
from kvclient.replies import INCOMPLETE, ErrorReply, Reader, Status

NODES = {id: Node(f"192.0.2.{number}", 3000) for number, id in enumerate("ABCDE", 1)}
A, B, C, D, E = NODES.values()
CLIENT = Node("192.0.2.99", 50_000)
PUSH = b">2\r\n$7\r\nmembers\r\n%1\r\n$3\r\nseq\r\n:7\r\n"


def listed(sender, ids, *, seq=0, removed="", learner="", identity=b"ours", seen=CLIENT, nodes=NODES):
    return {
        b"identity": identity,
        b"node": sender.encode(),
        b"members": {id.encode(): str(nodes[id]).encode() for id in ids},
        b"learner": learner.encode(),
        b"removed": [id.encode() for id in removed],
        b"seq": seq,
        b"committed_seq": seq,
        b"addr": str(seen).encode(),
        b"laddr": str(nodes[sender]).encode(),
    }


def to(node):
    return Route(node, CLIENT, node)


def connected(*nodes, **options):
    discovery = Discovery(nodes, **options)
    assert discovery.admit(to(A), listed("A", "ABC"))
    return discovery


def test_removed_addresses_are_dropped_and_an_old_list_does_not_bring_them_back():
    discovery = connected(A, B)
    discovery.learn(to(B), listed("B", "BCED", seq=9, removed="A", learner="E"))
    discovery.learn(to(A), listed("A", "ABCD", seq=5))
    assert discovery.order == (B, C, D, E)


def test_a_single_address_is_kept_until_its_member_is_removed():
    discovery = connected(A)
    discovery.learn(to(A), listed("A", "ABD", seq=5, removed="C"))
    assert (discovery.order, discovery.witnesses) == ((A,), (B, D))
    assert discovery.admit(to(B), listed("B", "BD", seq=9, removed="AC"))
    assert (discovery.order, discovery.witnesses) == ((B, D), ())


@pytest.mark.parametrize("reply", [listed("C", "CD", identity=b"theirs"), None, ErrorReply("ERR unknown"), {}, b"OK"])
def test_a_learned_or_removed_address_must_show_the_cluster_identity(reply):
    discovery = connected(A, B)
    discovery.learn(to(B), listed("B", "BC", seq=9, removed="A"))
    assert not discovery.admit(to(C), reply)
    assert not discovery.admit(to(A), reply)
    assert discovery.order == (B, C)


def test_a_restored_cluster_at_a_configured_address_is_accepted_except_by_a_copy():
    discovery, restored = connected(A, B), listed("A", "ABD", identity=b"restored")
    assert discovery.admit(to(A), restored)
    discovery.learn(to(C), listed("C", "ABCE", seq=9))
    assert discovery.order == (A, B, D)
    assert not connected(A, B, is_copy=True).admit(to(A), restored)


def test_nothing_is_learned_through_a_proxy_or_tunnel():
    local = {id: Node("127.0.0.1", port) for port, id in enumerate("ABC", 3000)}
    for address, reply in (E, listed("A", "ABC")), (local["A"], listed("A", "ABC", seen=E, nodes=local)):
        discovery = Discovery((address, D))
        assert discovery.admit(to(address), reply)
        assert discovery.order == (address, D)


def test_a_client_whose_own_address_is_translated_learns_all_but_loopback_addresses():
    discovery = Discovery((A, B))
    discovery.admit(to(A), listed("A", "ABCD", seen=E, nodes=NODES | {"D": Node("localhost", 3000)}))
    assert discovery.order == (A, B, C)


def test_pushes_around_a_reply_may_be_split_anywhere():
    data = PUSH + PUSH + b"*1\r\n+OK\r\n" + PUSH
    for cut in range(1, len(data)):
        lists, pieces = [], [data[:cut], data[cut:]]
        reader = Reader(lists.append)
        while (reply := reader.gets()) is INCOMPLETE:
            reader.feed(pieces.pop(0))
        while not reader.skip_members():
            reader.feed(pieces.pop(0))
        reader.feed(b"+NEXT\r\n")
        assert (reply, type(reply[0]), reader.gets(), lists) == ([b"OK"], Status, b"NEXT", [{b"seq": 7}] * 3)


def test_a_reply_that_resembles_a_member_list_is_a_reply():
    reader = Reader(pytest.fail)
    reader.feed(b"*" + PUSH[1:])
    assert reader.gets_plain() == [b"members", {b"seq": 7}]
