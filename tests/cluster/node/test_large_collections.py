"""Tests long reads of every type on real nodes, because compiled code frees values earlier than interpreted code."""

from itertools import chain

import pytest

from kvnode.store.digest import digest
from kvnode.store.view import View
from tests.support.cluster.fixtures import started
from tests.support.leader import Leader, drain

COUNT = 60_000


@pytest.mark.slow
def test_the_digest_of_large_collections_is_that_of_the_interpreted_store(make_cluster):
    client, reference = started(make_cluster("A")).client("A"), Leader()
    for start in range(0, COUNT, 500):
        names = [b"%d" % number for number in range(start, start + 500)]
        pairs = list(chain.from_iterable(zip(names, names, strict=True)))
        for command in (["RPUSH", "l", *names], ["SADD", "s", *names], ["ZADD", "z", *pairs], ["HSET", "h", *pairs]):
            client.execute_command(*command)
            reference.ask(*command)
    assert client.execute_command("DEBUG", "DIGEST").decode() == drain(digest(View(reference.keyspace)))
    assert len(client.smembers("s")) == len(client.lrange("l", 0, -1)) == len(client.zrange("z", 0, -1)) == COUNT
