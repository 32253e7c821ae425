"""An arq producer or worker, whose jobs are strings with a TTL. job_application.py describes arguments and output."""

from __future__ import annotations

import asyncio
from typing import Any

from arq import create_pool
from arq.connections import RedisSettings
from arq.worker import Worker
from job_driver import PREFIX, ROLE, URL, connect, produce, run

SETTINGS = RedisSettings.from_dsn(URL)
QUEUE = f"{PREFIX or 'arq'}:queue"


async def job(context: dict[str, Any], number: int) -> None:
    await asyncio.to_thread(run, number)


asyncio.set_event_loop(loop := asyncio.new_event_loop())
if ROLE == "produce":
    pool = loop.run_until_complete(create_pool(SETTINGS, default_queue_name=QUEUE))
    produce(lambda number, delay_s=None: loop.run_until_complete(pool.enqueue_job("job", number, _defer_by=delay_s)))
elif ROLE == "purge":
    connect().delete(QUEUE)  # arq has no function for this.
else:
    Worker([job], redis_settings=SETTINGS, queue_name=QUEUE, max_jobs=2, poll_delay=0.05).run()
