"""Tests for connections to the peer port that never complete the handshake."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

from kvnode.access.state import Access
from kvnode.config.config import Config
from kvnode.runtime.connections import HANDSHAKE_WARNING_INTERVAL_S, Hub


class Link:
    """A fake link that also acts as its own transport."""

    def __init__(self, link_id: int) -> None:
        self.id = link_id
        self.transport = self
        self.is_aborted = False

    def abort(self) -> None:
        self.is_aborted = True


class Log:
    def __init__(self) -> None:
        self.closed_counts: list[object] = []

    def warning(self, _: str, *, closed: int, limit: str) -> None:
        assert limit == "handshakes_max=3"
        self.closed_counts.append(closed)


def test_oldest_excess_handshakes_are_closed_with_a_rate_limited_warning() -> None:
    now_s = 0.0
    log = Log()
    config = Config("A", Path("data"), (), handshakes_max=3)
    hub = Hub(config, Access(), cast(Any, SimpleNamespace(time=lambda: now_s)), log, lambda: None)
    links = [Link(number) for number in range(10)]
    for link in links[:4]:
        hub.add_pending_handshake(cast(Any, link))
    assert [link.is_aborted for link in links[:4]] == [True, False, False, False]
    del hub.pending_handshakes[1]  # This link has completed its handshake.
    for link in links[4:9]:
        hub.add_pending_handshake(cast(Any, link))
    assert [link.id for link in links if not link.is_aborted] == [1, 6, 7, 8, 9]
    assert log.closed_counts == [1]
    now_s += HANDSHAKE_WARNING_INTERVAL_S
    hub.add_pending_handshake(cast(Any, links[9]))
    assert log.closed_counts == [1, 5]
