"""Every report at every node agrees on which members are reachable and available."""

import pytest

from kvnode.node.protocol.reports import AbsentMembers
from tests.support.info_fields import parse_info
from tests.support.small_cluster import led_by

AROUND_C = "A>C C>A B>C C>B"


def started(**settings):
    cluster = led_by("A", **settings)
    cluster.run_until(lambda: cluster["B"].compatibility.identity)
    return cluster


def reports_of_c(cluster):
    """Return the set of answers to whether C is reachable, and to whether it is available."""
    leader = cluster.client("A")
    reachable = {cluster["A"].reporter.report().responsive[2]}
    available = {parse_info(leader.ask("INFO"))["connected_slaves"] == "2", len(leader.ask("ROLE")[2]) == 2}
    for client in (leader, cluster.client("B")):
        reachable.add("alive=1" in parse_info(client.ask("INFO"))["member_C"])
        reachable.add(b"OK 3 usable" in client.ask("SENTINEL CKQUORUM mymaster"))
        reachable.add("s_down" not in str(client.ask("SENTINEL SENTINELS mymaster")))
        available.add("s_down" not in str(client.ask("SENTINEL REPLICAS mymaster")))
    return reachable, available


@pytest.mark.parametrize(
    ("begin", "end", "target", "is_reachable"),
    [
        ("hold", "release", AROUND_C, False),
        ("crash", "start", "C", False),
        ("fill_disk", "free_disk", "C", True),
        ("stop_disk", "start_disk", "C", True),
    ],
)
def test_all_reports_agree_and_wait_gets_the_connected_slaves_at_once(begin, end, target, is_reachable):
    """Redisson passes connected_slaves to WAIT for each lock."""
    cluster = started()
    client = cluster.client("A")
    getattr(cluster, begin)(target)
    client.ask("INCR lock")
    for _ in range(4):
        cluster.run(600)
        assert reports_of_c(cluster) == ({is_reachable}, {False})
        client.ask("INCR lock")
        assert client.ask(f"WAIT {parse_info(client.ask('INFO all'))['connected_slaves']} 1000") == 1
    getattr(cluster, end)(target)
    cluster.run_until(lambda: len(client.ask("ROLE")[2]) == 2)
    cluster.run(100)
    assert reports_of_c(cluster) == ({True}, {True})
    assert client.ask("WAIT 2 1000") == 2


def test_a_member_is_not_absent_for_good_if_the_news_of_its_return_is_lost():
    cluster = started()
    cluster.inject("A", "B", AbsentMembers(cluster["A"].raft.term, ["C", "unknown"], ["C"]))
    assert reports_of_c(cluster) == ({True, False}, {True, False})
    cluster.run(1100)
    assert reports_of_c(cluster) == ({True}, {True})


@pytest.mark.parametrize(("version", "is_down", "is_sent"), [(4, True, True), (4, False, False), (3, True, False)])
def test_the_leader_names_absent_members_only_if_there_are_any_and_the_version_allows(version, is_down, is_sent):
    cluster = started(cluster_version_max=version)
    if is_down:
        cluster.crash("C")
    cluster.hold("A>B")
    cluster.run(200)
    assert bool(cluster.messages("A>B", AbsentMembers)) == is_sent
