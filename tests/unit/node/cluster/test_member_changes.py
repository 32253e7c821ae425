"""Adding and removing members, on whole nodes in virtual time."""

from __future__ import annotations

from tests.support.small_cluster import led_by


def test_cluster_grows_from_one_member_and_outlives_its_founder() -> None:
    cluster = led_by("A", "A")
    assert cluster.client("A").ask("SET k v") == b"OK"
    for member in "BCD":
        cluster.add_member(member)
    cluster.remove_member("A")
    assert cluster.hosts["A"].is_removed
    for member in "BCD":
        assert cluster[member].raft.membership.voters == ("B", "C", "D")
        assert cluster.client(member).ask("GET k") == b"v"
