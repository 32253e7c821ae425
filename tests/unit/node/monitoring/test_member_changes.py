"""Tests what nodes tell clients and operators while members are added and removed."""

from __future__ import annotations

from types import SimpleNamespace

from kvclient.requests import Fields, parse_info
from kvnode.node.monitoring.reports.timeline import Timeline
from kvnode.runtime.http.metrics import _replication
from kvnode.runtime.http.routes import why_not_ready
from tests.support.log.memory_disk import MemoryDisk
from tests.support.small_cluster import Cluster, led_by


def info(cluster: Cluster, id: str) -> Fields:
    return parse_info(cluster.client(id).ask("INFO"))


def listed(cluster: Cluster, id: str, what: str) -> str:
    rows = cluster.client(id).ask(f"SENTINEL {what} mymaster")
    return "".join(row[row.index(b"runid") + 1].decode() for row in rows)


def changeable(ids: str = "ABC") -> Cluster:
    cluster = led_by("A", ids)
    cluster.run_until(lambda: all(cluster[id].compatibility.identity for id in ids))
    return cluster


def test_sentinel_and_failover_follow_the_members() -> None:
    cluster = changeable()
    cluster.add_member("D")
    cluster.remove_member("C")
    assert (listed(cluster, "B", "REPLICAS"), listed(cluster, "B", "SENTINELS")) == ("BD", "AD")
    assert cluster.client("B").ask("FAILOVER TO host 3002").endswith("are host:3000, host:3001, host:3003")
    assert cluster.client("B").ask("FAILOVER TO host 3003") == b"OK"
    cluster.run(200)
    assert cluster.client("B").ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster") == [b"host", b"3003"]
    assert listed(cluster, "B", "REPLICAS") == listed(cluster, "D", "REPLICAS") == "AB"


def test_a_learner_that_never_arrives_does_not_count() -> None:
    cluster = changeable()
    cluster.ask_to_add("D")
    cluster.crash("C")
    cluster.run(1500)
    for id in "AB":
        assert (info(cluster, id)["state"], info(cluster, id)["why_no_writes"]) == ("", "")
        assert cluster.client(id).ask("SENTINEL CKQUORUM mymaster").startswith(b"OK 2 usable")
    metrics = dict(_replication(cluster["A"]))
    assert [metrics[name] for name in ("members", "learners", "quorum", "members_available")] == [3, 1, 2, 2]


def test_a_running_learner_is_not_offered_to_clients_and_makes_no_quorum() -> None:
    cluster = changeable()
    cluster.ask_to_add("D")
    cluster.crash("C")  # Admission waits for it.
    cluster.start_joiner("D")
    cluster.run(1000)
    assert (info(cluster, "D")["state"], info(cluster, "D")["serving"]) == ("learner", 0)
    assert listed(cluster, "A", "REPLICAS") == listed(cluster, "A", "SENTINELS") == "BC"
    assert [port for _, port, _ in cluster.client("A").ask("ROLE")[2]] == [b"3001"]
    assert cluster.client("A").ask("FAILOVER TO host 3003").startswith("-ERR")
    assert cluster.client("D").ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster") == [b"host", b"3000"]
    cluster.crash("B")
    cluster.run(3000)
    assert info(cluster, "A")["state"] == "cut off"
    assert str(info(cluster, "A")["why_no_leader"]).startswith("A cannot reach B, C, and a quorum is 2 of 3")
    assert cluster.client("A").ask("SENTINEL CKQUORUM mymaster").startswith("-NOQUORUM 1 usable")


def test_an_admitted_learner_is_not_ready_before_its_promotion() -> None:
    cluster = changeable()
    cluster.ask_to_add("D")
    cluster.start_joiner("D")
    cluster.run_until(lambda: cluster["D"].raft.may_vote)
    hub = SimpleNamespace(running_node=lambda: cluster["D"])
    assert (why_not_ready(hub), dict(_replication(cluster["D"]))["is_voter"]) == ("not a voter", False)
    cluster.run(500)
    assert (why_not_ready(hub), dict(_replication(cluster["D"]))["is_voter"]) == ("", True)


def test_only_the_leader_tells_of_a_change_in_its_timeline() -> None:
    cluster = changeable()
    cluster.remove_member("C")
    cluster.add_member("D")
    texts = []
    for id, host in cluster.hosts.items():
        timeline = Timeline(id, "", 0)
        for _, event, fields in host.log_events:
            timeline.record(0, event, fields)
        texts += [event.text for event in timeline.events.all() if "voters" in event.text]
    assert texts == [
        "A removed C. The voters are now A, B.",
        "A changed the members. D is a learner, and the voters are A, B.",
        "A changed the members. The voters are now A, B, D.",
    ]


def advice(cluster: Cluster, id: str) -> str:
    cluster.run(200)
    fields = info(cluster, id)
    assert (fields["state"], fields["why_no_writes"]) == ("no vote", fields["why_no_leader"])
    return str(fields["why_no_leader"])


def test_a_node_that_was_not_added_names_the_command() -> None:
    cluster = changeable()
    cluster.start_joiner("D")
    assert f"add it with `kvnode member add {cluster.member('D')}`" in advice(cluster, "D")
    assert "quorum" not in dict(_replication(cluster["D"]))


def test_a_node_with_the_wrong_cluster_id_says_so() -> None:
    cluster = changeable()
    cluster.ask_to_add("D")
    cluster.cluster_id = cluster.cluster_id[::-1]
    cluster.start_joiner("D")
    assert "the cluster id is different on A, B, C. If their" in advice(cluster, "D")


def test_a_node_that_lists_no_running_member_names_one() -> None:
    cluster = changeable()
    cluster.remove_member("C")
    cluster.start_joiner("D", knows="C")
    assert "cannot reach C: list a running member" in advice(cluster, "D")
    cluster.ask_to_add("D")
    assert "lists no running member, but B=host:3001" in advice(cluster, "D")


def test_all_members_of_a_new_cluster_name_join_as_the_obstacle() -> None:
    cluster = Cluster(may_vote=False, down="C")
    cluster.start_joiner("C", knows="AB")
    assert advice(cluster, "C").endswith("delete the empty data directory of C and start it once without join")
    assert advice(cluster, "A").endswith("while a member has the setting join")


def test_a_wiped_member_of_a_used_cluster_is_not_told_to_drop_join() -> None:
    cluster = Cluster(may_vote=False)
    cluster.run_until(lambda: cluster.leaders)
    if cluster.leader != "A":
        cluster.elect("A")
    cluster.crash("A")
    cluster.crash("C")
    cluster.hosts["C"].disk, cluster.hosts["C"].join = MemoryDisk(), cluster.cluster_id
    cluster.start("C")
    assert "without join" not in advice(cluster, "C")
