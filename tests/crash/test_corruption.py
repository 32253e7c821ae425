"""Starts a node on each corrupt data directory in corruption_cases.py.

Recovery must start normally, truncate a torn write, wait for repair, continue as a non-voter or refuse to start, as the
table specifies. It must replay only correct records, and `kvnode verify` must predict the outcome.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from kvnode.cli import main
from kvnode.log.errors import DamageError, LogError
from kvnode.log.mark import encode_mark
from kvnode.log.record import Record
from kvnode.log.repair.survey import Outcome
from tests.crash.corruption_cases import CASES, LAST, Case, flip, put, voter_disk
from tests.support.log.memory_disk import MemoryDisk
from tests.support.log.memory_logs import DIRECTORY, open_memory, raws
from tests.support.log.repairable_log import LOG, RECORDS, end_of, identity_of, repair_gaps, survey_log


@pytest.fixture(params=CASES)
def case(request: pytest.FixtureRequest) -> Case:
    return CASES[request.param]


def start(disk: MemoryDisk) -> tuple[Outcome, list[Record]]:
    """Open the log as a starting node does. Return the outcome and the replayed records."""
    seen: list[Record] = []
    before = disk.contents()
    try:
        recovered = open_memory(disk, seen=seen)
    except LogError as error:
        assert disk.contents() == before, "a failed start must not modify the directory"
        return Outcome.HEALS if isinstance(error, DamageError) and error.gaps else Outcome.REFUSES, []
    recovered.log.close()
    if not recovered.identity.may_vote:
        return Outcome.REJOINS, seen
    return Outcome.STARTS if recovered.cut is None else Outcome.CUTS, seen


def test_startup_has_the_expected_outcome(case: Case) -> None:
    disk = case.make()
    outcome, seen = start(disk)
    assert outcome == case.outcome
    if outcome is Outcome.HEALS:
        repair_gaps(disk)
        outcome, seen = start(disk)
        assert outcome == case.then
    if outcome is Outcome.REFUSES:
        return
    assert raws(seen) == raws(RECORDS[: case.good])
    assert identity_of(disk).may_vote == (outcome is not Outcome.REJOINS)
    found = survey_log(disk)
    assert (found.findings, found.outcome(is_alone=False)) == ([], Outcome.STARTS), (
        "the next start must find no problems"
    )


def test_gap_above_the_marker_is_repaired_even_if_the_tail_is_torn() -> None:
    """Treating the gap as a torn write would truncate every record after it and still let the node vote."""
    old_mark = put("mark", encode_mark(end_of(RECORDS[:1])))
    disk = voter_disk(old_mark, flip(2), put(LAST.name, bytes(LOG.file(LAST).data) + b"junk"))
    assert start(disk) == (Outcome.HEALS, [])
    repair_gaps(disk)
    outcome, seen = start(disk)
    assert (outcome, raws(seen)) == (Outcome.CUTS, raws(RECORDS))


def test_verify_predicts_the_startup_outcome(case: Case, tmp_path: Path) -> None:
    """The command reads real files, so the in-memory disk is copied to a temporary directory."""
    for path, data in case.make().contents().items():
        target = tmp_path / Path(path).relative_to(DIRECTORY)
        target.parent.mkdir(exist_ok=True)
        target.write_bytes(data)
        target.chmod(0o600)
    result = CliRunner().invoke(main, ["verify", "--json", str(tmp_path)])
    report = json.loads(result.stdout)
    assert report["start"]["outcome"] == case.outcome
    assert result.exit_code == (case.outcome not in (Outcome.STARTS, Outcome.CUTS))
