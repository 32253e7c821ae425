"""The key names of job libraries, with one row for each, and the rules that recognize their keys and pops.

The node imports this module too, so it imports no other part of kvclient.

A name is only a hint. It may add protection, a warning or a label, but it never shows that something is safe.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Iterable, Mapping
from functools import cache
from typing import Literal, NamedTuple

Kind = Literal["queues", "schedules", "jobs", "locks", "bookkeeping", "signals"]
Names = Mapping[str, bytes]
"""The names of some keys after the prefix, by their role. A star at either end stands for the part that varies."""

KEY_BYTES_MAX = 1024
"""A longer key resembles nothing."""
PREFIXES_MAX = 4
POPPED_KEYS_MAX = 64
"""Limits on the prefixes of a key, and the keys of a pop, whose registration is looked up."""
CELERY_PRIORITIES_MIN = 4
"""Celery's default. Fewer numbered keys could well be something else."""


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
    """The library's words in the default of `redeliver_keys`. `@NAME` stands for the rule in `is_library_pop`."""
    harmless: str = ""
    """Patterns for the keys that the library pops, but which hold no jobs."""
    registers: Literal["", "key", "name"] = ""
    """What the set `queues` has of each queue. Such a library also lists its running workers in the set `workers`."""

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
        "queues": b"queues",
        "intermediate": b"*:intermediate",
        "started": b"wip:*",
    },
    locks={"scheduler_lock": b"scheduler-lock:*", "cleaning": b"clean_*"},
    bookkeeping={"worker": b"worker:*", "workers": b"workers", "listeners": b"workers:*", "scheduler": b"scheduler:*"},
    signals={},
    prefix=b"rq:",  # RQ_KEY_PREFIX, and a colon
    prefix_ends=b":",
    telling=("intermediate", "started", "scheduler_lock"),
    protected="@rq *rq:queue:*",
    registers="key",
)
BULLMQ = Library(
    "bullmq",
    "6.9.0",
    queues={"wait": b"*:wait", "paused": b"*:paused", "prioritized": b"*:prioritized"},
    schedules={"delayed": b"*:delayed", "repeat": b"*:repeat"},
    # Each job is also a hash, whose key ends with its id.
    jobs={
        "counter": b"*:id",
        "meta": b"*:meta",
        "pause_flag": b"*:meta-paused",  # Its predecessor Bull has this key in place of a field of `meta`.
        "active": b"*:active",
        "events": b"*:events",
    },
    locks={"lock": b"*:lock", "stalled": b"*:stalled", "stalled_check": b"*:stalled-check"},
    bookkeeping={},
    signals={"marker": b"*:marker", "limiter": b"*:limiter"},
    prefix=b"bull:",  # the option `prefix`, and a colon
    prefix_ends=b":",
    telling=("prioritized", "stalled_check", "marker"),
    harmless="*:marker",
)
HUEY = Library(
    "huey",
    "3.6.1",
    queues={"queue": b"huey.redis.*"},  # a list, or a sorted set if it has priorities
    schedules={"schedule": b"huey.schedule.*"},
    # The locks are among the results. RedisExpireHuey uses the short names.
    jobs={
        "results": b"huey.results.*",
        "result": b"huey.r.*",
        "counters": b"huey.counters.*",
        "counter": b"huey.c.*",
        "dead": b"huey.dlq.*",
    },
    locks={},
    # With `acks=True`, a script leases each job, and idle workers block on `wake`.
    bookkeeping={"leases": b"huey.leases.*", "leased": b"huey.lease_items.*"},
    signals={"wake": b"huey.wake.*", "notify": b"huey.notify.*"},
    # huey has no option for a prefix, but a client or a subclass may prepend one.
    protected="*huey.redis.*",
    harmless="*huey.wake.* *huey.notify.*",
)
SIDEKIQ = Library(
    "sidekiq",
    "6.4.1",
    queues={"queue": b"queue:*"},
    schedules={"schedule": b"schedule", "retry": b"retry"},
    jobs={"queues": b"queues", "dead": b"dead"},
    locks={},
    bookkeeping={"workers": b"processes"},
    signals={},
    prefix_ends=b":}",  # A namespace or a hash tag is prepended.
    protected="@sidekiq queue:* {*}queue:* {*}:queue:* {queue[:}]*",
    registers="name",
)
LIBRARIES = (CELERY, RQ, BULLMQ, HUEY, SIDEKIQ)
"""Sidekiq is last, because its names are common words."""

