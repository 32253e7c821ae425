"""Tests that the checkers accept correct histories of collections and reject wrong ones."""

from __future__ import annotations

from collections import Counter
from io import StringIO
from itertools import product
from math import inf
from random import Random
from typing import Any

import hiredis
import pytest

import kvnode.node.commands.table  # noqa: F401 - This adds XGROUP to the table.
from kvnode.net.replies import RESP2, RESP3, encode
from kvnode.store.keyspace import KeySpace
from tests.checker import brute_force, collection_log, collection_models, history, witness
from tests.checker.collection_models import KINDS, Collections, may_write, normalize, words
from tests.checker.collection_workloads import MEMBERS, Queues, Sets, SortedSets, Streams, collection_workloads
from tests.checker.history import FAIL, OK, UNKNOWN, Error, History, Operation
from tests.checker.simulated import Run, schedule_operations
from tests.checker.verdict import Outcome
from tests.support.store.hosts import new_evaluation

STEPS_PER_OPERATION_MAX = 20


def simulate(seed: int, workloads: list[Any], operations: int, processes: int = 6, unknown: float = 0.03) -> Run:
    """Run the workloads on kvnode's store, each operation at one instant between its request and its reply."""
    random = Random(seed)
    timed = sorted(
        schedule_operations(random, processes, operations, unknown, 0.02, 6), key=lambda each: each[0].invoked
    )
    recorded, effects = [], []
    for number, (blank, effect) in enumerate(timed):
        workload = random.choice(workloads)
        request = workload.next(random)
        recorded.append(blank._replace(**request._asdict()))
        if blank.status is UNKNOWN:
            workload.note_unknown(request)
        if effect < inf:
            effects.append((effect, random.random(), number, workload.database))
    keyspace, reader, log = KeySpace(), hiredis.Reader(), []
    store = new_evaluation(keyspace)
    for _, _, number, database in sorted(effects):
        operation = recorded[number]
        keyspace.select(database)
        reply = store.run(store, words(operation.kind, operation.key, operation.argument), False, True)
        store.finish(0)
        keyspace.select(0)
        log += enumerate(store.mark_logged(0), len(log) + 1)
        keyspace.journal.commit(0)
        reader.feed(encode(reply, random.choice((RESP2, RESP3))))
        reply = reader.gets()
        if operation.status is OK:
            is_error = isinstance(reply, hiredis.ReplyError)
            result = Error(str(reply).split()[0]) if is_error else normalize(operation.kind, reply)
            recorded[number] = operation._replace(result=result, seq=len(log))
    return Run(recorded, log)


def all_workloads() -> list[Any]:
    return [*collection_workloads("test", 0), *collection_workloads("test", 3)]


@pytest.fixture(scope="module")
def run() -> Run:
    return simulate(0, all_workloads(), 600, unknown=0)


def is_rejected(operations: History) -> bool:
    return collection_models.check(operations).outcome is Outcome.NOT_LINEARIZABLE


# Generated histories


@pytest.mark.parametrize("seed", range(3))
def test_histories_of_the_real_store_are_accepted(seed: int) -> None:
    operations, log = simulate(seed, all_workloads(), 2000)
    assert {operation.kind for operation in operations} == KINDS.keys() - {"FLUSHDB"}
    assert {entry[0] for _, entry in log} >= {"IN", "TX", "PUBLISH"}
    assert str(collection_log.check(operations, log)) == "linearizable"
    file = StringIO()
    history.write(operations, file)
    saved = history.read(file.getvalue().splitlines())
    assert str(collection_models.check(saved)) == "linearizable"


@pytest.mark.parametrize("workload", [Queues, Sets, SortedSets, Streams])
def test_the_search_stays_small_with_contention_and_unknown_outcomes(workload: Any) -> None:
    operations, _ = simulate(1, [workload("test", 0)], 600, unknown=0.05)
    verdict = collection_models.check(operations, steps_max=STEPS_PER_OPERATION_MAX * len(operations))
    assert str(verdict) == "linearizable"


