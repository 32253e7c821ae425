"""Tests the time and memory of effects that are short in the log but touch much data."""

from itertools import count

import pytest

from kvnode import versions
from kvnode.reply import CommandAborted
from kvnode.store.command_table import GET
from kvnode.store.limits import Limits
from kvnode.store.running import run
from tests.support.leader import Leader, drain, words


@pytest.fixture
def leader():
    return Leader(version=versions.SUPPORTED)


def test_the_journal_holds_only_the_elements_that_a_sparse_removal_removes(leader):
    leader.ask("RPUSH", "l", "x", *range(900), "x", "x", "y")
    leader.commit()
    assert leader.ask("LREM", "l", 0, "x") == 3
    assert leader.keyspace.journal.open.steps[2::3] == [[b"x"]] * 3
    assert leader.ask("LRANGE", "l", 0, -1) == words(*range(900), "y")
    leader.roll_back()


def test_the_journal_holds_nothing_for_a_flush_of_nothing(leader):
    leader.ask("FLUSHALL")
    assert leader.keyspace.journal.open.steps == []


def test_a_slow_rollback_takes_several_turns(leader):
    for number in range(200):
        leader.ask("RPUSH", "l", number)
    leader.evaluation.host.stopwatch = count().__next__
    leader.evaluation.roll_back()
    assert leader.evaluation.undo_some(20_000)
    leader.roll_back()


def test_a_commit_frees_many_deleted_collections_in_slices(leader):
    for number in range(200):
        leader.keyspace.apply([("RPUSH", b"%d" % number, *[b"x"] * 900)])
    leader.ask("DEL", *range(200))
    leader.log()
    leader.keyspace.journal.commit(leader.last_seq)
    assert len(list(iter(leader.keyspace.free_some, False))) > 10


def test_the_intermediate_results_of_a_script_do_not_pile_up(leader):
    leader.ask("SADD", "s", *range(6_000))
    assert drain(run(leader.evaluation, words("SINTERCARD", 1, "s"), True, True)) == 6_000
    assert leader.keyspace.garbage == []


@pytest.mark.parametrize("line", ["XADD k * f v; DEL k", "ZADD k 1 m; DEL k", "RPUSH k x; LPOP k", "SET k v; FLUSHALL"])
def test_maxmemory_counts_what_a_script_creates_and_deletes(line):
    store = Leader(Limits(value_bytes_max=100), version=versions.SUPPORTED).evaluation
    store.memory_limit.bytes_max = 100_000

    def script(repeats):
        store.memory_limit.admit(store.host, GET, [b"GET", b"k"])
        for request in line.split(";") * repeats:
            run(store, words(*request.split()), True, True)

    with pytest.raises(CommandAborted, match="OOM"):
        script(600)
    script(5)
