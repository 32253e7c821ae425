"""redis-py's Sentinel client. test_sentinel_clients.py describes the arguments and the output."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Callable
from typing import Any

import redis.asyncio
from redis import ResponseError, Sentinel
from redis_config import ERRORS, client, sentinel

IS_ASYNC = "asyncio" in sys.argv

if "defaults" in sys.argv:
    sentinel = (redis.asyncio.Sentinel if IS_ASYNC else Sentinel)(json.loads(sys.argv[1]))
    client = sentinel.master_for("mymaster")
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
        print("count", await repeat(client.incr), await repeat(replica.get), flush=True)


asyncio.run(count())
