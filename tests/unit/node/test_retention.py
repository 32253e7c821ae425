"""Retention, scrubbing of checkpoints, and checkpoints on small disks, in virtual time."""

from dataclasses import replace
from random import Random

import pytest

from kvnode.admin.history.data_dir import NoStateError, scan_directory
from kvnode.log.checkpoint import checkpoint_path, verify_checkpoint
from kvnode.log.record import BadRecord
from kvnode.log.retention import plan_retention
from kvnode.log.segment import segment_name
from kvnode.log.space import UNLIMITED
from kvnode.node import events as ev
from kvnode.node.checkpoint_builder.job import NO_SPACE, PACKAGE_REPLACED
from kvnode.node.protocol.checkpoints import FetchCheckpoint
from tests.simulation.corruption import intact_restore_points
from tests.support.forms import size
from tests.support.node.checkpoint_files import corrupt, seqs
from tests.support.small_cluster import DIRECTORY, led_by


def with_checkpoints(count, **settings):
    """Return a single node, which has no peer to repair it, with 10 kB of log before each checkpoint."""
    cluster = led_by("A", "A", **settings)
    for _ in range(count):
        cluster.client("A").ask([b"SET", b"key", bytes(10_000)])
        cluster.client("A").ask("BGSAVE")
        cluster.run(300)
    return cluster, cluster.hosts["A"]


def info(host):
    return dict(host.up.checkpoints.fields())


def events(host):
    return [text for _, text, _ in host.log_events]


def limit_disk(host, free, total=None):
    host.disk.capacity = host.disk.bytes_used + free
    host.disk.reported_size = total or host.disk.capacity
    host.disk_space_changed = True


def restart(cluster):
    cluster.crash("A")
    cluster.hosts["A"].start()


@pytest.mark.parametrize("free", [6000, 30_000])
@pytest.mark.parametrize("restarts", [False, True])
def test_corrupt_newest_checkpoint_is_rebuilt_before_history_is_deleted(free, restarts):
    cluster, host = with_checkpoints(3, retain_bytes=0)
    newest = seqs(host)[-1]
    corrupt(host, newest)
    if restarts:
        restart(cluster)
    limit_disk(host, free, total=1_000_000)
    cluster.client("A").send("SET other 1")
    cluster.run(3000)
    assert intact_restore_points(host.disk, DIRECTORY) == {newest}
    restart(cluster)
    assert cluster.local("A", "key") == bytes(10_000)


def test_nothing_is_deleted_while_the_newest_checkpoint_cannot_be_rebuilt():
    cluster, host = with_checkpoints(3, retain_bytes=0)
    older, newest = seqs(host)
    corrupt(host, newest)
    host.corrupt(older + 1)
    host.post(ev.DISK_FULL, "No space left on device")
    cluster.run(3000)
    assert (seqs(host), host.log.base.seq) == ([older, newest], older)


def test_scrub_rebuilds_an_older_checkpoint():
    cluster, host = with_checkpoints(6, retain_bytes=25_000, scrub_pause_ms=0)
    kept = seqs(host)
    corrupt(host, kept[1])
    cluster.run(11_000)
    assert intact_restore_points(host.disk, DIRECTORY) == set(kept)
    assert "a checkpoint was damaged: it is made anew" in events(host)


def test_scrub_reports_and_deletes_a_corrupt_oldest_checkpoint():
    cluster, host = with_checkpoints(6, retain_bytes=25_000, scrub_pause_ms=0)
    oldest, *others = seqs(host)
    corrupt(host, oldest)
    cluster.run(11_000)
    assert seqs(host) == others
    assert info(host)["earliest_restorable_seq"] == others[0]
    assert "an older checkpoint is damaged and cannot be rebuilt: deleting it" in events(host)


def test_verification_detects_every_flipped_byte_and_every_change_of_length():
    cluster = led_by("A", "A")
    cluster.client("A").send("SET key value", "BGSAVE")
    cluster.run(300)
    host = cluster.hosts["A"]
    path = checkpoint_path(DIRECTORY, seqs(host)[0])
    data = bytes(host.disk.file(path).data)
    verify_checkpoint(host.disk, path, lambda: None)
    for at in range(len(data)):
        for damaged in data[:at], data + bytes(at + 1), data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]:
            host.disk.put(path, damaged)
            with pytest.raises(BadRecord):
                verify_checkpoint(host.disk, path, lambda: None)


