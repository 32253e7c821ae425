"""Recognizes the queues that kvclient/job_libraries.py describes, with any prefix, and joins the keys of each.

    Celery        a list of JSON messages with a `delivery_tag`, and one more for each priority
    RQ, Sidekiq   a list that is in the library's set of queues
    BullMQ        two lists and a sorted set, beside the queue's hash of metadata
    huey          a list, or a sorted set if it has priorities

Each consumer group of a stream is a queue too. Any other queue is one list or sorted set, with the library OTHER.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from kvclient.job_libraries import BULLMQ, CELERY, HUEY, LIBRARIES, RQ, count_celery_queues, registrar_of
from kvnode.access.patterns import PatternSet
from kvnode.node.queues.queues import set_has
from kvnode.store.commands.streams.reads import UndeliveredEntry
from kvnode.store.database import Database
from kvnode.store.execution.blocking import AnyElement, Wait
from kvnode.store.sequence import ListValue
from kvnode.store.types.lists import LIST
from kvnode.store.types.sorted_sets import SORTED_SET
from kvnode.store.types.stream_value import END, Stream

OTHER: Final = "other"
STREAM: Final = "stream"

QUEUE_CLASSES: Final = frozenset((*LIST.classes, *SORTED_SET.classes, Stream))
KEY_BYTES_MAX: Final = 1024
"""A longer key is not examined."""
GROUPS_MAX: Final = 1000
"""Limit on the groups of one stream."""
BULLMQ_WAITING: Final = tuple(map(BULLMQ.part, BULLMQ.queues))
BULLMQ_MARKER: Final = BULLMQ.part("marker")
BULLMQ_META: Final = BULLMQ.part("meta")
HUEY_QUEUE: Final = HUEY.part("queue")
HUEY_WAKE: Final = HUEY.part("wake")
RQ_QUEUE: Final = RQ.prefix + RQ.part("queue")
RQ_INTERMEDIATE: Final = RQ.part("intermediate")
CELERY_SEPARATOR: Final = CELERY.part("priority")
CELERY_MESSAGE_BYTES_MIN: Final = 200
CELERY_PROPERTIES_BYTES: Final = 2048
"""A message's properties are within this many bytes of its end."""

_REGISTRARS: Final = [library for library in LIBRARIES if library.registers]
_TELLING_NAME: Final = re.compile(
    b"|".join(re.escape(each.part(role)) for each in (*_REGISTRARS, BULLMQ, HUEY) for role in each.queues)
)
_CELERY_PRIORITY: Final = re.compile(rb"(.+?)((?:[^\w}]|_){1,4})[1-9]", re.DOTALL)
"""A closing brace belongs to the queue's hash tag."""
_CELERY_ROUTING_KEY: Final = re.compile(rb'"routing_key": ?"([^"]+)"')
_CELERY_HAS_PRIORITY: Final = re.compile(rb'"priority": ?[1-9]')
_CELERY_REPLIES: Final = re.compile(rb"\.pidbox|celeryev\.|[0-9a-f]{8}-[0-9a-f]{4}-3[0-9a-f-]{21}")
"""Finds the lists that carry replies, events or the results of the RPC backend, and therefore no jobs."""


@dataclass(frozen=True, order=True, slots=True)
class Queue:
    """A queue, whose `name` is its key or the common start of its keys. `separator` precedes Celery's priorities.

    An empty queue may not show its library, so it equals the same queue with any library."""

    database: int
    library: str = field(compare=False)
    name: bytes
    group: bytes = b""
    separator: bytes = field(default=b"", compare=False)

    @property
    def keys(self) -> list[bytes]:
        """The keys that can hold waiting jobs, with the main one first."""
        if self.library == BULLMQ.name:
            return [self.name + suffix for suffix in BULLMQ_WAITING]
        if self.library == CELERY.name:
            start = self.name + (self.separator or CELERY_SEPARATOR)
            return [self.name, *(b"%b%d" % (start, priority) for priority in range(1, 10))]
        return [self.name]


def candidates(
    keys: list[bytes], values: list[Any], lengths_min: Mapping[type, int], declared: PatternSet | None
) -> list[tuple[bytes, Any]]:
    """Return the keys that may be queues, with their values. This runs for millions of keys."""
    return [
        (key, value)
        for key, value in zip(keys, values, strict=True)
        if type(value) in QUEUE_CLASSES
        and len(key) <= KEY_BYTES_MAX
        and (
            type(value) is Stream
            or value.count >= lengths_min[type(value)]
            or value.size >= CELERY_MESSAGE_BYTES_MIN * value.count
            or _TELLING_NAME.search(key)
            or (declared is not None and declared.matches(key))
        )
    ]


