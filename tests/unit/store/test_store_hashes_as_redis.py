"""Tests that the hash commands return the same bytes as a redis-server, in RESP2 and RESP3."""

from __future__ import annotations

import shlex
import socket
from collections.abc import Generator
from contextlib import closing

import hiredis
import pytest
import redis

from kvnode.net.replies import encode
from kvnode.reply import CommandError, Reply
from kvnode.store.commands.table import resolve
from kvnode.store.evaluation import Evaluation
from kvnode.store.keyspace import KeySpace

UNORDERED = ("HGETALL", "HKEYS", "HVALS", "HSCAN", "HRANDFIELD")

REQUESTS = r"""
SET text abc
HSET h a 1
HSET h a 1
HSET h a 2 b 3 b 4
HSET h a
HSET h a 1 b
HSET h
HSET text a 1
HSET text a
hset h '' ''
HGET h ''
HSTRLEN h ''
HEXISTS h ''
HDEL h ''
HMSET h c 5
HMSET h c
HMSET h c 5 d
HMSET text c 5
HSETNX h c 6
HSETNX h d 6
HSETNX h d
HSETNX h d 6 7
HSETNX text a 1
HGET h a
HGET h none
HGET none a
HGET text a
HGET h
HGET h a b
HMGET h a none b a
HMGET none a b
HMGET text a
HMGET h
HGETALL h
HGETALL none
HGETALL text
HGETALL
HGETALL h h
HKEYS h
HKEYS none
HKEYS text
HKEYS h h
HVALS h
HVALS none
HVALS text
HLEN h
HLEN none
HLEN text
HLEN
HEXISTS h a
HEXISTS h none
HEXISTS none a
HEXISTS text a
HHLEN h
HSTRLEN h a
HSTRLEN h none
HSTRLEN none a
HSTRLEN text a
HDEL h none
HDEL h a a none
HDEL none a
HDEL text a
HDEL h
HSET once a 1
HDEL once a
HLEN once
HINCRBY h n 5
HINCRBY h n -7
HINCRBY h n 0
HINCRBY h n 01
HINCRBY h n +1
HINCRBY h n ' 1'
HINCRBY h n 1.0
HINCRBY h n ''
HINCRBY h n x
HINCRBY h n 9223372036854775807
HINCRBY h n 9223372036854775807
HINCRBY h n 9223372036854775808
HINCRBY h n -9223372036854775808
HINCRBY text n 1
HINCRBY text n x
HINCRBY h n
HSET h word abc space ' 1' plus +1 zero 01 fraction 1.5 exponent 3.0e2 infinite inf nan nan empty ''
HINCRBY h word 1
HINCRBY h word x
HINCRBY h space 1
HINCRBY h plus 1
HINCRBY h zero 1
HINCRBY h fraction 1
HINCRBY h exponent 1
HINCRBY h empty 1
HINCRBYFLOAT h word 1
HINCRBYFLOAT h word x
HINCRBYFLOAT h space 1
HINCRBYFLOAT h nan 1
HINCRBYFLOAT h infinite 1
HINCRBYFLOAT h empty 1
HINCRBYFLOAT h plus 1
HINCRBYFLOAT h zero 1
HINCRBYFLOAT h fraction 1.25
HINCRBYFLOAT h exponent 2.0e2
HINCRBYFLOAT h new 10.50
HINCRBYFLOAT h new 0.1
HINCRBYFLOAT h new -5
HINCRBYFLOAT h new -5.6
HINCRBYFLOAT h new 1e-17
HINCRBYFLOAT h new 1e5000
HINCRBYFLOAT h new 1e-5000
HINCRBYFLOAT h new ' 1'
HINCRBYFLOAT h new '1 '
HINCRBYFLOAT h new nan
HINCRBYFLOAT h new inf
HINCRBYFLOAT h new -Infinity
HINCRBYFLOAT h new ''
HINCRBYFLOAT h new 1,5
HINCRBYFLOAT text new 1
HINCRBYFLOAT text new x
HINCRBYFLOAT text new inf
HINCRBYFLOAT h new
HGETALL h
HSET one a 1
HRANDFIELD one
HRANDFIELD one 1
HRANDFIELD one 0
HRANDFIELD one 5
HRANDFIELD one -3
HRANDFIELD one 0 WITHVALUES
HRANDFIELD one 1 WITHVALUES
HRANDFIELD one 5 withvalues
HRANDFIELD one -3 WITHVALUES
HRANDFIELD h 100
HRANDFIELD h 100 WITHVALUES
HRANDFIELD h 9223372036854775807
HRANDFIELD h 9223372036854775807 WITHVALUES
HRANDFIELD h 4611686018427387903 WITHVALUES
HRANDFIELD h 4611686018427387904 WITHVALUES
HRANDFIELD h -4611686018427387904 WITHVALUES
HRANDFIELD h -9223372036854775808
HRANDFIELD h 9223372036854775808
HRANDFIELD h x
HRANDFIELD h x WITHVALUES
HRANDFIELD h 1 VALUES
HRANDFIELD h 1 WITHVALUESS
HRANDFIELD h 1 WITHVALUES 1
HRANDFIELD h -9223372036854775808 VALUES
HRANDFIELD none
HRANDFIELD none 1
HRANDFIELD none 1 WITHVALUES
HRANDFIELD none x
HRANDFIELD text
HRANDFIELD text 1
HRANDFIELD text x
HRANDFIELD text 1 VALUES
HRANDFIELD
HSCAN h 0
HSCAN h 0 MATCH n*
HSCAN h 0 match n* count 1
HSCAN h 0 MATCH n* MATCH z*
HSCAN h 0 MATCH ''
HSCAN h 0 COUNT 1000
HSCAN h 0 COUNT 0
HSCAN h 0 COUNT -1
HSCAN h 0 COUNT x
HSCAN h 0 COUNT
HSCAN h 0 MATCH
HSCAN h 0 TYPE hash
HSCAN h 0 NOVALUES
HSCAN h x
HSCAN h 99999999999999999999999
HSCAN none 0
HSCAN none x
HSCAN none 0 COUNT x
HSCAN text 0
HSCAN text x
HSCAN text 0 COUNT x
HSCAN h
HDEL h a b c d n word space plus zero fraction exponent infinite nan empty new
HLEN h
"""


