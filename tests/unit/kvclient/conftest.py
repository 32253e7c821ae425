"""Fixtures that run a test against both clients."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest
import uvloop

from kvclient import AsyncKVClient, KVClient, Timeouts

SHORT = Timeouts(node_s=0.3, call_s=5.0, connect_s=0.3)


def run_sync(addresses: list[str], *calls: Callable[[Any], Any], timeouts: Timeouts = SHORT) -> list[Any]:
    with KVClient(addresses, timeouts=timeouts) as client:
        return [call(client) for call in calls]


def run_async(
    run: Callable[[Any], Any], addresses: list[str], *calls: Callable[[Any], Any], timeouts: Timeouts = SHORT
) -> list[Any]:
    """Run the calls in an event loop, and fail if the client leaves an exception for the loop to handle."""
    faults: list[dict[str, Any]] = []

    async def all_calls() -> list[Any]:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: faults.append(context))
        results = []
        async with AsyncKVClient(addresses, timeouts=timeouts) as client:
            for call in calls:
                result = call(client)
                results.append(await result if isinstance(result, Awaitable) else result)
        gc.collect()
        return results

    results: list[Any] = run(all_calls())
    assert faults == []
    return results


@pytest.fixture(
    params=[run_sync, partial(run_async, asyncio.run), partial(run_async, uvloop.run)],
    ids=["sync", "asyncio", "uvloop"],
)
def run(request: pytest.FixtureRequest) -> Callable[..., list[Any]]:
    """A function that makes calls on a client in order and returns their results."""
    chosen: Callable[..., list[Any]] = request.param
    return chosen