def queues_in(number: int, db: Database | None, key: bytes, value: Any) -> list[Queue]:
    """Return the stream groups or the library's queue whose jobs a key holds."""
    if isinstance(value, Stream):
        groups = value.groups.page_between(b"", END, GROUPS_MAX)[::2] if value.groups.count else []
        return [Queue(number, STREAM, key, group) for group in groups]
    if isinstance(value, ListValue) and value.count:
        properties = value.item(0)[-CELERY_PROPERTIES_BYTES:]
        if b'"delivery_tag":' in properties:
            return [] if _CELERY_REPLIES.search(key) else [_celery_queue(number, key, properties)]
    if key.endswith(BULLMQ_WAITING) and db is not None:
        name = key.rpartition(b":")[0]
        if db.get(name + BULLMQ_META) is not None:
            return [Queue(number, BULLMQ.name, name)]
    return [Queue(number, library, key)] if (library := _library_of(db, key)) else []


def may_be_other_queue(key: bytes) -> bool:
    """Celery's replies are no jobs, and RQ's intermediate list has those that a worker has taken."""
    return not key.endswith(RQ_INTERMEDIATE) and not _CELERY_REPLIES.search(key)


def queues_popped(number: int, db: Database | None, key: bytes) -> list[Queue]:
    """Return the queue whose worker pops a list or sorted set, which may not exist."""
    if key.endswith(BULLMQ_MARKER):
        return [Queue(number, BULLMQ.name, key.removesuffix(BULLMQ_MARKER))]
    if HUEY_WAKE in key:
        return [Queue(number, HUEY.name, key.replace(HUEY_WAKE, HUEY_QUEUE, 1))]
    if not may_be_other_queue(key):
        return []
    if key[:-1].endswith(CELERY_SEPARATOR):
        return [Queue(number, CELERY.name, key[:-1].removesuffix(CELERY_SEPARATOR))]
    value = None if db is None else db.get(key)
    return [] if isinstance(value, Stream) else queues_in(number, db, key, value) or [Queue(number, OTHER, key)]


def queues_awaited(number: int, db: Database | None, wait: Wait) -> Iterator[Queue]:
    """Yield the queues from which a blocking command fetches. They may be empty, and so have no key."""
    keys = [demand.key for demand in wait.demands]
    if any(len(key) > KEY_BYTES_MAX for key in keys):
        return
    if count := count_celery_queues(wait.attempt[0], keys):
        yield from (Queue(number, CELERY.name, key) for key in keys[:count] if not _CELERY_REPLIES.search(key))
        return
    for demand in wait.demands:
        if isinstance(demand, UndeliveredEntry):
            yield Queue(number, STREAM, demand.key, demand.queue[1])
        elif isinstance(demand, AnyElement):
            yield from queues_popped(number, db, demand.key)


def _celery_queue(number: int, key: bytes, properties: bytes) -> Queue:
    """The separator is configurable, so only the message tells `mail:3`, a priority of `mail`, from `shard:3`."""
    if key[:-1].endswith(CELERY_SEPARATOR):
        return Queue(number, CELERY.name, key[:-1].removesuffix(CELERY_SEPARATOR), separator=CELERY_SEPARATOR)
    parts, routing_key = _CELERY_PRIORITY.fullmatch(key), _CELERY_ROUTING_KEY.search(properties)
    if parts and _CELERY_HAS_PRIORITY.search(properties) and not (routing_key and key.endswith(routing_key[1])):
        # The name itself may end with punctuation. It is usually the routing key too.
        route = routing_key[1] if routing_key else b""
        end = next((at for at in range(parts.end(1), len(key) - 1) if key.endswith(route, 0, at)), parts.end(1))
        return Queue(number, CELERY.name, key[:end], separator=key[end:-1])
    return Queue(number, CELERY.name, key)


def _library_of(db: Database | None, key: bytes) -> str:
    """Return the library whose queue has only this key, or ""."""
    if HUEY_QUEUE in key:
        return HUEY.name
    if key.startswith(RQ_QUEUE) and not key.endswith(RQ_INTERMEDIATE):
        return RQ.name
    return registrar_of(key, partial(set_has, db), _REGISTRARS, needs_workers=False)
