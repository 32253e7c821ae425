"""redis-py's Sentinel client. test_sentinel_clients.py describes the arguments and the output."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Callable
from typing import Any

from redis.backoff import NoBackoff
from redis.exceptions import ClusterDownError, ConnectionError, ResponseError, TimeoutError

NODES = [tuple(node) for node in json.loads(sys.argv[1])]
IS_ASYNC = "asyncio" in sys.argv

if IS_ASYNC:
    from redis.asyncio.retry import Retry
    from redis.asyncio.sentinel import Sentinel
else:
    from redis.retry import Retry
    from redis.sentinel import Sentinel

ERRORS = (ConnectionError, TimeoutError, ClusterDownError)
sentinel = Sentinel(
    NODES,
    sentinel_kwargs={"socket_timeout": 2, "retry": Retry(NoBackoff(), 0)},
    socket_timeout=5,
    retry=Retry(NoBackoff(), 0, ERRORS),
)
if "defaults" in sys.argv:
    sentinel = Sentinel(NODES)
master = sentinel.master_for("mymaster")
replica = sentinel.slave_for("mymaster")


async def repeat(command: Callable[[str], Any]) -> int:
    while True:
        try:
            return int(await command("counter") if IS_ASYNC else command("counter"))
        except ERRORS as error:
            print("failed", repr(error), flush=True)
        except ResponseError as error:
            print("error", error, flush=True)


async def count() -> None:
    while True:
        print("count", await repeat(master.incr), await repeat(replica.get), flush=True)


asyncio.run(count())