@pytest.mark.parametrize("count", [0, 1, 6])
def test_earliest_restorable_point_matches_restore_and_survives_a_restart(count):
    cluster, host = with_checkpoints(count, retain_bytes=25_000)
    cluster.client("A").ask("SET other 1")
    cluster.run(200)
    seq, time_ms = info(host)["earliest_restorable_seq"], info(host)["earliest_restorable_ms"]
    if count < 6:
        assert (seq, time_ms) == (1, host.records[0].time_ms)
    else:
        assert seq == host.log.base.seq, "all of the retained log is restorable"
        assert scan_directory(host.disk, DIRECTORY, seq).begin_ms == time_ms
        with pytest.raises(NoStateError):
            scan_directory(host.disk, DIRECTORY, seq - 1)
    restart(cluster)
    assert (info(host)["earliest_restorable_seq"], info(host)["earliest_restorable_ms"]) == (seq, time_ms)


def test_earliest_restorable_point_is_after_a_gap_in_the_history():
    cluster, host = with_checkpoints(6, retain_bytes=25_000)
    kept = seqs(host)
    cluster.crash("A")
    host.disk.remove(DIRECTORY / segment_name(kept[1] + 1))
    cluster.start("A")
    cluster.run(1000)
    assert info(host)["earliest_restorable_seq"] == kept[2]


