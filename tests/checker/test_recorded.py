"""Tests the black-box checker on recorded histories with known verdicts."""

from __future__ import annotations

import json
import re
import zipfile
from collections.abc import Iterator
from math import inf
from pathlib import Path
from typing import Any

import pytest

from tests.checker import linearizable
from tests.checker.history import FAIL, OK, UNKNOWN, History, Operation, Status
from tests.checker.models import Cas, Text
from tests.checker.verdict import Outcome

with zipfile.ZipFile(Path(__file__).with_name("recorded") / "histories.zip") as archive:
    RECORDED = {name: archive.read(name).decode() for name in archive.namelist()}
VERDICTS: dict[str, bool] = json.loads(RECORDED["verdicts.json"])

JEPSEN = re.compile(r"INFO +jepsen\.util - (\d+)\s+:(\w+)\s+:(\w+)\s+(.*)")
PORCUPINE = re.compile(r'\{:process (\d+), :type :(\w+), :f :(\w+), :key "(.*)", :value (?:nil|"(.*)")\}')
STATUS_OF = {"ok": OK, "fail": FAIL, "info": UNKNOWN}

Event = tuple[str, str, str, str, Any]  # process, event type, kind, key, value


def jepsen_events(text: str) -> Iterator[Event]:
    for process, event, kind, words in JEPSEN.findall(text):
        yield process, event, kind, "register", _value(words)


def _value(words: str) -> Any:
    if words in ("nil", ":timed-out"):
        return None
    numbers = tuple(int(word) for word in words.strip("[]").split())
    return numbers if words.startswith("[") else numbers[0]


def porcupine_events(text: str) -> Iterator[Event]:
    for process, event, kind, key, value in PORCUPINE.findall(text):
        yield process, event, kind, key, value.encode()


def history_of(events: Iterator[Event]) -> History:
    """Build a history that uses line numbers as times."""
    operations: dict[int, Operation] = {}
    in_flight: dict[str, int] = {}
    for time, (process, event, kind, key, value) in enumerate(events):
        if event == "invoke":
            in_flight[process] = time
            operations[time] = Operation(process, kind, key, value, time, inf, UNKNOWN)
        else:
            invoked = in_flight.pop(process)
            status, result = _outcome(STATUS_OF[event], kind, value)
            returned = inf if status is UNKNOWN else time
            operations[invoked] = operations[invoked]._replace(returned=returned, status=status, result=result)
    return list(operations.values())


def _outcome(status: Status, kind: str, value: Any) -> tuple[Status, Any]:
    if kind == "cas" and status is not UNKNOWN:
        return OK, status is OK  # A failed CAS is a result: the register held a different value.
    return status, value if kind in ("read", "get") else None


@pytest.mark.parametrize("name", VERDICTS)
def test_recorded_history_gets_its_known_verdict(name: str) -> None:
    text = RECORDED[name]
    is_jepsen = name.startswith("jepsen")
    history = history_of(jepsen_events(text) if is_jepsen else porcupine_events(text))
    assert len(history) == text.count(":invoke")
    verdict = linearizable.check(history, Cas if is_jepsen else Text, seconds_max=20)
    assert verdict.outcome is not Outcome.UNDECIDED
    assert verdict.is_linearizable == VERDICTS[name], verdict