@pytest.mark.parametrize("workload", [Queues, Sets, SortedSets])
def test_the_search_agrees_with_brute_force(workload: Any) -> None:
    outcomes: Counter[bool] = Counter()
    for seed in range(60):
        operations, _ = simulate(seed, [workload("test", 0)], 5, processes=2, unknown=0.25)
        random = Random(seed)
        times = random.sample([(each.invoked, each.invoked + 3) for each in operations], len(operations))
        operations = [
            each._replace(invoked=invoked, returned=inf if each.status is UNKNOWN else returned)
            for each, (invoked, returned) in zip(operations, times, strict=True)
        ]
        model = Collections({key for each in operations for key in each.keys}, operations)
        choices = [
            [each._replace(result=member) for member in MEMBERS]
            if (each.kind, each.status) == ("SPOP", UNKNOWN)
            else [each]
            for each in operations
        ]
        expected = any(brute_force.is_linearizable(chosen, model) for chosen in product(*choices))
        assert is_rejected(operations) is not expected, operations
        outcomes[expected] += 1
    assert min(outcomes[True], outcomes[False]) >= 5


def test_a_log_that_loses_repeats_or_misplaces_any_kind_of_write_is_rejected(run: Run) -> None:
    operations, log = run
    writes = {(each.kind, each.keys[0][:1]): each for each in operations if each.status is OK and may_write(each)}
    assert len(writes) > 30
    for write in writes.values():
        seq, entry = log[write.seq - 1]
        assert not collection_log.check(operations, [*log[: seq - 1], (seq, ("NOOP",)), *log[seq:]]).is_linearizable
        assert not collection_log.check(operations, [*log, (len(log) + 1, entry)]).is_linearizable, write
        failed = [each._replace(status=FAIL) if each is write else each for each in operations]
        assert "it failed" in collection_log.check(failed, log).text
        if entry[0] == "IN":
            assert not collection_log.check(operations, [*log[: seq - 1], (seq, entry[2]), *log[seq:]]).is_linearizable


def test_flushdb_empties_only_its_database(run: Run) -> None:
    operations, log = run
    before = collection_log.state_after(log)
    flushed = [*log, (len(log) + 1, ("IN", 3, ("FLUSHDB",)))]
    keys = tuple(key for key in before if key.startswith(b"3/"))
    assert keys
    assert collection_log.state_after(flushed).keys() == before.keys() - set(keys)
    assert "no write explains" in collection_log.check(operations, flushed).text
    flush = Operation("flush", "FLUSHDB", keys, (), 10**6, 10**6, OK, b"OK", len(flushed))
    assert collection_log.check([*operations, flush], flushed).is_linearizable


def test_the_log_check_of_strings_sees_only_database_0() -> None:
    write = Operation(0, "SET", b"k", b"v", 0, 1, OK, b"OK", 1)
    read = Operation(0, "GET", b"k", None, 2, 3, OK, b"v", 4)
    others = [("IN", 3, ("SET", b"k", b"w")), ("IN", 3, ("FLUSHDB",)), ("PUBLISH", b"k", b"w")]
    log = list(enumerate([("SET", b"k", b"v"), *others], 1))
    assert witness.check([write, read], log).is_linearizable
    assert "no write explains" in witness.check([write, read], [*log, (5, ("FLUSHDB",))]).text


# Written histories


def parse(text: str) -> History:
    """Steps are separated by `;` and follow each other. Operations of one step are separated by `|` and overlap.

    An operation is `KIND keys arguments -> result`. The result `?` is an unknown outcome, and `[...]` is an array."""
    operations = []
    for time, step in enumerate(text.split(";")):
        for part in step.split("|"):
            request, _, reply = (each.strip() for each in part.partition("->"))
            kind, names, *arguments = request.split()
            keys = tuple(b"0/" + name.encode() for name in names.split(","))
            key = keys if len(keys) > 1 else keys[0]
            operation = Operation(len(operations), kind, key, (*map(str.encode, arguments),), time, inf, UNKNOWN)
            if reply != "?":
                operation = operation._replace(returned=time + 0.5, status=OK, result=parse_result(reply))
            operations.append(operation)
    return operations


def parse_result(text: str) -> Any:
    if text.startswith("["):
        return tuple(text[1:-1].encode().split())
    return None if text == "nil" else int(text) if text.isdigit() else text.strip("'").encode()


