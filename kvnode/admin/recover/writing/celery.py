"""Leaves out the tasks of Celery that have finished since a flush.

A worker holds its prefetched tasks and those with a countdown in memory, with a copy in the hash `unacked`. It runs
them after a flush too, and the log shows no acknowledgement, because the copy is gone. A recovered copy would run
again after the visibility timeout. Only a stored result shows that the task is done.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator

from kvclient.job_libraries import CELERY
from kvclient.migration.pieces import HASH
from kvclient.migration.reading.server_source import for_each
from kvclient.migration.servers.server import Server
from kvnode.admin.recover.lost.loss import effects_from, elements_of
from kvnode.admin.recover.values import StoredKey

_UNACKED = CELERY.part("unacked")
_FINISHED = b'{"status": "SUCCESS"', b'{"status": "FAILURE"'
"""How the result of a finished task starts."""


def without_finished_tasks(server: Server, rows: Iterable[StoredKey]) -> Iterator[StoredKey]:
    """Yield `rows` without those tasks. Celery itself removes the members of `unacked_index` that have no task."""
    for row in rows:
        if not row.name.endswith(_UNACKED) or row.type != HASH:
            yield row
            continue
        tasks = elements_of(row.effects)
        keys = {tag: key for tag, (message, _) in tasks.items() if (key := _result_key(message))}
        # The option global_keyprefix precedes both names, but the result backend may add an underscore, or lack it.
        for prefix in {(start := row.name.removesuffix(_UNACKED)), start + b"_" * bool(start), b""}:
            names = [prefix + key for key in keys.values()]
            starts = server.each(row.db, for_each(names, b"GETRANGE", b"0", b"%d" % (len(_FINISHED[0]) - 1)))
            for tag, text in zip(keys, starts, strict=True):
                if text in _FINISHED:
                    tasks.pop(tag, None)
        if tasks:
            yield row._replace(effects=effects_from(HASH, row.name, tasks))


def _result_key(message: bytes) -> bytes:
    try:
        return CELERY.part("result") + str(json.loads(message)[0]["headers"]["id"]).encode()
    except (ValueError, LookupError, TypeError, RecursionError):
        return b""
