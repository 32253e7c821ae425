"""The requests of BullMQ's producer and worker with default options. The scripts come from the installed library."""

from __future__ import annotations

from functools import cache
from itertools import count

import msgpack

from kvnode.store.script_sources import sha_of
from tests.costs.counting import request
from tests.support.cluster.harness import ROOT
from tests.support.small_cluster import Client

SCRIPTS = ROOT / "tests/programs/node_modules/bullmq/dist/esm/scripts"
PREFIX = "bull:jobs:"
NOW_MS = 1_800_000_000_000
BACKLOG = 10
"""The jobs that wait, so that a worker which finishes a job always gets the next one."""
WORKER_KEYS = "wait active prioritized events stalled limiter delayed paused meta pc"
LOCK = {"token": "a6be1b98-fa0f-4a7f-85d0-c071bb81868b:1", "name": None, "limiter": None, "lockDuration": 30_000}

_added, _finished = count(1), count(1)


def start(client: Client) -> None:
    """Load the scripts, add the backlog and take its first job."""
    for script in ("addStandardJob-9", "moveToActive-11", "moveToFinished-14"):
        client.ask([b"SCRIPT", b"LOAD", _source(script)])
    for _ in range(BACKLOG):
        client.ask(_add())
    client.ask(_evalsha("moveToActive-11", f"{WORKER_KEYS} marker", PREFIX, NOW_MS, msgpack.packb(LOCK)))


def jobs(_first: int, commands: int) -> bytes:
    """Encode two requests per job. One adds a job, and the other finishes the active job and takes the next."""
    return b"".join([request(*make()) for make in (_add, _finish) for _ in range(commands)])


def check(client: Client) -> None:
    """The scripts report most failures as numbers, so look at the result."""
    assert client.wait_for(f"ZCARD {PREFIX}completed") == next(_finished) - 1, "BullMQ's requests have changed"


def _add() -> list[bytes]:
    number = next(_added)
    job = msgpack.packb([PREFIX, "", "double", float(NOW_MS + number), *[None] * 6])
    keys = "wait paused meta id completed delayed active events marker"
    return _evalsha("addStandardJob-9", keys, job, f'{{"number":{number}}}', msgpack.packb({"attempts": 0}))


def _finish() -> list[bytes]:
    number = next(_finished)
    keys = f"{WORKER_KEYS} completed {number} metrics:completed marker"
    options = LOCK | {"keepJobs": {"count": -1}, "attempts": 0, "maxMetricsSize": ""}
    packed = msgpack.packb(options | dict.fromkeys(("fpof", "cpof", "idof", "rdof"), False))
    result = "returnvalue", 2 * number, "completed"
    return _evalsha("moveToFinished-14", keys, number, NOW_MS + number, *result, 1, PREFIX, packed, "")


def _evalsha(script: str, keys: str, *values: bytes | str | int) -> list[bytes]:
    names = [PREFIX + key for key in keys.split()]
    arguments = ["EVALSHA", sha_of(_source(script)), len(names), *names, *values]
    return [each if isinstance(each, bytes) else str(each).encode() for each in arguments]


@cache
def _source(script: str) -> bytes:
    """Each script is a template literal in a JavaScript module."""
    return (SCRIPTS / f"{script}.js").read_bytes().split(b"`")[1]
