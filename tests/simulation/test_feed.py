"""Tests that the feed workload reaches its checks, and that they detect bugs."""

from __future__ import annotations

from dataclasses import replace

import pytest

from kvnode.node.checkpoint_builder.changes import Preamble
from kvnode.node.feed import source
from kvnode.node.feed.blocked import BlockedReaders
from kvnode.node.feed.page import Page
from kvnode.node.feed.readers import Readers
from kvnode.node.feed.request import UNCHECKED, Cursor
from kvnode.node.feed.scope import Scope
from kvnode.node.feed.source import FeedSource
from kvnode.node.read_barriers import ReadBarrier
from kvnode.reply import CommandError
from kvnode.versions import SUPPORTED
from tests.simulation.faults import Fault
from tests.simulation.options import draw
from tests.simulation.run import Simulation
from tests.simulation.world import Violation
from tests.support.forms import size


def _run(seed: int) -> set[str]:
    """Run a seed with many pages and checkpoints and few faults. Return the names of what it has counted."""
    calm = {"members": 3, "disk_stall_chance": 0, "frames_lost_chance": 0, "clock_drift": 0, "work_ms": 0}
    fast = {"disk_ms": 1, "network_ms": 0.5, "network_jitter_ms": 1, "election_ms": 250, "heartbeat_ms": 50}
    load = {"clients": 1, "pipeline": 4, "think_ms": 80, "bank_clients": 0, "fuzzers": 0, "workers": 0, "readers": 5}
    small = {"checkpoint_min_bytes": 2000, "retain_bytes": 0, "safety_ms": 3000, "block_bytes": 300}
    drawn = draw(seed, changes=False, feed=True)
    options = replace(drawn, first_version=SUPPORTED, notifies=True, **calm | fast | load | small)
    simulation = Simulation(options, [Fault(3500, "crash", seed)])
    simulation.run()
    return set(simulation.world.counts)


def test_the_feed_workload_reaches_its_checks() -> None:
    missing = {"feed snapshots", "feed moves within a snapshot", "feed errors DIVERGED", "setting replies checked"}
    missing |= size(
        set(), {"feed errors COMPACTED", "feed changes RELOAD", "feed changes XLOAD", "notifications checked"}
    )
    for seed in range(20):
        if not (missing := missing - _run(seed)):
            break
    assert not missing


def _refuse_with(code: str):
    def bug(real, self, cursor):
        raise CommandError(f"{code} by mistake")

    return bug


def _skip_confirmation(real, self):
    for reader in self._confirming:
        reader.barrier = ReadBarrier(0)
        reader.barrier.is_confirmed = True
    real(self)


def _ignore_checksum(real, self, cursor):
    cursor.checksum = UNCHECKED
    return real(self, cursor)


def _restart_frame(real, self):
    return real(Cursor(self.seq, self.checksum, self.frame))


def _skip_frame(real, self):
    return real(Cursor(self.seq, self.checksum, self.frame + bool(self.entries)))


BUGS = {
    "no wake-up": (BlockedReaders, "concerned_by", lambda *_: [], "where the log has|is not woken"),
    "no prefix": (Scope, "has", lambda *_: True, "where the log has|snapshot differs"),
    "no count": (Page, "is_full", None, "after COUNT"),
    "repeated entries": (source, "_decode", lambda real, payload, _: real(payload, 0), "the log has|not committed"),
    "stale reads": (Readers, "_confirm", _skip_confirmation, "is stale|DIVERGED, but"),
    "unchecked cursor": (FeedSource, "_locate", _ignore_checksum, "another history"),
    "false COMPACTED": (FeedSource, "_locate", _refuse_with("COMPACTED"), "COMPACTED, but"),
    "false DIVERGED": (FeedSource, "_locate", _refuse_with("DIVERGED"), "DIVERGED, but"),
    "repeat in a snapshot": (Cursor, "encode", _restart_frame, "snapshot repeats|does not advance"),
    "gap in a snapshot": (Cursor, "encode", _skip_frame, "snapshot differs"),
    "lost setting": (Preamble, "add", lambda real, self, entry: entry[0] == "SETTING" or real(self, entry), "S27"),
}
"""Each function replaces a real one, which is its first argument."""


@pytest.mark.parametrize("what", size(["no wake-up"], list(BUGS)))
def test_the_checks_detect_a_bug(monkeypatch, what: str) -> None:
    owner, name, bug, violation = BUGS[what]
    real = getattr(owner, name)
    monkeypatch.setattr(owner, name, bug and (lambda *arguments: bug(real, *arguments)))
    with pytest.raises(Violation, match=violation):  # noqa: PT012 - any of the seeds may find it
        for seed in range(20):
            _run(seed)
