"""Tests that the scaling benchmark has a working request for every data command. No time is checked."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks.cases.collection_growth import measure_type
from benchmarks.store.leader import Leader, fold
from benchmarks.store.requests import DATA_COMMANDS, USES_UP_ELEMENTS, Shape, Workload, types_for
from kvnode.reply import CommandError
from kvnode.store.execution.spec import CommandSpec
from kvnode.store.types.registry import effects_of

SHAPES = (Shape(), Shape(width=3), Shape(repeats=3))


@pytest.mark.parametrize("spec", DATA_COMMANDS, ids=lambda spec: spec.name)
def test_the_generated_requests_succeed_in_every_mode(spec: CommandSpec) -> None:
    leader = Leader()
    runs = [leader.run_alone, leader.run_in_multi, *([] if spec.group == "scripting" else [leader.run_in_script])]
    for workload in [Workload(spec, type_, shape) for type_ in types_for(spec) for shape in SHAPES]:
        workload.prepare(leader)
        for run in runs:
            reply = run(workload.requests)
            assert not isinstance(reply, CommandError), (run, workload.requests, reply)
            leader.roll_back()
        workload.remove(leader)
        assert len(leader.keyspace) == 0


@pytest.mark.parametrize(
    "spec", [spec for spec in DATA_COMMANDS if USES_UP_ELEMENTS.search(spec.name)], ids=lambda spec: spec.name
)
def test_repeated_removals_from_one_key_each_find_an_element(spec: CommandSpec) -> None:
    leader, workload = Leader(), Workload(spec, types_for(spec)[0], Shape(repeats=30, shares_keys=True))
    workload.prepare(leader)
    leader.run_alone(workload.requests)
    assert len(leader.store.effects) == 30


@pytest.mark.parametrize(
    ("type_", "commands"),
    [("list", {"LPUSH", "RPOP"}), ("set", {"SADD", "SPOP"}), ("zset", {"ZADD", "ZPOPMIN"}), ("stream", {"XADD"})],
)
def test_collections_keep_their_size_while_they_are_measured(type_: str, commands: set[str]) -> None:
    """`measure_type` raises an error if a size changes."""
    memory, *times = measure_type(type_, size=1100, rounds=1, batches=2)
    assert memory.figures["counted_bytes"] > 16
    assert {sample.work for sample in times} == {f"{command}/{size}" for command in commands for size in (1000, 1100)}


def test_the_fold_of_a_workload_recreates_its_result(tmp_path: Path) -> None:
    (append,) = [spec for spec in DATA_COMMANDS if spec.name == "APPEND"]
    leader, workload = Leader(), Workload(append, "string", Shape(repeats=3, shares_keys=True))
    workload.prepare(leader)
    leader.run_alone(workload.requests)
    folded = fold([*workload.entries, *leader.store.effects], tmp_path)
    assert folded[-1:] == list(effects_of(workload.keys[0], b"1111"))
