"""Provokes each piece of advice of `kvnode status`, follows it, and checks that the cluster recovers with its data.

tests/cluster/cli/test_status_advice.py follows the advice about addresses and credentials.
"""

from functools import cache, partial

import pytest

from kvclient.requests import parse_info
from kvnode.admin.history.bootstrap import create_member
from kvnode.admin.history.build import write_initial_checkpoint
from kvnode.admin.history.data_dir import scan_directory
from kvnode.log.identity import Identity
from kvnode.log.record import SEQ_MAX
from tests.support.cli.running import run
from tests.support.cli.virtual_tools import VirtualTools
from tests.support.node.members import restart, with_learner
from tests.support.small_cluster import DIRECTORY, Cluster, led_by

OLD_JOIN = "0" * 32
LOST = "Quorum is lost permanently"


def statuses(cluster):
    return [
        {"id": id} | parse_info(cluster.client(id).ask("INFO raft")) for id, host in cluster.hosts.items() if host.node
    ]


def status(cluster):
    """Name every running node, because the members do not lead to one that is removed or not added yet."""
    options = [f"--node={cluster.member(id).client_address}" for id, host in cluster.hosts.items() if host.node]
    with pytest.MonkeyPatch.context() as monkeypatch:
        VirtualTools(monkeypatch, cluster)
        result = run("status", *options)
    assert result.stdout, result
    return result.stdout


def wait(cluster, condition):
    for _ in range(40):
        cluster.run(250)
        if condition():
            return
    pytest.fail(status(cluster))


def expect(cluster, advice):
    wait(cluster, lambda: advice in status(cluster))
    assert advice == LOST or LOST not in status(cluster)


def check_recovered(cluster, value=b"v"):
    wait(cluster, lambda: not any(each["state"] or each["why_no_writes"] for each in statuses(cluster)))
    for member in statuses(cluster):
        assert cluster.client(member["id"]).wait_for("GET k") == value
        assert cluster.client(member["id"]).wait_for("SET other 1") == b"OK"


def serving(ids="ABC", **settings):
    cluster = led_by("A", ids, **settings)
    assert cluster.client("A").ask("SET k v") == b"OK"
    cluster.run_until(lambda: all(cluster[id].compatibility.identity for id in ids))
    return cluster


def copy_of(cluster, id):
    return scan_directory(cluster.hosts[id].disk, DIRECTORY)


@cache
def backup():
    return copy_of(serving(), "A")


def restore(cluster, id, source=None, seq=SEQ_MAX):
    cluster.crash(id)
    cluster.wipe(id)
    disk, identity = cluster.hosts[id].disk, Identity(cluster.cluster_id, id, tuple(cluster.hosts), may_vote=False)
    write = partial(write_initial_checkpoint, disk, DIRECTORY, cluster.cluster_id, source or backup(), seq)
    create_member(disk, DIRECTORY, identity, write)
    cluster.start(id)


def restored(ids="AB", source=None):
    """Return a cluster of A, B and C in which only the restored members run."""
    cluster = Cluster(down="ABC", may_vote=False)
    for id in ids:
        restore(cluster, id, source)
    return cluster


def declare_gone(cluster, gone, at):
    for id in at:
        cluster.hosts[id].settings["gone_members"] = gone
        restart(cluster, id)


# After a restore


@pytest.mark.parametrize("is_old", [True, False], ids=["old join", "new join"])
def test_an_empty_member_of_a_restored_cluster_drops_join(is_old):
    cluster = restored()
    restart(cluster, "C", join=OLD_JOIN if is_old else cluster.cluster_id)
    cluster.run(1000)
    expect(cluster, "delete the empty data directory of C and start it once without join")
    assert not any(wrong in status(cluster) for wrong in ("kvnode restore", "--gone-members", "was added"))
    restart(cluster, "C", wiped=True, join="")
    check_recovered(cluster)


def test_a_member_that_has_only_dropped_the_setting_is_told_to_delete_its_directory():
    cluster = restored()
    restart(cluster, "C", join=cluster.cluster_id)
    restart(cluster, "C", join="")
    expect(cluster, "delete the empty data directory of C and start it once without join")
    restart(cluster, "C", wiped=True)
    check_recovered(cluster)


def test_a_restored_member_drops_join():
    cluster = restored()
    restart(cluster, "B", join=cluster.cluster_id)
    cluster.start("C")
    expect(cluster, "start B once without join")
    restart(cluster, "B", join="")
    check_recovered(cluster)


def test_a_quorum_is_restored_and_the_rest_start_empty():
    cluster = restored("A")
    expect(cluster, "at least 2 must be restored, and the rest may be empty")
    restore(cluster, "B")
    cluster.start("C")
    check_recovered(cluster)


