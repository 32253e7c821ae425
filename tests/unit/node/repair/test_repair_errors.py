"""Tests that recoverable errors do not stop a node, and that fatal errors are not mistaken for a clean shutdown."""

from __future__ import annotations

import asyncio
import importlib
from pathlib import Path
from random import Random
from typing import Any, cast

import pytest

from kvnode.access.state import Access
from kvnode.config.config import Config, Member
from kvnode.log.damage import Gap
from kvnode.log.errors import DiskError
from kvnode.log.identity import Identity
from kvnode.log.mark import RecordEnd
from kvnode.node import events as ev
from kvnode.node.repair.repair_mode import RepairMode
from kvnode.node.sessions.clients import CLIENT_CONNECTED
from kvnode.node.stats.incidents import Incidents
from kvnode.runtime.connections import ClientConnection
from kvnode.runtime.loop import Runtime
from kvnode.runtime.peers.dialing import Wakeup
from tests.support.node.forged_records import forged
from tests.support.node.scrubbing import (
    PAUSE_MS,
    VALUE,
    corrupt,
    disable_scrub,
    events,
    evict_tail,
    fill,
    scrubbing_cluster,
)


def test_transient_open_failure_during_a_scrub_is_not_fatal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Running out of file descriptors does not indicate corruption, so the scrub is retried later."""
    cluster = scrubbing_cluster()
    fill(cluster)
    log = cluster.hosts["B"].log
    works = log.scrub

    def fails(*_: object) -> Any:
        raise DiskError("Cannot read 00000000000000000001.log: Too many open files.")

    monkeypatch.setattr(log, "scrub", fails)
    cluster.run(5 * PAUSE_MS)
    assert cluster["B"].repair.scrubber.passes == 0
    assert events(cluster, "B").count("the log can not be read again now") == 1
    corrupt(cluster, "B", 7)
    monkeypatch.setattr(log, "scrub", works)
    cluster.run(3 * PAUSE_MS)
    assert cluster["B"].repair.scrubber.healed == 1
    assert cluster["B"].repair.scrubber.passes >= 1


serve = importlib.import_module("kvnode.runtime.serve")


class HangingOpen:
    """Replaces `open_machine` with a call that never returns."""

    def __init__(self) -> None:
        self.has_begun = asyncio.Event()

    async def __call__(self, *_: object) -> Any:
        self.has_begun.set()
        await asyncio.Event().wait()


@pytest.mark.system
@pytest.mark.parametrize("error", [DiskError("fsync failed"), RuntimeError("a defect")])
def test_fatal_error_while_reopening_the_log_is_not_a_clean_shutdown(
    error: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run_node() -> None:
        opening = HangingOpen()
        monkeypatch.setattr(serve, "open_machine", opening)
        runtime = Runtime(Config("A", Path("data"), ()), Access(), asyncio.get_running_loop(), None)
        running = asyncio.ensure_future(serve._run_incarnations(cast(Any, None), runtime, Wakeup(), None))
        await opening.has_begun.wait()
        runtime.fail(error)
        await asyncio.wait_for(running, 5)

    with pytest.raises(type(error), match=str(error)):
        asyncio.run(run_node())


class FakeRuntime:
    """A fake runtime that records the events that a connection posts."""

    def __init__(self, node: object) -> None:
        self.node = node
        self.clients: dict[int, ClientConnection] = {}
        self.loading: dict[int, object] = {}
        self.output = self.tls_guard = self.config = self
        self.input_bytes = self.tcp_keepalive = self.is_protected_mode = 0
        self.tls = None
        self.posted: list[ev.Kind] = []

    def why_plain_is_refused(self, kind: int) -> str:
        return ""

    def next_id(self) -> int:
        return 1

    def discard(self, client_id: int) -> None:
        pass

    def post(self, kind: ev.Kind, *_: object) -> None:
        self.posted.append(kind)


class Transport:
    def get_extra_info(self, _: str) -> None:
        return None

    def write(self, data: bytes) -> None:
        pass

    def set_write_buffer_limits(self, high: int, low: int) -> None:
        pass

    def resume_reading(self) -> None:
        pass

    def pause_reading(self) -> None:
        pass


def test_connection_from_before_an_internal_restart_posts_no_events() -> None:
    """A connection with unread replies can outlive its node. Repair mode has no handlers for its events."""
    runtime = FakeRuntime("a node")
    connection = ClientConnection(cast(Any, runtime))
    connection.connection_made(cast(Any, Transport()))
    connection.set_backed_up(True)
    assert runtime.posted == [CLIENT_CONNECTED, ev.CLIENT_BACKED_UP]
    connection.is_known = False  # The runtime does this to every connection at an internal restart.
    connection.set_backed_up(False)
    connection.data_received(b"PING\r\n")
    assert connection.eof_received()
    connection.connection_lost(None)
    assert runtime.posted == [CLIENT_CONNECTED, ev.CLIENT_BACKED_UP]
    assert not runtime.clients


GAP = Gap(
    "records",
    "FAILURE",
    Path("00000000000000000001.log"),
    100,
    1,
    39,
    "checksum mismatch",
    RecordEnd(),
    4711,
    1,
)


def repair_mode() -> RepairMode:
    config = Config("A", Path("data"), tuple(Member(id, "host", 3000, "host", 13000) for id in "ABC"))
    return RepairMode(
        config, Identity("cluster", "A", config.member_ids, True), (GAP,), Incidents(), random=Random(1), now_ms=0.0
    )


def test_repair_mode_handles_link_and_disk_space_events() -> None:
    """The runtime posts these events to whichever state machine is running."""
    machine = repair_mode()
    for kind in (ev.LINK_DIALED, ev.LINK_ACCEPTED, ev.LINK_BYTES, ev.LINK_CLOSED, ev.DISK_FULL, ev.DISK_HAS_SPACE):
        assert kind in machine._handlers


def test_unrepairable_corruption_does_not_block_other_repairs() -> None:
    cluster = scrubbing_cluster()
    fill(cluster)
    cluster.run(100)
    cluster.crash("C")
    corrupt(cluster, "A", 5)
    corrupt(cluster, "B", 5)
    corrupt(cluster, "B", 9)
    evict_tail(cluster, "A")
    evict_tail(cluster, "B")
    cluster.run(6 * PAUSE_MS)
    assert cluster.hosts["B"].corrupt_seqs == {5}
    later = corrupt(cluster, "B", 20)
    cluster.run(6 * PAUSE_MS)
    assert later.last_seq not in cluster.hosts["B"].corrupt_seqs
    cluster.start("C")
    cluster.run(6 * PAUSE_MS)
    assert not cluster.hosts["B"].corrupt_seqs
    assert not cluster.hosts["A"].corrupt_seqs


def test_full_disk_is_logged_once_while_repair_retries() -> None:
    """A full disk discards the partial repair. The next chunk is then rejected, which looks as if space were free."""
    machine = repair_mode()
    logged: list[str] = []
    begun = 0
    ask = machine._fetcher.ask

    def count(*arguments: Any, **more: Any) -> None:
        nonlocal begun
        begun += 1
        ask(*arguments, **more)

    machine._fetcher.ask = count  # type: ignore[method-assign]
    now_ms = 0.0
    for _ in range(100):
        now_ms += 100
        full = ev.DISK_FULL("There is no room.")
        events: list[Any] = [full, ev.GAP_WRITE_REJECTED("seq 20 should follow", (GAP,)), ev.DISK_HAS_SPACE()]
        logged += [
            event for _, event, _ in machine.turn(now_ms, 0.0, events if now_ms % 2500 == 100 else []).log_events
        ]
    assert [event for event in logged if "disk" in event] == ["the disk is full: healing goes on when there is room"]
    assert 1 < begun <= 6
    logged += [event for _, event, _ in machine.turn(now_ms, 0.0, [ev.GAP_WRITTEN(True, ())]).log_events]
    assert logged[-2:] == ["the disk has room again", "healed: the log is whole again"]


def test_a_gap_that_is_gone_without_a_write_is_not_reported_as_repaired() -> None:
    events = [ev.DISK_FULL("There is no room."), ev.GAP_WRITE_REJECTED("the gap has changed", ())]
    outputs = repair_mode().turn(0.0, 0.0, events)
    assert outputs.restart
    assert [event for _, event, _ in outputs.log_events] == ["the disk is full: healing goes on when there is room"]


def test_corruption_in_truncated_records_is_not_repaired() -> None:
    """Safety: Another record now has that seq, so the old one must be neither restored nor fetched."""
    cluster = scrubbing_cluster()
    fill(cluster)
    cluster.run(100)
    cluster.partition("A")
    client = cluster.client("A")
    for number in range(3):
        client.send(f"SET lost{number} {number}")
        cluster.run(5)
    host = cluster.hosts["A"]
    lost = host.records[-1]
    before = lost.first_seq - 1
    host.corrupt(lost.last_seq)
    evict_tail(cluster, "A")
    cluster.run(4 * PAUSE_MS)
    scrubbing = cluster["A"].repair.scrubber
    assert [(bad.after_seq, bad.last_seq) for bad in scrubbing._bad] == [(before, lost.last_seq)]
    cluster.heal()
    cluster.run(4 * PAUSE_MS)
    assert lost.checksum not in {record.checksum for record in host.records}, "the record was truncated"
    assert scrubbing.damaged_entries == 0
    assert scrubbing.healed == 0
    assert "damage in the log that can not be healed now" not in events(cluster, "A")


def test_valid_records_from_a_diverged_peer_are_not_used_for_repair() -> None:
    """Safety: The peer's checksum chain is valid, so only this node's log index reveals the difference."""
    cluster = scrubbing_cluster()
    fill(cluster)
    cluster.run(100)
    damaged = corrupt(cluster, "B", 9)
    evict_tail(cluster, "B")
    cluster.partition("B-C")
    host = cluster.hosts["A"]
    host.records = forged(host.records, damaged.last_seq, VALUE)
    disable_scrub(cluster, "A")
    cluster.run(3 * PAUSE_MS)
    assert cluster.hosts["B"].corrupt_seqs == {damaged.last_seq}
    assert cluster["B"].repair.scrubber.found == 1
    assert cluster["B"].repair.scrubber.healed == 0


def test_scrub_result_for_a_replaced_record_is_ignored() -> None:
    cluster = scrubbing_cluster()
    fill(cluster)
    cluster.run(100)
    scrubbing = cluster["B"].repair.scrubber
    bad = [(8, 9, "another record is in its place")]
    scrubbing.on_scrubbed(8, [(9, cluster["B"].raft.index.checksum_at(9) ^ 1)], bad, 0)
    assert scrubbing.found == 0
    scrubbing.on_scrubbed(8, [(9, cluster["B"].raft.index.checksum_at(9))], bad, 0)
    assert scrubbing.found == 1


def test_fetch_reply_claims_leadership_only_after_a_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Until it commits in its term, a leader is not known to have every committed entry."""
    cluster = scrubbing_cluster()
    fill(cluster, 3)
    node = cluster["A"]
    claims: list[bool] = []
    monkeypatch.setattr(node.peers.links, "answer", lambda _, message: claims.append(message.leads))
    node.repair.record_server._give(0, 1, b"", "ends")
    monkeypatch.setattr(type(node.raft.leading), "has_committed", False)
    node.repair.record_server._give(0, 1, b"", "ends")
    assert claims == [True, False]
