"""Tests that garbage collection skips the data, and that a restart frees the data before it loads the next copy."""

from __future__ import annotations

import asyncio
import gc
import importlib
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import structlog.testing
import uvloop

from kvnode.access.state import Access
from kvnode.config.config import Config, Member
from kvnode.node import events as ev
from kvnode.runtime.disk.opening import open_machine
from kvnode.runtime.loop import Runtime
from kvnode.runtime.peers.dialing import Wakeup
from kvnode.runtime.tuning.garbage import collect_garbage

serve = importlib.import_module("kvnode.runtime.serve")


@pytest.fixture(autouse=True)
def _restore_the_collector() -> Iterator[None]:
    thresholds = gc.get_threshold()
    yield
    gc.unfreeze()
    gc.collect()
    gc.freeze()  # As conftest.py does.
    gc.set_threshold(*thresholds)


def test_collections_do_not_visit_data_that_has_grown() -> None:
    data: list[list[int]] = []
    for _ in range(3):
        data += [[number] for number in range(300_000)]
        collect_garbage()
        assert len(gc.get_objects()) < 10_000


def test_garbage_is_collected_rather_than_frozen() -> None:
    cycle: Any = lambda: None  # noqa: E731
    cycle.itself = cycle
    garbage = weakref.ref(cycle)
    del cycle
    collect_garbage()
    assert garbage() is None


@pytest.mark.system
def test_the_old_data_is_freed_before_a_restart_loads_the_new(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = Config("A", tmp_path, (Member("A", "127.0.0.1", 1, "127.0.0.1", 2),))
    markers: list[weakref.ref[Any]] = []
    alive_at_opening: list[bool] = []

    async def run() -> None:
        loop, logger = asyncio.get_running_loop(), structlog.testing.CapturingLogger()
        runtime = Runtime(config, Access(), loop, logger)

        async def open_and_restart(*arguments: Any) -> Any:
            alive_at_opening.extend(marker() is not None for marker in markers)
            node: Any
            node, log = await open_machine(*arguments)
            # A compiled KeySpace does not support weak references, so watch an object that only it refers to.
            node.applier.keyspace.on_script_flush = lambda: None
            markers.append(weakref.ref(node.applier.keyspace.on_script_flush))
            gc.freeze()
            if len(markers) < 3:
                runtime.hub.post(ev.CHECKPOINT_RECEIVED, 0)
            else:
                loop.call_later(0.1, runtime.drain)
            return node, log

        monkeypatch.setattr(serve, "open_machine", open_and_restart)
        await asyncio.wait_for(serve._run_incarnations(config, runtime, Wakeup(), logger), 30)
        await runtime.close()

    uvloop.run(run())
    assert alive_at_opening == [False] * 3
