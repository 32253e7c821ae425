"""The progress that `kvnode member add` shows, from the INFO of a leader and a learner in virtual time."""

import random

from kvnode.admin.cluster.live_cluster import LeaderState
from tests.support.cli.views import node_info, view_of
from tests.support.small_cluster import led_by


def write(cluster, count):
    for number in range(count):
        assert cluster.client("A").ask([b"SET", b"%d" % number, random.Random(number).randbytes(500_000)]) == b"OK"


def progress_of_join(cluster):
    """Let the members serve one disk read at a time, and return each distinct progress of D."""
    cluster.run_until(lambda: cluster["A"].compatibility.identity)
    assert cluster.ask_to_add("D") == b"OK"
    cluster.crash("A")  # A restarted leader has no records in memory.
    cluster.start("A")
    cluster.elect("A")
    members, seen = list(cluster.hosts.values()), {}
    for host in members:
        host.reader_is_stopped = True
    cluster.start_joiner("D")
    for _ in range(200):
        cluster.run(50)
        view = view_of(node_info(cluster, id).fields for id in "AD")
        state = LeaderState(view, view.leader)
        what, done, total = state.catch_up("D", view.leader.oldest_seq - 1)
        if done > 0:
            seen[what, done / total] = None
        if "D" in state.roster.voters:
            return list(seen)
        for host in members:
            host.read_from_disk()
    raise AssertionError(f"D was not promoted: {seen}")


def test_progress_grows_through_the_checkpoint_and_then_the_log():
    cluster = led_by("A", retain_bytes=0)
    for count in (8, 1):  # The log is kept from the older of two checkpoints.
        write(cluster, count)
        cluster.client("A").wait_for("BGSAVE")
        cluster.run(2000)
    write(cluster, 8)
    seen = progress_of_join(cluster)
    assert seen == sorted(seen)
    assert seen[-1] == ("D fetches the log", 1.0)
    for phase in ("checkpoint", "log"):
        assert any(what == f"D fetches the {phase}" and 0.1 < share < 0.9 for what, share in seen), seen
