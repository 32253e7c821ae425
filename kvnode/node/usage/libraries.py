"""Recognizes the queues of job libraries by their keys. Each key may have a further prefix.

    Celery    NAME, and NAME + separator + priority   lists of JSON messages with a `delivery_tag`
    RQ        rq:queue:NAME                           a list whose key is in the set rq:queues
    Sidekiq   queue:NAME                              a list whose NAME is in the set queues
    BullMQ    bull:NAME:wait, :paused, :prioritized   two lists and a sorted set, beside the hash bull:NAME:meta
    huey      huey.redis.NAME                         a list, or a sorted set if it has priorities

Each consumer group of a stream is a queue too.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from kvclient.job_libraries import count_celery_queues
from kvnode.store.commands.streams.reads import UndeliveredEntry
from kvnode.store.database import Database
from kvnode.store.execution.blocking import AnyElement, Wait
from kvnode.store.sequence import ListValue
from kvnode.store.table import Map
from kvnode.store.types.lists import LIST
from kvnode.store.types.sorted_sets import SORTED_SET
from kvnode.store.types.stream_value import END, Stream

CELERY: Final = "celery"
RQ: Final = "rq"
SIDEKIQ: Final = "sidekiq"
BULLMQ: Final = "bullmq"
HUEY: Final = "huey"
STREAM: Final = "stream"

QUEUE_CLASSES: Final = frozenset((*LIST.classes, *SORTED_SET.classes, Stream))
KEY_BYTES_MAX: Final = 1024
"""A longer key is not examined."""
GROUPS_MAX: Final = 1000
"""Limit on the groups of one stream."""
BULLMQ_MARKER: Final = b":marker"
BULLMQ_WAITING: Final = (b":wait", b":paused", b":prioritized")
HUEY_PREFIX: Final = b"huey.redis."
CELERY_SEPARATOR: Final = b"\x06\x16"
CELERY_MESSAGE_BYTES_MIN: Final = 200
CELERY_PROPERTIES_BYTES: Final = 2048
"""A message's properties are within this many bytes of its end."""

_TELLING_NAME: Final = re.compile(rb"queue:|huey\.redis\.|:wait|:paused|:prioritized")
_CELERY_PRIORITY: Final = re.compile(rb"(.+?)([\W_]{1,4})[1-9]", re.DOTALL)
_CELERY_ROUTING_KEY: Final = re.compile(rb'"routing_key": ?"([^"]+)"')
_CELERY_HAS_PRIORITY: Final = re.compile(rb'"priority": ?[1-9]')
_CELERY_REPLIES: Final = re.compile(rb"\.pidbox|celeryev\.|[0-9a-f]{8}-[0-9a-f]{4}-3[0-9a-f-]{21}")
"""Finds the lists that carry replies, events or the results of the RPC backend, and therefore no jobs."""


@dataclass(frozen=True, order=True, slots=True)
class Queue:
    """A queue, whose `name` is its key or the common start of its keys. `separator` precedes Celery's priorities."""

    database: int
    library: str
    name: bytes
    group: bytes = b""
    separator: bytes = field(default=b"", compare=False)

    @property
    def keys(self) -> list[bytes]:
        """The keys that can hold waiting jobs, with the main one first."""
        if self.library == BULLMQ:
            return [self.name + suffix for suffix in BULLMQ_WAITING]
        if self.library == CELERY:
            start = self.name + (self.separator or CELERY_SEPARATOR)
            return [self.name, *(b"%b%d" % (start, priority) for priority in range(1, 10))]
        return [self.name]


def candidates(keys: list[bytes], values: list[Any]) -> list[tuple[bytes, Any]]:
    """Return the keys that are worth a call of `queues_in`, with their values. This runs for millions of keys."""
    return [
        (key, value)
        for key, value in zip(keys, values, strict=True)
        if type(value) in QUEUE_CLASSES
        and len(key) <= KEY_BYTES_MAX
        and (value.size >= CELERY_MESSAGE_BYTES_MIN * value.count or type(value) is Stream or _TELLING_NAME.search(key))
    ]


def queues_in(number: int, db: Database, key: bytes, value: Any) -> list[Queue]:
    """Return the queues whose jobs a list, sorted set or stream holds."""
    if isinstance(value, Stream):
        groups = value.groups.page_between(b"", END, GROUPS_MAX)[::2] if value.groups.count else []
        return [Queue(number, STREAM, key, group) for group in groups]
    if isinstance(value, ListValue) and value.count:
        properties = value.item(0)[-CELERY_PROPERTIES_BYTES:]
        if b'"delivery_tag":' in properties:
            return [] if _CELERY_REPLIES.search(key) else [_celery_queue(number, key, properties)]
    if key.endswith(BULLMQ_WAITING) and db.get((name := key.rpartition(b":")[0]) + b":meta") is not None:
        return [Queue(number, BULLMQ, name)]
    return [Queue(number, library, key)] if (library := _library_of(db, key)) else []


def queues_awaited(number: int, db: Database | None, wait: Wait) -> Iterator[Queue]:
    """Yield the queues from which a blocking command fetches. They may be empty, and so have no key."""
    keys = [demand.key for demand in wait.demands]
    if any(len(key) > KEY_BYTES_MAX for key in keys):
        return
    if count := count_celery_queues(wait.attempt[0], keys):
        yield from (Queue(number, CELERY, key) for key in keys[:count] if not _CELERY_REPLIES.search(key))
        return
    for demand in wait.demands:
        key = demand.key
        if isinstance(demand, UndeliveredEntry):
            yield Queue(number, STREAM, key, demand.queue[1])
        elif key.endswith(BULLMQ_MARKER):
            yield Queue(number, BULLMQ, key.removesuffix(BULLMQ_MARKER))
        elif library := _library_of(db, key):
            yield Queue(number, library, key)
        elif db is not None and isinstance(demand, AnyElement):  # Celery may have too few priorities to be recognized.
            yield from queues_in(number, db, key, db.get(key))


def _celery_queue(number: int, key: bytes, properties: bytes) -> Queue:
    """The separator is configurable, so only the message tells `mail:3`, a priority of `mail`, from `shard:3`."""
    parts, routing_key = _CELERY_PRIORITY.fullmatch(key), _CELERY_ROUTING_KEY.search(properties)
    if parts and _CELERY_HAS_PRIORITY.search(properties) and not (routing_key and key.endswith(routing_key[1])):
        return Queue(number, CELERY, parts[1], separator=parts[2])
    return Queue(number, CELERY, key)


def _library_of(db: Database | None, key: bytes) -> str:
    """Return the library whose queue has only this key, or ""."""
    if HUEY_PREFIX in key:
        return HUEY
    prefix, _, name = key.partition(b"queue:")
    if prefix == b"rq:" and not name.endswith(b":intermediate"):
        return RQ
    listed = db.get(prefix + b"queues") if name and db is not None else None
    if not isinstance(listed, Map):
        return ""
    return RQ if listed.get(key) is not None else SIDEKIQ if listed.get(name) is not None else ""