@pytest.mark.parametrize("seed", range(30))
def test_history_is_restorable_and_bounded_however_often_checkpoints_are_made(seed):
    random = Random(seed)
    retain, data = random.choice((0, 100, 1000)), random.choice((1, 100, 3000))
    interval = random.choice((5, 100, 3000))
    checkpoints, segments, written = {}, [], 0
    for seq in range(1, 300):
        segments.append((seq, random.randint(1, interval)))
        written += segments[-1][1]
        kept, log_start = plan_retention({**checkpoints, seq: data}, segments, retain, 0)
        checkpoints = {each: data for each in kept if each}
        segments = [each for each in segments if each[0] > log_start]
        assert (kept[0], kept[-2:]) == (log_start, [seq - 1, seq])
        assert min(retain, written) <= sum(size for _, size in segments) <= retain + max(retain // 4, data) + interval
        assert len(checkpoints) <= min(7, 4 + retain // data)


@pytest.mark.parametrize("small", size(["AB"], ["AB", "A", "B"]))
def test_checkpoints_come_early_enough_on_small_disks(small):
    cluster = led_by("A")
    cluster.client("A").ask("HSET hash field value")
    cluster.crash("C")
    for id in small:
        limit_disk(cluster.hosts[id], 640_000)
    client = cluster.client("A")
    for number in range(400):
        assert client.ask([b"SET", b"%d" % (number % 60), bytes(3000)]) == b"OK"
        cluster.run(50)
    assert "no checkpoint was made" not in events(cluster.hosts[small[0]])


def test_space_for_the_first_checkpoint_is_reserved_until_every_member_has_connected():
    cluster = led_by("A", down="C")
    for id in "AB":
        limit_disk(cluster.hosts[id], 640_000)
    client = cluster.client("A")
    for number in range(250):
        reply = client.ask([b"SET", b"%d" % (number % 60), bytes(3000)])
        cluster.run(20)
    assert "node A needs 1 MiB more disk space" in reply
    assert "disk space is low, but the log cannot be compacted" in events(cluster.hosts["A"])
    cluster.start("C")
    cluster.run(12_000)
    assert client.ask("SET key value") == b"OK"


def test_adding_the_reported_space_lets_the_checkpoint_and_writes_continue():
    cluster, host = with_checkpoints(0)
    client = cluster.client("A")
    for number in range(100):
        client.ask([b"SET", b"%d" % (number % 30), bytes(3000)])
    cluster.run(300)
    limit_disk(host, 10_000)
    client.ask("SET key value")
    cluster.run(1000)
    needed = info(host)["disk_bytes_needed"]
    assert 80_000 < needed < 200_000, "it follows the size of the data, not of the log"
    assert client.ask("SET key value").startswith("-MISCONF")
    limit_disk(host, 10_000 + needed)
    cluster.run(1000)
    assert client.ask("SET key value") == b"OK"
    assert info(host)["disk_bytes_needed"] == 0


def test_verification_from_before_the_disk_filled_up_does_not_count():
    cluster, host = with_checkpoints(3, retain_bytes=0)
    cluster.client("A").send("SET other 1", "BGSAVE")
    previous = seqs(host)[-1]
    while seqs(host)[-1] == previous:
        cluster.run(1)
    newest = seqs(host)[-1]
    corrupt(host, newest)
    limit_disk(host, 30_000, total=1_000_000)
    cluster.run(3000)
    assert intact_restore_points(host.disk, DIRECTORY) == {newest}


def fetch_newest(cluster):
    """Read the start of A's newest checkpoint, as a backup or a member does, and return its seq."""
    cluster.inject("B", "A", FetchCheckpoint(1, 0, 0, 100))
    cluster.run(10)
    return cluster["A"].checkpoints.seq


def overwrite(cluster, count):
    client = cluster.client("A")
    for number in range(count):
        assert client.ask([b"SET", b"%d" % (number % 60), bytes(3000)]) == b"OK"
        cluster.run(50)


def add_checkpoints(cluster, count):
    for _ in range(count):
        cluster.client("A").send("INCR counter", "BGSAVE")
        cluster.run(300)


def test_fetched_checkpoint_does_not_fill_a_small_disk():
    cluster = led_by("A", "AB", retain_bytes=0)
    host = cluster.hosts["A"]
    limit_disk(host, 640_000)
    overwrite(cluster, 100)
    fetch_newest(cluster)
    overwrite(cluster, 150)
    assert "no checkpoint was made" not in events(host)

    limit_disk(host, 10_000_000)
    fetched = fetch_newest(cluster)
    add_checkpoints(cluster, 3)
    assert host.log.base.seq == seqs(host)[0] == fetched, "the deleted checkpoint is no longer the pinned one"


def test_checkpoint_that_did_not_fit_is_retried_as_soon_as_history_is_deleted():
    cluster, host = with_checkpoints(3)
    kept = seqs(host)
    # This shortage is over before anything is deleted, which postpones the next attempt to free space.
    host.post(ev.SPACE_MEASURED, replace(UNLIMITED, free=0, margin=1, history=1))
    cluster.run(300)
    assert seqs(host) == kept
    host.post(ev.CHECKPOINT_FAILED, kept[-1] + 1, "a quota is exceeded", NO_SPACE, 0, None)
    add_checkpoints(cluster, 2)
    assert seqs(host)[0] >= kept[-1]
    assert seqs(host)[-1] > kept[-1]


def test_warning_omits_an_unknown_amount_of_space():
    cluster, host = with_checkpoints(1)
    host.post(ev.CHECKPOINT_FAILED, 99, "a quota is exceeded", NO_SPACE, 10_000, None)
    cluster.run(10)
    (fields,) = [fields for _, text, fields in host.log_events if text == "no checkpoint was made"]
    assert "disk_bytes_needed" not in fields


def test_replaced_package_is_logged_once_and_shown_until_a_job_succeeds():
    cluster, host = with_checkpoints(1)
    for _ in range(2):
        host.post(ev.CHECKPOINT_FAILED, seqs(host)[-1], "restart the node", PACKAGE_REPLACED, 0, None)
    cluster.run(10)
    assert (host.up.status.state(), events(host).count("no checkpoint was made")) == ("no checkpoints", 1)
    add_checkpoints(cluster, 1)
    assert host.up.status.state() == ""


@pytest.mark.parametrize("cause", [{"down": "C"}, {"cluster_version_max": 0}])
def test_overdue_checkpoint_at_version_0_is_shown_and_logged_once(cause):
    cluster = led_by("A", checkpoint_min_bytes=20_000, **cause)
    cluster.run(6000)
    assert cluster["A"].status.state() == ""
    overwrite(cluster, 10)
    cluster.run(12_000)
    for id in "AB":
        assert cluster[id].status.state() == "no checkpoints"
        assert events(cluster.hosts[id]).count("checkpoint overdue") == 1
    if "down" in cause:
        cluster.start("C")
        cluster.run(6000)
        assert [cluster[id].status.state() for id in "ABC"] == ["", "", ""]
        assert "checkpoint overdue" not in events(cluster.hosts["C"])
