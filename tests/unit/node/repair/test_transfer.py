"""Tests for the speed and the limits of a checkpoint transfer."""

from __future__ import annotations

from math import inf

import pytest

from kvnode.log.errors import DiskError
from kvnode.node.disk_ops import FindPart, SavePiece
from kvnode.node.peers import wire
from kvnode.node.repair import record_fetcher, transfer
from kvnode.node.repair.record_fetcher import ANSWER_MS_MAX
from kvnode.node.repair.transfer import PIECE_INTERVAL_MS, PIECES_MAX
from tests.support.node.slow_links import SlowLinks
from tests.support.small_cluster import Cluster, led_by

PIECE_BYTES = 10_000


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transfer, "FETCH_BYTES_MAX", PIECE_BYTES)


def fetching(pieces: int, **settings: int) -> Cluster:
    """Return a cluster in which C has the first piece of a checkpoint, and lacks `pieces` more."""
    cluster = led_by("A", retain_bytes=0, **settings)
    cluster.crash("C")
    value = (bytes(range(251)) * 1000)[: (pieces + 1) * PIECE_BYTES - 1000]
    for _ in range(3):
        cluster.client("A").send([b"SET", b"k", value], "BGSAVE")
        cluster.run(200)
    cluster.start("C")
    cluster.run_until(lambda: cluster["C"].repair.checkpoint_receiver.offset)
    return cluster


def finish(cluster: Cluster, round_trip_ms: float, bytes_per_ms: float = inf) -> float:
    """Return the time until C has installed the checkpoint."""
    links, began_ms = SlowLinks(cluster, round_trip_ms, bytes_per_ms), cluster.now_ms
    while cluster["C"].checkpoints.newest != cluster["B"].checkpoints.newest:
        assert cluster.now_ms < began_ms + 60_000
        links.step(round_trip_ms / 2)
    assert not [event for event in cluster.hosts["C"].log_events if event[0] == "error"]
    return cluster.now_ms - began_ms


@pytest.mark.parametrize("round_trip_ms", [2, 20])
def test_transfer_runs_at_its_rate_limit(round_trip_ms: float) -> None:
    assert 19 * PIECE_INTERVAL_MS <= finish(fetching(20), round_trip_ms) <= 20 * PIECE_INTERVAL_MS + round_trip_ms + 50


@pytest.mark.parametrize(("version", "requests"), [(3, 1), (4, PIECES_MAX)])
def test_only_peers_of_version_4_get_several_requests(version: int, requests: int) -> None:
    cluster = fetching(8, cluster_version_max=version)
    cluster.hold("C>A")
    cluster.run(200)
    assert len(cluster.messages("C>A", wire.FetchCheckpoint)) == requests
    cluster.heal()
    assert finish(cluster, 20) < 300


def test_stalled_disk_stops_the_requests() -> None:
    cluster = fetching(8)
    cluster.stop_disk("C")
    cluster.run(300)
    assert sum(isinstance(op, SavePiece) for op in cluster.hosts["C"].ops) == PIECES_MAX
    cluster.start_disk("C")
    finish(cluster, 20)


def test_disk_error_while_resuming_a_transfer_is_explained() -> None:
    cluster = fetching(8)
    cluster.run(PIECE_INTERVAL_MS)
    host = cluster.hosts["C"]
    host.disk.fail_at = {len(host.disk.calls) + n: OSError(5, "Broken") for n in range(3)}
    with pytest.raises(DiskError, match=r"Could not resume an incoming checkpoint .* Check the disk"):
        FindPart().perform(host.log)


def test_piece_may_take_longer_than_the_timeout_on_a_slow_link(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record_fetcher, "ANSWER_MS_MAX", 200)
    finish(fetching(2), 50, bytes_per_ms=PIECE_BYTES / 300)


def test_another_peer_continues_after_the_requests_in_flight_are_lost() -> None:
    cluster = fetching(8)
    cluster.hold("C>A")
    cluster.run(100)
    cluster.crash("A")
    assert finish(cluster, 20) < 200


def test_late_answers_to_dropped_requests_are_ignored() -> None:
    cluster = fetching(8)
    cluster.partition("C>B")
    cluster.hold_link(cluster.links["C", "A", wire.RECORDS])
    cluster.run(ANSWER_MS_MAX + 700)
    cluster.heal()
    finish(cluster, 20)


def test_peer_may_send_shorter_pieces_than_requested(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, read = fetching(8), transfer.ReadCheckpoint
    monkeypatch.setattr(transfer, "ReadCheckpoint", lambda *fields: read(*fields[:-1], PIECE_BYTES - 1))
    finish(cluster, 40)
