"""Tests what nodes tell clients and operators while members are added and removed."""

from __future__ import annotations

from kvclient.requests import Fields, parse_info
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
