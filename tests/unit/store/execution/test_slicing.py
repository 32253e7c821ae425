"""Tests how `run_read` and `run_write` choose between one step and slices, and what a long command sees."""

import pytest

from kvnode.reply import CommandError
from kvnode.store.execution.slicing import COPIES, LIVE, SNAPSHOT, Isolation, finish, run_read, run_write
from kvnode.store.journal import OPEN
from kvnode.store.view import DETACHED, View
from tests.support.leader import Leader


@pytest.fixture
def leader():
    leader = Leader()
    leader.execute("RPUSH", "l", "a")
    return leader


def describe(view, pauses):
    yield from [None] * pauses
    return [view.lookup(b"l").count, view.expires_ms(b"l")]


def push(store, pauses):
    length = store.apply(("RPUSH", b"l", b"b"))
    yield from [None] * pauses
    return length


@pytest.mark.parametrize("isolation", Isolation)
def test_a_short_read_returns_its_reply(leader, isolation):
    view = View(leader.keyspace)
    assert run_read(view, 0, describe, isolation, [b"l"]) == [1, 0]
    assert run_read(view, 3, describe, isolation, [b"l"], is_short=True) == [1, 0]


@pytest.mark.parametrize("isolation", [COPIES, SNAPSHOT])
def test_an_isolated_read_sees_the_state_at_its_first_slice(leader, isolation):
    view = View(leader.keyspace)
    long_read = run_read(view, 2, describe, isolation, [b"l"])
    leader.execute("RPUSH", "l", "before")
    assert next(long_read) == DETACHED
    assert view.seen == OPEN
    leader.execute("RPUSH", "l", "after")
    leader.execute("EXPIRE", "l", 10)
    assert finish(long_read) == [2, 0]


def test_a_live_read_continues_after_its_attempt(leader):
    assert len(list(run_read(View(leader.keyspace), 3, describe, LIVE))) == 2


def test_a_dropped_read_releases_its_snapshot(leader):
    long_read = run_read(View(leader.keyspace), 2, describe, SNAPSHOT)
    next(long_read)
    assert leader.keyspace.db.snapshots
    del long_read
    assert not leader.keyspace.db.snapshots


def test_finish_closes_a_command_that_is_interrupted(leader):
    long_read = run_read(View(leader.keyspace), 2, describe, SNAPSHOT)
    with pytest.raises(CommandError):
        finish(long_read, lambda: leader.start("GET", "l"))
    assert not leader.keyspace.db.snapshots


def test_a_short_write_takes_effect_at_once(leader):
    assert run_write(leader.evaluation, 0, push) == leader.execute("LLEN", "l") == 2


def test_the_attempt_of_a_long_write_is_rolled_back(leader):
    long_write = run_write(leader.evaluation, 1, push)
    assert leader.log() == [("RPUSH", b"l", b"a")]
    assert finish(long_write) == 2
    leader.assert_state_is_reproducible()
