"""The key names of job libraries, with one row for each. The node imports this module too, so it imports no other.

A name is only a hint. It may add protection, a warning or a label, but it never shows that something is safe.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import cache
from typing import Literal, NamedTuple

Kind = Literal["queues", "schedules", "jobs", "locks", "bookkeeping", "signals"]
Names = Mapping[str, bytes]
"""The names of some keys after the prefix, by their role. A star at either end stands for the part that varies."""

KEY_BYTES_MAX = 1024
"""A longer key resembles nothing."""


class Library(NamedTuple):
    name: str
    version: str
    """The version whose source the row was checked against."""
    queues: Names
    """The keys from which workers take jobs."""
    schedules: Names
    """The keys with jobs that are due later."""
    jobs: Names
    """The data, states and results of jobs."""
    locks: Names
    bookkeeping: Names
    """What a worker writes before its first pop, or to record that it holds a job."""
    signals: Names
    """The keys that tell workers when to fetch. They hold no jobs."""
    prefix: bytes = b""
    """Every key starts with this by default. An application's own prefix replaces it."""
    prefix_ends: bytes = b""
    """An application's prefix ends with one of these bytes, or with any if there are none."""
    telling: tuple[str, ...] = ()
    """The roles whose names still point to this library after `prefix` has been replaced."""
    protected: str = ""
    """The library's words in the default of `redeliver_keys`."""

    @property
    def names(self) -> Names:
        return {**self.queues, **self.schedules, **self.jobs, **self.locks, **self.bookkeeping, **self.signals}

    def part(self, role: str) -> bytes:
        """Return the fixed part of a name, without the prefix."""
        return self.names[role].strip(b"*")


CELERY = Library(
    "celery",
    "5.7.0",  # with kombu 5.7.0
    queues={"default": b"celery", "priority": b"\x06\x16*"},  # A queue has any name, and a key for each priority.
    schedules={},  # A worker holds the tasks that are due later, with a copy in `unacked`.
    jobs={"result": b"celery-task-meta-*", "group": b"celery-taskset-meta-*", "chord": b"chord-unlock-*"},
    locks={"mutex": b"unacked_mutex"},
    bookkeeping={"binding": b"_kombu.binding*", "unacked": b"unacked", "index": b"unacked_index"},
    signals={},
    # The option global_keyprefix is prepended as it is.
    protected=r"@celery *\x06\x16*",
)
RQ = Library(
    "rq",
    "3.1.0",
    queues={"queue": b"queue:*"},
    schedules={"scheduled": b"scheduled:*"},
    jobs={
        "job": b"job:*",
        "result": b"results:*",
        "queues": b"queues",  # a set with the key of each queue
        "intermediate": b"*:intermediate",
        "started": b"wip:*",
    },
    locks={"scheduler_lock": b"scheduler-lock:*", "cleaning": b"clean_*"},
    bookkeeping={"worker": b"worker:*", "workers": b"workers", "listeners": b"workers:*", "scheduler": b"scheduler:*"},
    signals={},
    prefix=b"rq:",  # RQ_KEY_PREFIX, and a colon
    prefix_ends=b":",
    telling=("intermediate", "started", "scheduler_lock"),
    protected="*rq:queue:*",
)
BULLMQ = Library(
    "bullmq",
    "6.9.0",
    queues={"wait": b"*:wait", "paused": b"*:paused", "prioritized": b"*:prioritized"},
    schedules={"delayed": b"*:delayed", "repeat": b"*:repeat"},
    # Each job is also a hash, whose key ends with its id.
    jobs={"counter": b"*:id", "meta": b"*:meta", "active": b"*:active", "events": b"*:events"},
    locks={"lock": b"*:lock", "stalled_check": b"*:stalled-check"},
    bookkeeping={},
    signals={"marker": b"*:marker", "limiter": b"*:limiter"},
    prefix=b"bull:",  # the option `prefix`, and a colon
    prefix_ends=b":",
    telling=("prioritized", "stalled_check", "marker"),
)
HUEY = Library(
    "huey",
    "3.5.5",
    queues={"queue": b"huey.redis.*"},  # a list, or a sorted set if it has priorities
    schedules={"schedule": b"huey.schedule.*"},
    # The locks are among the results. RedisExpireHuey uses the short names.
    jobs={"results": b"huey.results.*", "result": b"huey.r.*", "counters": b"huey.counters.*", "counter": b"huey.c.*"},
    locks={},
    bookkeeping={},
    signals={"notify": b"huey.notify.*"},
    # huey has no option for a prefix, but a client or a subclass may prepend one.
    protected="*huey.redis.*",
)
SIDEKIQ = Library(
    "sidekiq",
    "6.4.1",
    queues={"queue": b"queue:*"},
    schedules={"schedule": b"schedule", "retry": b"retry"},
    jobs={"queues": b"queues", "dead": b"dead"},  # `queues` is a set with the name of each queue.
    locks={},
    bookkeeping={"workers": b"processes"},
    signals={},
    prefix_ends=b":}",  # A namespace or a hash tag is prepended.
    protected="queue:* {*}queue:* {*}:queue:* {queue[:}]*",
)
LIBRARIES = (CELERY, RQ, BULLMQ, HUEY, SIDEKIQ)
"""Sidekiq is last, because its names are common words."""


def library_of(key: bytes) -> str:
    """Return the name of the library whose keys a key resembles, or "". The queues of RQ resemble Sidekiq's once they
    have another prefix."""
    if len(key) <= KEY_BYTES_MAX:
        for name, pattern in _labels():
            if pattern.search(key):
                return name
    return ""


def resembles(key: bytes, kind: Kind, *libraries: Library) -> bool:
    """Whether a key, with any prefix, looks like one of a kind. It asks all libraries unless some are given."""
    return len(key) <= KEY_BYTES_MAX and any(_kind(each.name, kind).search(key) for each in libraries or LIBRARIES)


@cache
def _labels() -> list[tuple[str, re.Pattern[bytes]]]:
    labels = []
    for library in LIBRARIES:
        names = list(library.names.values())
        if library.prefix:
            names = [library.prefix + b"*", *(library.names[role] for role in library.telling)]
        labels.append((library.name, _compile(library, names)))
    return labels


@cache
def _kind(name: str, kind: Kind) -> re.Pattern[bytes]:
    (library,) = (each for each in LIBRARIES if each.name == name)
    return _compile(library, getattr(library, kind).values())


def _compile(library: Library, names: Iterable[bytes]) -> re.Pattern[bytes]:
    start = b"(?:^|[%b])" % re.escape(library.prefix_ends) if library.prefix_ends else b""
    patterns = [
        (b"" if name.startswith(b"*") else start) + re.escape(name.strip(b"*")) + (b"" if name[-1:] == b"*" else rb"\Z")
        for name in names
    ]
    return re.compile(b"|".join(patterns) or b"(?!)")