class Server:
    """One connection, which tells the bytes of each reply."""

    def __init__(self, path: str, protocol: int) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.connect(path)
        self.run([b"HELLO", b"%d" % protocol])
        self.run([b"FLUSHALL"])

    def close(self) -> None:
        self._socket.close()

    def run(self, args: list[bytes]) -> bytes:
        self._socket.sendall(hiredis.pack_command(tuple(args)))
        reader = hiredis.Reader(notEnoughData=self)
        data = b""
        while reader.gets() is self:
            received = self._socket.recv(65536)
            assert received
            reader.feed(received)
            data += received
        return data


def run(evaluation: Evaluation, args: list[bytes]) -> Reply:
    try:
        command = resolve(args)
        assert command.evaluate is not None
        reply = command.evaluate(evaluation, args)
    except CommandError as error:
        return error
    assert not isinstance(reply, Generator)
    return reply


@pytest.mark.parametrize("protocol", [2, 3])
def test_the_bytes_are_those_of_redis(redis_server: redis.Redis, protocol: int) -> None:
    path = redis_server.connection_pool.connection_kwargs["path"]
    evaluation = Evaluation(KeySpace())
    different = []
    with closing(Server(path, protocol)) as server:
        for request in REQUESTS.strip().splitlines():
            args = [word.encode() for word in shlex.split(request)]
            expected, reply = server.run(args), encode(run(evaluation, args), protocol)
            is_equal = reply == expected
            if args[0].decode() in UNORDERED:
                is_equal = sorted(reply.split(b"\r\n")) == sorted(expected.split(b"\r\n"))
            if not is_equal:
                different.append((request, expected, reply))
    assert different == []
