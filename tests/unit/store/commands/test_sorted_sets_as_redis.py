"""Tests that random sorted set commands return the same bytes as a redis-server, in RESP2 and RESP3."""

from __future__ import annotations

import shlex
from functools import partial
from random import Random

import pytest

from kvnode.net.replies import encode
from kvnode.versions import SUPPORTED
from tests.support.leader import Leader
from tests.support.recorded_redis import label_of
from tests.support.redis_server import Connection

WORDS = {
    "key": "a a a a b b c none text",
    "source": "a a b b c none",
    "input": "a a a b b b c set set absent text",
    "aggregate": "SUM min MAX",
    "member": "m n o p q r s t u ''",
    "score": "0 1 1 2 3 -1 -0 007 1.5 0.1 .5 5. +2 1e3 1e17 1E22 1e308 -1e308 1e-320 inf -inf +Infinity 0x1.8p1 "
    "9007199254740993 123456789012345678901234567890",
    "bound": "-inf -inf +inf +inf (inf (-inf 0 (0 -0 (-0 1 (1 2 (2 1.5 (3 1e3 1e999 1e-999 ( '' ' 1' 0x2",
    "name": "- - + + [m (m [p (p [s (s [ ( [pp [z",
    "rank": "0 0 1 2 5 100 -1 -1 -2 -5 -100 9223372036854775807 -9223372036854775808",
    "count": "0 1 1 2 3 100 -1 9223372036854775807",
    "flag": "NX XX GT LT CH ch INCR",
    "end": "MIN max",
    "timeout": "0.001",
    "wrong": "x nan '' ' 1' '1 ' 1_0 1e9999 1e-9999 0x 0x1p99999 -1 0 NX LIMIT WITHSCORES REV BYLEX COUNT WEIGHTS (x",
}
CHOICES = {name: shlex.split(words) for name, words in WORDS.items()}

TEMPLATES = """
ZADD key score member
ZADD key score member score member score member score member
ZADD key score member score member score member score member
ZADD key flag ?flag ?flag score member ?score,member ?score,member
ZADD lex 0 member 0 member 0 member
ZINCRBY key score member
ZREM key member ?member ?member
ZCARD key
ZSCORE key member
ZMSCORE key member ?member
ZRANK key member
ZREVRANK key member
ZCOUNT key bound bound
ZLEXCOUNT lex name name
ZRANGE key 0 -1 WITHSCORES
ZRANGE key rank rank ?REV ?WITHSCORES ?LIMIT,count,count
ZRANGE key bound bound BYSCORE ?REV ?LIMIT,count,count ?withscores
ZRANGE lex name name BYLEX ?REV ?LIMIT,count,count ?WITHSCORES
ZREVRANGE key rank rank ?WITHSCORES
ZRANGEBYSCORE key bound bound ?WITHSCORES ?LIMIT,count,count
ZREVRANGEBYSCORE key bound bound ?WITHSCORES ?LIMIT,count,count
ZRANGEBYLEX lex name name ?LIMIT,count,count
ZREVRANGEBYLEX lex name name ?LIMIT,count,count
ZRANGESTORE source key rank rank ?REV
ZRANGESTORE source key bound bound BYSCORE ?REV ?LIMIT,count,count
ZRANGESTORE c lex name name BYLEX ?REV ?LIMIT,count,count
ZREMRANGEBYRANK key rank rank
ZREMRANGEBYSCORE key bound bound
ZREMRANGEBYLEX lex name name
ZPOPMIN key ?count
ZPOPMAX key ?count
ZMPOP 2 key key end ?COUNT,count
BZMPOP timeout 2 key key end ?COUNT,count
BZPOPMIN key ?key timeout
BZPOPMAX key ?key timeout
ZUNION 3 input input input ?WEIGHTS,score,score,score ?AGGREGATE,aggregate ?WITHSCORES
ZINTER 2 input input ?AGGREGATE,aggregate ?WEIGHTS,score,score WITHSCORES
ZDIFF 2 input input ?WITHSCORES
ZUNIONSTORE source 2 input input ?WEIGHTS,score,score ?AGGREGATE,aggregate
ZINTERSTORE source 3 input input input ?WEIGHTS,score,score,score ?AGGREGATE,aggregate
ZDIFFSTORE source 2 input input
ZINTERCARD 2 input input ?LIMIT,count
SADD set member member
SREM set member
ZRANDMEMBER one
ZRANDMEMBER one -3 ?WITHSCORES
ZRANDMEMBER one 2 ?WITHSCORES
ZRANDMEMBER absent ?count
ZRANDMEMBER text ?count
ZSCAN one 0 ?MATCH,member ?COUNT,count
ZSCAN text 0
TYPE key
OBJECT ENCODING one
""".strip().splitlines()
"""A word of WORDS stands for one of its choices, and `?` marks an optional group."""


def random_request(random: Random) -> list[bytes]:
    words = []
    for group in random.choice(TEMPLATES).split():
        if not group.startswith("?") or random.random() < 0.5:
            words += [random.choice(CHOICES.get(word, [word])) for word in group.lstrip("?").split(",")]
    if random.random() < 0.2 and words[0] not in ("ZSCAN", "OBJECT") and words[:2] != ["ZADD", "lex"]:
        at = random.randrange(2, len(words) + 1)
        words[at : at + random.randrange(2)] = random.choices(CHOICES["wrong"], k=random.randrange(2))
    return [word.encode() for word in words]


def ask_without_blocking(server: Connection, args: list[bytes]) -> bytes:
    if not args[0].startswith(b"B"):
        return server.run(*args)
    server.run(b"MULTI")
    queued, replies = server.run(*args), server.run(b"EXEC")
    return replies.removeprefix(b"*1\r\n") if queued == b"+QUEUED\r\n" else queued


def compare(redis, protocol: int, steps: int) -> None:
    random, leader = Random(protocol), Leader(version=SUPPORTED)
    redis.prepare("HELLO", protocol)
    for request in ("SET text abc", "ZADD one 0.1 m"):
        redis.prepare(*request.split())
        leader.ask(*request.split())
    for step in range(steps):
        args = random_request(random)
        expected = redis.observe(label_of(*args), partial(ask_without_blocking, args=args))
        if args[0] in (b"ZRANK", b"ZREVRANK") and len(args) == 4:
            expected = b"-ERR syntax error\r\n"  # Redis 7.0 has no option there.
        assert encode(leader.execute(*args), protocol) == expected, args
        if step % 20 == 0:
            leader.commit()
            for _ in range(5):
                leader.execute(*random_request(random))
            leader.roll_back()
            assert leader.keyspace.db.memory == leader.follower.db.memory


@pytest.mark.parametrize("protocol", [2, 3])
def test_the_first_random_commands_reply_as_recorded(redis, protocol):
    compare(redis, protocol, steps=400)


@pytest.mark.system
@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.usefixtures("both_forms")
def test_random_commands_reply_as_redis_and_survive_rollback_and_replay(live_redis, protocol):
    compare(live_redis, protocol, steps=5_000)
