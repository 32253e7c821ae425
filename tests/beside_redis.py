"""Sends the same requests to redis-server and to the store, and checks that the replies match."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from time import time
from typing import Any

import redis

import kvnode.node.commands.table  # noqa: F401 - This adds the session commands to the table.
from kvnode.reply import CommandError, Reply, Status
from kvnode.store.commands.table import resolve
from kvnode.store.evaluation import Evaluation
from kvnode.store.keyspace import KeySpace


def answer(evaluation: Evaluation, *args: bytes) -> Any:
    """The reply as plain values, an error as its text."""
    bookmark = len(evaluation.effects)
    try:
        command = resolve([*args])
        assert command.evaluate is not None
        reply = command.evaluate(evaluation, [*args])
    except CommandError as error:
        assert len(evaluation.effects) == bookmark, "refused after it had taken effect"
        return error.text
    evaluation.finish(bookmark)
    return _plain(reply)  # type: ignore[arg-type]


def _plain(reply: Reply) -> Any:
    if isinstance(reply, Status):
        return reply.text.encode()
    if isinstance(reply, str):
        return reply.encode()
    if isinstance(reply, list):
        return [*map(_plain, reply)]
    if isinstance(reply, dict):
        return {_plain(name): _plain(value) for name, value in reply.items()}
    return reply


def answer_of_redis(client: redis.Redis, *args: bytes) -> Any:
    """`client`: without response callbacks."""
    try:
        reply: Any = client.execute_command(*args)
    except redis.ResponseError as error:
        return str(error) if str(error).startswith("WRONGTYPE") else f"ERR {error}"
    if isinstance(reply, list) and reply[:1] == [b"matches"]:  # RESP2 has no maps
        return dict(zip(reply[::2], reply[1::2], strict=True))
    return reply


def compare(server: redis.Redis, requests: Iterable[str]) -> None:
    """`requests`: words as in a shell; deadlines in them are far away, or past. The key h is a hash."""
    client = redis.Redis(connection_pool=server.connection_pool)
    client.response_callbacks.clear()
    client.execute_command("FLUSHALL")
    client.execute_command("HSET", "h", "f", "v")
    evaluation = Evaluation(KeySpace())
    evaluation.keyspace.now_ms = int(time() * 1000)
    evaluation.do("HSET", b"h", b"f", b"v")
    for request in requests:
        args = [word.encode() for word in shlex.split(request)]
        assert answer(evaluation, *args) == answer_of_redis(client, *args), request