TWO = "RPUSH q a -> 1; RPUSH q b -> 2;"
PAIR = "SADD s a b -> 2;"
SCORES = "ZADD z 1 a -> 1; ZADD z 2 b -> 1;"
ENTRIES = "XGROUP x -> OK; XADD x a -> 1-0; XADD x b -> 1-1;"
READ = "XREADGROUP x COUNT 1 ->"
CASES = {
    "list: lost": (TWO + "LPOP q -> a; LPOP q -> {}", "b", "nil"),
    "list: duplicate": (TWO + "LPOP q -> a | BLPOP q 1 -> [q {}]", "b", "a"),
    "list: reordered": (TWO + "LRANGE q -> [{}]", "a b", "b a"),
    "list: stale": (TWO + "RPOP q -> b; LLEN q -> {}", "1", "2"),
    "list: move loses": (TWO + "BLMOVE q,r LEFT RIGHT 1 -> ?; LRANGE q -> [b]; LRANGE r -> [{}]", "a", ""),
    "list: move copies": (TWO + "LMOVE q,r LEFT RIGHT -> ?; LRANGE r -> [a]; LRANGE q -> [{}]", "b", "a b"),
    "list: unknown pop runs twice": (TWO + "BLPOP q 1 -> ?; LLEN q -> 2; LLEN q -> {}", "1", "0"),
    "list: unknown push is undone": ("LPUSH q a -> ?; LLEN q -> 1; LLEN q -> {}", "1", "0"),
    "list: null despite an element": ("RPUSH q a -> 1 {} BLPOP r,q 1 -> nil", "|", ";"),
    "list: null during a move": ("RPUSH q a -> 1; LMOVE q,r LEFT LEFT -> a | BLPOP {} 1 -> nil", "q", "q,r"),
    "list: wrong key first": ("RPUSH q a -> 1; RPUSH r b -> 1; BLPOP r,q 1 -> [{}]", "r b", "q a"),
    "set: lost": (PAIR + "SMEMBERS s -> [{}]", "a b", "a"),
    "set: duplicate": (PAIR + "SPOP s -> b | SPOP s -> {}", "a", "b"),
    "set: stale": (PAIR + "SREM s a -> 1; SMEMBERS s -> [{}]", "b", "a b"),
    "set: unknown pop takes two": (PAIR + "SPOP s -> ?; SMEMBERS s -> [{}]", "b", ""),
    "set: unknown pop changes its choice": (PAIR + "SPOP s -> ?; SMEMBERS s -> [a]; SMEMBERS s -> [{}]", "a", "b"),
    "sorted set: lost": (SCORES + "ZPOPMIN z -> [a 1]; BZPOPMIN z 1 -> {}", "[z b 2]", "nil"),
    "sorted set: duplicate": (SCORES + "ZPOPMIN z -> [a 1] | ZPOPMIN z -> [{}]", "b 2", "a 1"),
    "sorted set: reordered": (SCORES + "ZPOPMIN z -> [{}]", "a 1", "b 2"),
    "sorted set: stale": (SCORES + "ZINCRBY z 2 a -> '3'; ZRANGE z -> [{}]", "b 2 a 3", "a 1 b 2"),
    "sorted set: unknown increment runs twice": ("ZINCRBY z 2 a -> ?; ZRANGE z -> [a {}]", "2", "4"),
    "stream: lost": (ENTRIES + READ + " [x 1-0 field a];" + READ + " {}", "[x 1-1 field b]", "nil"),
    "stream: duplicate": (ENTRIES + READ + " [x 1-0 field a] |" + READ + " [x {}]", "1-1 field b", "1-0 field a"),
    "stream: reordered": (ENTRIES + "XADD x c -> {}", "10-0", "0-9"),
    "stream: stale": (ENTRIES + "XLEN x -> {}", "2", "1"),
    "stream: id changes": ("XADD x a -> ?; XRANGE x -> [5-0 field a]; XRANGE x -> [{} field a]", "5-0", "6-0"),
    "stream: unknown add runs twice": ("XADD x a -> ?; XLEN x -> {}", "1", "2"),
    "stream: entry is skipped": (ENTRIES + "{} " + READ + " [x 1-1 field b]", READ + " ?;", ""),
}
"""A history with a blank, then what makes it correct and what makes it wrong."""


@pytest.mark.parametrize(("template", "correct", "wrong"), CASES.values(), ids=CASES)
def test_one_wrong_detail_is_rejected(template: str, correct: str, wrong: str) -> None:
    assert str(collection_models.check(parse(template.format(correct)))) == "linearizable"
    assert is_rejected(parse(template.format(wrong)))
