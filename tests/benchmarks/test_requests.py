"""Tests that the scaling benchmark has a working request for every data command. Nothing is timed."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks.store.leader import Leader, fold
from benchmarks.store.requests import ALWAYS_FAIL, DATA_COMMANDS, Shape, Workload, types_for
from kvnode.reply import CommandError
from kvnode.store.commands.spec import CommandSpec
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
            assert isinstance(reply, CommandError) == (spec.name in ALWAYS_FAIL), (run, workload.requests, reply)
            leader.roll_back()
        workload.remove(leader)
        assert len(leader.keyspace) == 0


def test_the_fold_of_a_workload_recreates_its_result(tmp_path: Path) -> None:
    (append,) = [spec for spec in DATA_COMMANDS if spec.name == "APPEND"]
    leader, workload = Leader(), Workload(append, "string", Shape(repeats=3, shares_keys=True))
    workload.prepare(leader)
    leader.run_alone(workload.requests)
    folded = fold([*workload.entries, *leader.store.effects], tmp_path)
    assert folded[-1:] == list(effects_of(workload.keys[0], b"1111"))