def test_all_others_are_restored_if_a_member_is_gone():
    cluster = restored("A")
    cluster.start("B")
    expect(cluster, "restore all the others and start them with --gone-members ID")
    restore(cluster, "B")
    declare_gone(cluster, "C", at="AB")
    check_recovered(cluster)


def test_too_few_members_were_restored():
    cluster = restored("A")
    cluster.start("B", "C")
    expect(cluster, "Next, stop, restore and start B, C")
    assert "check that a quorum of the members was restored" in cluster["A"].status.why_no_leader()
    restore(cluster, "B")
    check_recovered(cluster)


@pytest.mark.parametrize("has_served", [False, True])
def test_a_member_that_was_restored_from_another_state_starts_again(has_served):
    cluster = restored("ABC" if has_served else "AB")
    if has_served:
        check_recovered(cluster)
    restore(cluster, "C", seq=1)
    expect(cluster, "If the others have accepted writes, start it empty; otherwise repeat the right restore there")
    restart(cluster, "C", wiped=True) if has_served else restore(cluster, "C")
    check_recovered(cluster)


@pytest.mark.parametrize("was_restored", [False, True])
def test_a_lost_quorum_is_restored_from_the_data_directories(was_restored):
    cluster = restored("ABC") if was_restored else serving()
    check_recovered(cluster)
    cluster.crash(*"ABC")
    restore(cluster, "B") if was_restored else restart(cluster, "B", wiped=True)
    restart(cluster, "C", wiped=True, join=cluster.cluster_id)
    cluster.start("A")
    expect(cluster, LOST)
    assert "create a new cluster with `kvnode restore`" in cluster["B"].status.why_no_leader()
    cluster = restored(source=copy_of(cluster, "A"))
    cluster.start("C")
    check_recovered(cluster)


def test_an_empty_member_with_another_member_list_starts_again():
    cluster = restored()
    restart(cluster, "C", knows="ABCD")
    expect(cluster, "move the data directory there away, and start with the cluster and cluster_name of A")
    restart(cluster, "C", wiped=True, knows="ABC")
    check_recovered(cluster)


def test_a_restored_member_does_not_advise_wiping_a_quorum():
    cluster = restored("A")
    for id in "BC":
        restart(cluster, id, knows="ABCD")
    expect(cluster, "the cluster name or member list is different on B, C")
    assert "data directory" not in status(cluster)


# Joining


def test_a_wrong_join_is_corrected():
    cluster = serving()
    restart(cluster, "C", wiped=True, join=OLD_JOIN)
    expect(cluster, "set join to the cluster_id in their INFO raft, delete the empty data directory of C and restart")
    restart(cluster, "C", wiped=True, join=statuses(cluster)[0]["cluster_id"])
    check_recovered(cluster)


def test_a_node_is_added():
    cluster = serving()
    cluster.start_joiner("D")
    expect(cluster, f"add it with `kvnode member add {cluster.member('D')}`")
    cluster.ask_to_add("D")
    check_recovered(cluster)


@pytest.mark.parametrize(
    ("knows", "is_added", "advice"),
    [
        ("D", False, "add a running member to it"),
        ("X", False, "list a running member in its cluster setting"),
        ("X", True, "add it to the setting and restart D"),
    ],
)
def test_a_running_member_is_listed(knows, is_added, advice):
    cluster = serving()
    if is_added:
        cluster.ask_to_add("D")
    cluster.start_joiner("D", knows=knows)
    expect(cluster, advice)
    restart(cluster, "D", knows="".join(sorted({*knows, *"CD"})))
    cluster.ask_to_add("D")
    check_recovered(cluster)


def test_a_joining_node_refers_to_the_members_that_lack_a_quorum():
    cluster = serving()
    cluster.ask_to_add("D")
    cluster.crash("A", "C")
    cluster.start_joiner("D", knows="ABC")
    expect(cluster, "run `kvnode status` on B")
    expect(cluster, "start the missing nodes")
    expect(cluster, "It cannot reach A, C: start any nodes that are down")
    cluster.start("A", "C")
    check_recovered(cluster)


@pytest.mark.parametrize("ids", ["C", "ABC"])
def test_a_founder_drops_join(ids):
    cluster = Cluster(ids, may_vote=False, down="C")
    restart(cluster, "C", join=cluster.cluster_id)
    expect(cluster, "delete the empty data directory of C and start it once without join")
    restart(cluster, "C", wiped=True, join="")
    check_recovered(cluster, None)


# Members that are down, unreachable or foreign


def test_a_missing_founder_is_started():
    cluster = Cluster(may_vote=False, down="C")
    expect(cluster, "until it gets a reply from C: start any nodes that are down")
    cluster.start("C")
    check_recovered(cluster, None)


