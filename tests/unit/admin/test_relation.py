"""What `relate` says of two histories, with and without the logs that would show it."""

from dataclasses import replace

import pytest

from kvnode.admin.fetching.client_port import ClientPortTransport
from kvnode.admin.history.history import History, end_of
from kvnode.admin.history.relation import (
    Outline,
    Relation,
    foreign_claim,
    outline_of,
    outline_of_member,
    relate,
    samples_of,
)
from kvnode.config.members import parse_address
from kvnode.log.mark import BEGINNING, RecordEnd
from kvnode.log.record import encode
from kvnode.store.setting_names import CLAIMS, CLAIMS_MAX
from tests.support.cli.virtual_tools import VirtualTools
from tests.support.small_cluster import led_by

MIRRORED = {Relation.AHEAD: Relation.BEHIND, Relation.BEHIND: Relation.AHEAD}


def source(text):
    """Each word is a record: its term and its value. One with ! claims its term. The log before | is compacted."""
    records, begin, last = [], BEGINNING, BEGINNING
    for word in text.split():
        if word == "|":
            records, begin = [], last
            continue
        claim = ["SETTING", CLAIMS, f"{word[0]}:{word[1]}".encode()]
        entry = claim if "!" in word else ["SET", b"k", word.encode()]
        records.append(encode(last.checksum, last.seq + 1, int(word[0]), 0, last.seq, [entry]))
        last = end_of(records[-1])
    return History("test", "id", begin, 0, last, 0, 0, has_log=True, state=None, records=lambda: iter(records))


def check(a, b, name):
    expected = Relation[name]
    assert (relate(a, b), relate(b, a)) == (expected, MIRRORED.get(expected, expected))


@pytest.mark.parametrize(
    ("a", "b", "expected"),
    [
        ("1a 1b", "1a 1b", "SAME"),
        ("1a 1b |", "1a 1b", "SAME"),
        ("1a", "", "AHEAD"),
        ("1a 1b 2c", "1a 1b |", "AHEAD"),
        ("1a 1b | 2c", "1a 1b", "AHEAD"),
        ("1a 1b", "1a 1c", "DIVERGED"),
        ("1a 1b |", "1a 2b |", "DIVERGED"),
        ("1a 2b 2c", "1a 1b", "DIVERGED"),
        ("1a 1b 1c |", "1a 2b", "DIVERGED"),
        ("1a 1b 1c | 3d", "1a 2b", "DIVERGED"),
        ("1a 2b 2c | 2d!", "1a 2e!", "DIVERGED"),
        ("1a 1b 1c |", "1a 1b", "UNKNOWN"),
        ("1a 2b 2c |", "1a 1b", "UNKNOWN"),
        ("1a 2b 2c | 2d!", "1a 2d!", "UNKNOWN"),
    ],
)
def test_two_sources(a, b, expected):
    check(outline_of(source(a)), outline_of(source(b)), expected)


def test_records_after_the_committed_seq_do_not_count():
    check(outline_of(source("1a 2b 2c")), outline_of(source("1a 1b 1c 1d"), 1), "AHEAD")
    check(outline_of(source("1a 2b 2c |")), outline_of(source("1a 1b!"), 1), "UNKNOWN")


def test_a_source_may_know_only_the_seq_of_its_end():
    whole = source("1a 1b")
    check(outline_of(replace(whole, end=RecordEnd(2))), outline_of(whole), "SAME")


def test_clusters_differ_only_by_what_both_outlines_know():
    ours = Outline(BEGINNING, "id", "identity")
    check(ours, replace(ours, cluster_id="other"), "OTHER_CLUSTER")
    check(ours, replace(ours, identity="other"), "OTHER_CLUSTER")
    check(ours, Outline(BEGINNING), "SAME")


def test_samples_stand_in_for_a_source():
    whole = source("1a 1b 1c 1d")
    sampled = Outline(whole.end, earlier=samples_of(whole, whole.end)[::2])
    check(sampled, outline_of(source("1a 1b")), "AHEAD")
    check(sampled.until(3), outline_of(source("1a 1x 1c")), "DIVERGED")
    check(sampled.until(3), outline_of(source("1a 1b 2x")), "BEHIND")


def test_a_claim_that_was_forgotten_is_not_foreign():
    own = dict.fromkeys(range(5, 5 + CLAIMS_MAX), 1)
    assert foreign_claim([(4, 1), (5, 1)], own) is None
    assert foreign_claim([(4, 1), (5, 2)], own) == (5, 2)


def test_a_running_member(monkeypatch):
    tools = VirtualTools(monkeypatch, led_by("A"))
    index, ends = tools.cluster["A"].raft.index, []
    for _ in range(2):
        assert tools.cluster.client("A").ask("SET k v") == b"OK"
        ends.append(RecordEnd(index.last_seq, 0, index.checksum_at(index.last_seq)))
    connector, address = tools.connector(), tools.address("A")
    connector.routes.ids[address] = "A"
    connection = ClientPortTransport.open(connector, parse_address(address))
    member = outline_of_member(connector.info(address, "raft", 1), connection.fetch)
    for end, expected in zip(ends, ("AHEAD", "SAME"), strict=True):
        check(member, Outline(end), expected)
        check(member, Outline(RecordEnd(end.seq, 0, end.checksum ^ 1)), "DIVERGED")
    check(member, Outline(RecordEnd(index.last_seq + 1)), "UNKNOWN")
