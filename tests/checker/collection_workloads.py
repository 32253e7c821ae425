"""Workloads for the models in collection_models.py. Each uses one database.

Workloads with the same name use the same key names in different databases, so an effect in the wrong database changes
a key that is checked. Elements, entries and messages are unique. Pops are as frequent as pushes, which keeps lists
short and makes blocking commands wait.
"""

from __future__ import annotations

from itertools import count
from random import Random

from tests.checker.collection_models import FIELD, MESSAGE, key_in
from tests.checker.workloads import KeyPool, Request

PREFIX = b"collection:"
"""All keys and channels start with this."""
CHANNELS = (PREFIX + b"news", PREFIX + b"events")
SHARD_CHANNEL = PREFIX + b"shard"
TIMEOUTS_S = (b"0.005", b"0.05")
TIMEOUTS_MS = (b"5", b"50")
MEMBERS = (b"a", b"b", b"c", b"d\xf5a", b"e" * 5_200)
"""A packed collection escapes the fourth member, and takes the large form while it has the fifth."""
ENDS = (b"LEFT", b"RIGHT")
WHOLE = {"LRANGE": (b"0", b"-1"), "SMEMBERS": (), "ZRANGE": (b"0", b"-1", b"WITHSCORES"), "XRANGE": (b"-", b"+")}
"""The arguments with which a command reads a whole value."""


class CollectionWorkload:
    KINDS: tuple[str, ...]
    PARTS = 1
    """The number of keys that one command may use together."""

    def __init__(self, name: str, database: int) -> None:
        self.database = database
        name = f"{name}:{type(self).__name__.lower()}:"
        self.keys = KeyPool(key_in(database, PREFIX + name.encode()).decode(), 1, self.PARTS)
        self._values = (b"%b%d:%d" % (name.encode(), database, number) for number in count())
        self._numbers = count(1)

    def next(self, random: Random) -> Request:
        raise NotImplementedError

    def note_unknown(self, request: Request) -> None:
        self.keys.note_unknown(request.key)


class Queues(CollectionWorkload):
    KINDS = ("LPUSH", *("RPUSH",) * 3, "LPOP", "RPOP", "BLPOP", "BRPOP", "LMOVE", "BLMOVE", "LRANGE", "LLEN")
    PARTS = 2

    def next(self, random: Random) -> Request:
        kind, keys = random.choice(self.KINDS), tuple(random.sample(self.keys.pick(random), 2))
        timeout = (random.choice(TIMEOUTS_S),) if kind.startswith("B") else ()
        if kind.endswith("MOVE"):
            return Request(kind, keys, (random.choice(ENDS), random.choice(ENDS), *timeout))
        if timeout:
            return Request(kind, keys[: random.randint(1, 2)], timeout)
        return Request(kind, keys[0], (next(self._values),) if kind.endswith("PUSH") else WHOLE.get(kind, ()))

    def note_unknown(self, request: Request) -> None:
        stem = (request.key[0] if isinstance(request.key, tuple) else request.key).rpartition(b".")[0]
        self.keys.note_unknown((stem + b".0", stem + b".1"))


class Sets(CollectionWorkload):
    KINDS = ("SADD", "SADD", "SREM", "SPOP", "SMEMBERS")

    def next(self, random: Random) -> Request:
        kind = random.choice(self.KINDS)
        members = random.sample(MEMBERS, random.randint(1, 2)) if kind in ("SADD", "SREM") else ()
        return Request(kind, self.keys.pick(random), tuple(members))


class SortedSets(CollectionWorkload):
    KINDS = ("ZADD", "ZINCRBY", "ZPOPMIN", "BZPOPMIN", "ZRANGE")

    def next(self, random: Random) -> Request:
        kind, key = random.choice(self.KINDS), self.keys.pick(random)
        if kind == "ZADD":  # No increments add up to this score, so ZADD always changes its member.
            score = random.randrange(10) * 10**12 + next(self._numbers) * 10**4
            return Request(kind, key, (b"%d" % score, random.choice(MEMBERS)))
        if kind == "ZINCRBY":
            return Request(kind, key, (b"%d" % random.randint(1, 3), random.choice(MEMBERS)))
        return Request(kind, key, (random.choice(TIMEOUTS_S),) if kind == "BZPOPMIN" else WHOLE.get(kind, ()))


class Streams(CollectionWorkload):
    KINDS = (*("XADD",) * 4, *("XREADGROUP",) * 4, "XRANGE", "XLEN", "XGROUP")

    def next(self, random: Random) -> Request:
        kind, key = random.choice(self.KINDS), self.keys.pick(random)
        if kind == "XADD":
            return Request(kind, key, (b"*", FIELD, next(self._values)))
        if kind == "XREADGROUP":
            block = random.choice(((), (b"BLOCK", random.choice(TIMEOUTS_MS))))
            return Request(kind, key, (b"COUNT", b"%d" % random.randint(1, 2), *block))
        return Request(kind, key, WHOLE.get(kind, ()))


class Messages(CollectionWorkload):
    KINDS = ("PUBLISH", "PUBLISH", "SPUBLISH")

    def next(self, random: Random) -> Request:
        kind, message = random.choice(self.KINDS), next(self._values)
        channel = random.choice(CHANNELS) if kind == "PUBLISH" else SHARD_CHANNEL
        return Request(kind, MESSAGE + message, (channel, message))


def collection_workloads(name: str, database: int) -> list[CollectionWorkload]:
    return [kind(name, database) for kind in (Queues, Sets, SortedSets, Streams, Messages)]
