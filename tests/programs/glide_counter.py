"""Valkey GLIDE, connected only to the first node. test_sentinel_clients.py describes the arguments and the output."""

from __future__ import annotations

import asyncio
import json
import sys

from glide import GlideClient, GlideClientConfiguration, NodeAddress


async def count() -> None:
    address = NodeAddress(*json.loads(sys.argv[1])[0])
    client = await GlideClient.create(GlideClientConfiguration([address], request_timeout=5000))
    while True:
        print("count", await client.incr("counter"), int(await client.get("counter")), flush=True)


asyncio.run(count())
