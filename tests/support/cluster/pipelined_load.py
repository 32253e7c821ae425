"""Adds long mixed pipelines and concurrent readers to varied_load.py, within cluster version 3.

Each pipeline is the only writer of its small collections, so the correct reply to each of its reads is known.
"""

from itertools import count

import redis

from tests.support.cluster.load import WriteOutcomes
from tests.support.cluster.varied_load import VariedLoad

LIBRARY = """#!lua name=pipelined
redis.register_function('push', function(keys, args) return redis.call('RPUSH', keys[1], args[1]) end)"""
ROUNDS = 4
READERS = 3
OLD_NAMES = 1000
"""The collections of this many pipelines exist from the start, so they have long been idle when they change."""


def additions(name, token):
    return [
        ("RPUSH", f"l:{name}", token),
        ("SADD", f"s:{name}", token),
        ("HINCRBY", f"h:{name}", token, 1),
        ("ZINCRBY", f"z:{name}", 1, token),
    ]


class PipelinedLoad(VariedLoad):
    def __init__(self, cluster):
        self._names = count()
        self._pipelines = {}
        self._newest = 0, "old"
        pipeline = cluster.client(cluster.ids[0], db=1).pipeline(transaction=False).function_load(LIBRARY)
        for name in range(OLD_NAMES):
            for command in additions(name, "old"):
                pipeline.execute_command(*command)
        pipeline.execute()
        readers = {f"read {number}": self._read for number in range(READERS)}
        super().__init__(cluster, {"pipeline": self._send_pipeline, **readers})

    def _send_pipeline(self, client, member, kind):
        name, tokens, rounds = next(self._names), [], []
        for number in range(ROUNDS):
            tokens.append((f"{number} exec", f"{number} fcall"))
            # A transaction with a function may take another path than one without.
            push, *others = additions(name, tokens[-1][0])
            writes = [("FCALL", "push", 1, *push[1:]) if name % 2 else push, *others, ("PFADD", f"p:{name}", number)]
            reads = [("PING", number), ("PFCOUNT", f"p:{name}"), ("LRANGE", f"l:{name}", 0, -1)]
            rounds.append([*reads, ("MULTI",), *writes, ("EXEC",), ("FCALL", "push", 1, f"l:{name}", tokens[-1][1])])
        replies = iter(exchange(client, [command for commands in rounds for command in commands]))
        outcomes = self._pipelines[name] = WriteOutcomes({"old": None} if name < OLD_NAMES else {})
        for number, commands in enumerate(rounds):
            pong, counted, elements, *_, executed, called = (next(replies) for _ in commands)
            assert error_in(pong) or pong == str(number)
            assert error_in(counted) or outcomes.unknown or outcomes.refused or counted == number
            if not error_in(elements):
                check_list(elements, outcomes)
            for token, reply in zip(tokens[number], (executed, called), strict=True):
                outcomes.take(token, None, error_in(reply))
            if not error_in(executed):
                assert executed[1:] == [1, 1, "1", 1]
                self._newest = name, tokens[number][0]
        assert not outcomes.faults, outcomes.faults
        if not any(map(error_in, (pong, counted, elements, executed, called))):
            self._seen[member, kind].append(name)

    def _read(self, client, member, kind):
        for _ in range(3):
            name, token = self._newest
            assert client.sismember(f"s:{name}", token), f"a read at {member} is stale"
        self._seen[member, kind].append(name)

    def check(self, member):
        super().check(member)
        pipeline = self._client(member).pipeline(transaction=False)
        for name, outcomes in self._pipelines.items():
            pipeline.lrange(f"l:{name}", 0, -1).smembers(f"s:{name}").hgetall(f"h:{name}").pfcount(f"p:{name}")
            elements, members, fields, counted, scores = pipeline.zrange(f"z:{name}", 0, -1, withscores=True).execute()
            check_list(elements, outcomes)
            assert members == {token for token in elements if "fcall" not in token}
            assert (fields, dict(scores)) == (dict.fromkeys(members, "1"), dict.fromkeys(members, 1))
            assert counted == len(members - {"old"})


def check_list(elements, outcomes):
    """It has the acknowledged tokens in their order, perhaps unknown ones, and none twice."""
    assert [token for token in elements if token not in outcomes.unknown] == [*outcomes.acknowledged], outcomes
    assert len(set(elements)) == len(elements), elements


def error_in(reply):
    return reply if isinstance(reply, redis.RedisError) else None


def exchange(client, commands):
    """Return a reply or an error for each command. redis-py's pipeline would drop the replies before a disconnect."""
    connection, replies = client.connection_pool.get_connection(), []
    try:
        connection.send_packed_command(connection.pack_commands(commands))
        for _ in commands:
            try:
                replies.append(connection.read_response())
            except redis.ResponseError as error:
                replies.append(error)
    except redis.ConnectionError as error:
        replies += [redis.ConnectionError(str(error))] * (len(commands) - len(replies))
    finally:
        client.connection_pool.release(connection)
    return replies
