"""streaQ, which keeps its Lua code in a library of functions: https://streaq.readthedocs.io"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

from anyio.from_thread import start_blocking_portal
from job_driver import NODES, ROLE, produce, report
from streaq import Worker

worker = Worker("redis://{}:{}".format(*NODES[0]))


@worker.task(ttl=timedelta(hours=1))
async def double(number: int) -> int:
    report(f"ran {number}")
    return 2 * number


async def send(number: int) -> None:
    """Some jobs are delayed and some depend on another one, because streaQ has separate functions for those."""
    task = double.enqueue(number)
    if number % 10 == 1:
        task.start(delay=1)
    elif number % 10 == 2:
        task.start(after=tasks[number - 1].id)
    tasks[number] = await task


async def check_result(number: int) -> None:
    if (await tasks[number].result(30)).result == 2 * number:
        report(f"result {number}")


if ROLE == "work":
    worker.run_sync()
else:
    tasks = {}
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(worker):
        numbers = produce(lambda number: portal.call(send, number))
        with ThreadPoolExecutor(25) as pool:  # The library takes 0.1 s for each result, with Redis too.
            list(pool.map(lambda number: portal.call(check_result, number), numbers))
