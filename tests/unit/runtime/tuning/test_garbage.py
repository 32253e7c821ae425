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
from kvnode.runtime.tuning.garbage import VISITED_MAX, collect_garbage
from kvnode.store.database import Database
from kvnode.store.table import Table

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


def elements_to_visit() -> int:
    return len(gc.get_referents(*gc.get_objects()))


def test_the_first_containers_among_strings_do_not_expose_all_keys() -> None:
    db = Database([])
    for number in range(VISITED_MAX):
        db.put(b"%d" % number, b"value")
    collect_garbage()
    gc.freeze()
    for number in range(500):
        db.put(b"%d" % number, Table([]))
    assert elements_to_visit() < VISITED_MAX / 2


@pytest.mark.parametrize("build", [list, set, lambda names: {name: (name, 0) for name in names}])
def test_large_new_containers_are_frozen_without_a_visit(build: Any) -> None:
    gc.freeze()
    gc.set_threshold(0)
    parts = [build(range(VISITED_MAX // 100)) for _ in range(128)]
    visited: list[bool] = []
    gc.callbacks.append(lambda *_: visited.append(any(map(gc.is_tracked, parts))))
    try:
        collect_garbage()
    finally:
        gc.callbacks.pop()
    assert visited == [False, False]
    assert all(map(gc.is_tracked, parts)), "a cycle through an untracked container would outlive a restart"
    assert elements_to_visit() < VISITED_MAX / 2


@pytest.mark.parametrize("count", [0, 2 * VISITED_MAX])
def test_garbage_is_collected_rather_than_frozen(count: int) -> None:
    _data = [None] * count
    cycle: Any = lambda: None  # noqa: E731
    cycle.itself = cycle
    garbage = weakref.ref(cycle)
    del cycle
    collect_garbage()
    assert garbage() is None


def test_a_collection_freezes_no_cycle_of_its_own() -> None:
    gc.freeze()
    lists = [[set()] * 1_000 for _ in range(VISITED_MAX // 100)]
    element = weakref.ref(lists[0][0])
    collect_garbage()
    del lists
    assert element() is None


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