@pytest.mark.parametrize(
    ("links", "advice"), [("C", "or check the network and TLS"), ("A-C", "cannot reach A: check the network")]
)
def test_the_network_is_repaired(links, advice):
    cluster = serving()
    cluster.partition(links)
    expect(cluster, advice)
    cluster.heal()
    check_recovered(cluster)


def test_a_member_that_cannot_be_dialed_becomes_reachable():
    cluster = serving()
    cluster.partition("A>C B>C")
    restart(cluster, "C", wiped=True)
    expect(cluster, "cannot find it at the address listed there for C: check the network")
    cluster.heal()
    check_recovered(cluster)


def test_a_member_list_is_corrected():
    cluster = serving()
    restart(cluster, "C", wiped=True, knows="ABCD")
    expect(cluster, "the cluster name or member list is different on A, B; see the server logs")
    assert "has the members A, B, C and no cluster name" in str(cluster.hosts["C"].log_events)
    restart(cluster, "C", wiped=True, knows="ABC")
    check_recovered(cluster)


def test_a_member_is_upgraded():
    cluster = serving()
    compatibility = cluster["C"].compatibility
    handshake = compatibility.fields()
    compatibility.fields = lambda: [handshake[0] - 1, *handshake[1:]]
    cluster.lose("C")
    expect(cluster, "Upgrade C.")
    restart(cluster, "C")
    check_recovered(cluster)


def test_a_member_gets_its_own_data_directory_back():
    cluster, other = serving(), led_by("B")
    other.run_until(lambda: other["C"].compatibility.identity)
    for is_mixed in True, False:
        cluster.crash("C")
        other.crash("C")
        cluster.hosts["C"].disk, other.hosts["C"].disk = other.hosts["C"].disk, cluster.hosts["C"].disk
        cluster.start("C")
        if is_mixed:
            expect(cluster, "Check the member list and the data directories")
    check_recovered(cluster)
    assert "Incompatible" not in status(cluster)


# Changes of members


@pytest.mark.parametrize("step", [Cluster.start_joiner, Cluster.remove_member])
def test_an_absent_learner_is_started_or_removed(step):
    cluster = serving()
    cluster.ask_to_add("D")
    expect(cluster, f"start it with --join {cluster.cluster_id}, or run `kvnode member remove D`")
    step(cluster, "D")
    check_recovered(cluster)
    assert "learner" not in status(cluster)


def test_a_learner_drops_its_version_limit():
    cluster = with_learner()
    expect(cluster, "remove its cluster_version_max")
    cluster.hosts["D"].settings.clear()
    restart(cluster, "D")
    check_recovered(cluster, None)


def test_a_removed_node_is_stopped_a_third_voter_is_added_and_the_founders_get_join():
    cluster = serving()
    cluster.partition("C")
    cluster.remove_member("C")
    steps = {
        "is still running. Stop it": lambda: cluster.crash("C"),
        "Add a third with `kvnode member add`": lambda: cluster.add_member("D"),
        f'set join = "{cluster.cluster_id}" on': lambda: [restart(cluster, id, join=cluster.cluster_id) for id in "AB"],
    }
    for advice, step in steps.items():
        expect(cluster, advice)
        step()
        check_recovered(cluster)
        assert advice not in status(cluster)
    restart(cluster, "A", wiped=True)
    check_recovered(cluster)


# Writes


@pytest.mark.parametrize(("at", "request_"), [("B", "DEL large"), ("A", "CONFIG SET maxmemory 0")])
def test_keys_are_deleted_or_maxmemory_is_raised(at, request_):
    cluster = serving(maxmemory=10_000)
    cluster.client("A").ask([b"SET", b"large", bytes(20_000)])
    expect(cluster, "on the leader A: delete keys or raise the limit")
    cluster.client(at).ask(request_)
    check_recovered(cluster)


@pytest.mark.parametrize(("pause_ms", "request_"), [(600, "PING"), (60_000, "CLIENT UNPAUSE")])
def test_a_pause_ends(pause_ms, request_):
    cluster = serving()
    cluster.client("A").ask(f"CLIENT PAUSE {pause_ms}")
    expect(cluster, "wait, or send CLIENT UNPAUSE")
    cluster.client("B").ask(request_)
    check_recovered(cluster)


@pytest.mark.parametrize(
    ("fault", "advice", "step"),
    [
        (Cluster.stop_disk, "check the nodes for slow disks", Cluster.start_disk),
        (Cluster.fill_disk, "the disks of nodes B, C are full", Cluster.free_disk),
    ],
)
def test_the_disks_are_repaired(fault, advice, step):
    cluster = serving()
    fault(cluster, "B", "C")
    cluster.client("A").send("SET other 0")
    expect(cluster, advice)
    step(cluster, "B", "C")
    check_recovered(cluster)
