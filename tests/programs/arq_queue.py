"""An arq producer or worker, whose jobs are strings with a TTL. job_application.py describes arguments and output."""

from __future__ import annotations

import asyncio
from typing import Any

from arq import create_pool
from arq.connections import RedisSettings
from arq.worker import Worker
from job_driver import NODES, ROLE, produce, run

SETTINGS = RedisSettings(*NODES[0])


async def job(context: dict[str, Any], number: int) -> None:
    run(number)


asyncio.set_event_loop(loop := asyncio.new_event_loop())
if ROLE == "produce":
    pool = loop.run_until_complete(create_pool(SETTINGS))
    produce(lambda number: loop.run_until_complete(pool.enqueue_job("job", number)))
else:
    Worker([job], redis_settings=SETTINGS, poll_delay=0.05).run()
