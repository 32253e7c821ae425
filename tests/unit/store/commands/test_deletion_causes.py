"""From cluster version 6 on, the log tells an emptied or renamed key from one that a client has deleted."""

from itertools import chain

import pytest

from kvnode.store.verbs import deletes_key, effects_in
from kvnode.versions import DELETION_CAUSES
from tests.support.leader import Leader

EMPTYING = [
    ("RPUSH", "LTRIM k 1 0"),
    ("SADD", "SPOP k 5000"),
    ("ZADD", "ZREMRANGEBYSCORE k -inf inf"),
    ("ZADD", "ZREMRANGEBYRANK k 0 -1"),
    ("ZADD", "ZREMRANGEBYLEX k - +"),
    ("ZADD", "ZPOPMIN k 5000"),
    ("ZADD", "ZPOPMAX k 5000"),
    ("ZADD", "ZMPOP 1 k MIN COUNT 5000"),
    ("ZADD", "BZMPOP 0 1 k MAX COUNT 5000"),
]
NAMING_THEIR_ELEMENTS = [
    ("RPUSH", "LPOP k 5000"),
    ("RPUSH", "LMPOP 1 k RIGHT COUNT 5000"),
    ("RPUSH", "LREM k 0 0"),
    ("RPUSH", "LMOVE k other LEFT LEFT"),
    ("SADD", "SPOP k"),
    ("SADD", "SMOVE k other 0"),
    ("ZADD", "ZPOPMIN k"),
    ("HSET", "HDEL k 0"),
    ("HSET", "HGETDEL k FIELDS 1 0"),
    ("HSET", "HPEXPIREAT k 0 FIELDS 1 0"),
]


def deletions(version, fill, request, count=1):
    """Return the deletions that a request logs. Afterwards, the key `k` is missing."""
    leader = Leader(version=version)
    elements = chain.from_iterable((0, n) if fill == "ZADD" else (n,) * (1 + (fill == "HSET")) for n in range(count))
    for key in ("k", "taken"):
        leader.ask(fill, key, *(elements if key == "k" else (0, 0)))
    leader.commit()
    leader.ask(*request.split())
    leader.roll_back()
    assert leader.ask("EXISTS", "k") == 1
    leader.ask(*request.split())
    found = [effect for entry in leader.commit() for _, effect in effects_in(entry) if deletes_key(effect)]
    assert leader.ask("EXISTS", "k") == 0
    assert leader.keyspace.version == version
    return found


@pytest.mark.parametrize("count", [1, 2_600])
@pytest.mark.parametrize(("fill", "request_"), EMPTYING)
def test_a_removal_of_all_elements_is_logged_with_their_number(fill, request_, count):
    assert deletions(DELETION_CAUSES, fill, request_, count) == [("EMPTY", b"k", count)]


@pytest.mark.parametrize(("fill", "request_"), NAMING_THEIR_ELEMENTS)
def test_the_other_removals_log_no_deletion(fill, request_):
    assert deletions(DELETION_CAUSES, fill, request_) == []


@pytest.mark.parametrize("request_", ["RENAME k new", "RENAMENX k new", "MOVE k 1"])
def test_the_source_of_a_rename_is_logged_as_renamed(request_):
    assert deletions(DELETION_CAUSES, "SADD", request_) == [("RENAMED", b"k")]


def test_a_replaced_target_is_logged_as_deleted():
    assert deletions(DELETION_CAUSES, "SADD", "RENAME k taken") == [("DEL", b"taken"), ("RENAMED", b"k")]


@pytest.mark.parametrize("request_", ["DEL k", "UNLINK k", "PEXPIREAT k 0", "SINTERSTORE k k missing"])
def test_a_deleted_or_replaced_key_is_logged_as_deleted(request_):
    assert deletions(DELETION_CAUSES, "SADD", request_) == [("DEL", b"k")]


@pytest.mark.parametrize(("fill", "request_"), [*EMPTYING, ("SADD", "RENAME k new"), ("SADD", "MOVE k 1")])
def test_every_deletion_is_logged_as_del_below_version_6(fill, request_):
    assert deletions(DELETION_CAUSES - 1, fill, request_) == [("DEL", b"k")]