PROTECTED_KEYS = " ".join(library.protected for library in LIBRARIES if library.protected)
HARMLESS_KEYS = " ".join([*(library.harmless for library in LIBRARIES if library.harmless), "*lock-signal:* asgi*"])
"""Patterns for the popped keys that hold no jobs. The last two are those of python-redis-lock and channels-redis."""


# Names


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


# Evidence in the data and in commands

SetLookup = Callable[[bytes, bytes | None], bool]
"""Tells whether a key is a set with this member, or with any for None."""


def is_library_pop(name: bytes, keys: list[bytes], words: Container[bytes], has: SetLookup) -> bool:
    """Whether one of the `words` of `redeliver_keys`, such as `@rq`, stands for a pop."""
    if b"@celery" in words and count_celery_queues(name, keys):
        return True
    libraries = [library for library in LIBRARIES if library.registers and b"@" + library.name.encode() in words]
    return any(registrar_of(key, has, libraries, needs_workers=True) for key in keys[:POPPED_KEYS_MAX])


def registrar_of(key: bytes, has: SetLookup, libraries: Iterable[Library], *, needs_workers: bool) -> str:
    """Return the name of the library that has registered a key as its queue, under any prefix, or "".

    Safety: A receipt needs the library's set of workers too, because a pool of tokens may also list its queues."""
    for library in libraries if len(key) <= KEY_BYTES_MAX else ():
        word, at = library.queues["queue"][:-1], -1
        for _ in range(PREFIXES_MAX):
            if (at := key.find(word, at + 1)) < 0:
                break
            prefix, name = key[:at], key[at + len(word) :]
            is_listed = has(prefix + library.part("queues"), key if library.registers == "key" else name)
            if not is_listed and "listeners" in library.bookkeeping:  # A worker registers before the first job.
                is_listed = has(prefix + library.part("listeners") + name, None)
            if is_listed and (not needs_workers or has(prefix + library.part("workers"), None)):
                return library.name
    return ""


def count_celery_queues(name: bytes, keys: list[bytes]) -> int:
    """Return how many queues a pop of Celery names, or 0 for any other command."""
    if len(keys) < CELERY_PRIORITIES_MIN or name.upper() != b"BRPOP":
        return 0
    for count in range(1, len(keys) // CELERY_PRIORITIES_MIN + 1):
        if len(keys) % count == 0 and keys[count].startswith(keys[0]) and _repeats_by_priority(keys, keys[:count]):
            return count
    return 0


def _repeats_by_priority(keys: list[bytes], queues: list[bytes]) -> bool:
    separator, last = keys[len(queues)][len(queues[0]) :].rstrip(b"0123456789"), 0
    for at in range(len(queues), len(keys), len(queues)):
        priority = keys[at][len(queues[0]) + len(separator) :]
        if not separator or len(priority) > 3 or not priority.isdigit() or int(priority) <= last:
            return False
        if any(keys[at + index] != queue + separator + priority for index, queue in enumerate(queues)):
            return False
        last = int(priority)
    return True


def pattern_of(key: bytes) -> str:
    """Return a pattern for just this key, which is safe in a setting, in INFO and on a terminal."""
    return re.sub(rb"^[-0]|[^\w:./{}-]", lambda found: b"\\x%02x" % found[0][0], key).decode()
