"""channels-redis: https://github.com/django/channels_redis

The sender and the receivers use separate layers, as separate processes would.
"""

from __future__ import annotations

import asyncio

from channels.layers import BaseChannelLayer
from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer
from driver import RESULT_S, URL, equal, main


async def exchange(sender: BaseChannelLayer, receiver: BaseChannelLayer, group: str) -> None:
    async def receive(channel: str, count: int) -> list[int]:
        return [(await receiver.receive(channel))["number"] for _ in range(count)]

    async def send(method: str, target: str, numbers: range) -> None:
        for number in numbers:
            await getattr(sender, method)(target, {"type": "test.message", "number": number})

    async with asyncio.timeout(RESULT_S):
        first, second = await receiver.new_channel(), await receiver.new_channel()
        for channel in (first, second):
            await receiver.group_add(group, channel)
        await asyncio.sleep(0.1)  # The pub/sub layer does not wait for SUBSCRIBE to be confirmed.
        *received, _ = await asyncio.gather(
            receive(first, 20), receive(second, 20), send("group_send", group, range(20))
        )
        equal(received, [list(range(20))] * 2)
        await receiver.group_discard(group, second)
        await send("group_send", group, range(20, 21))
        equal(await receive(first, 1), [20])
        await send("send", second, range(21, 30))
        equal(await receive(second, 9), list(range(21, 30)))
        await receiver.flush()
        await sender.flush()


async def sorted_sets(name: str) -> None:
    await exchange(RedisChannelLayer([URL], prefix=name), RedisChannelLayer([URL], prefix=name), name)


async def pubsub(name: str) -> None:
    await exchange(RedisPubSubChannelLayer([URL], prefix=name), RedisPubSubChannelLayer([URL], prefix=name), name)


main(sorted_sets, pubsub)
