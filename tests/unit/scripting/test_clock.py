"""Tests the cap on a script's elapsed time, and that a running script calls the node's pulse."""

from __future__ import annotations

import pytest

from kvnode.reply import CommandAborted
from kvnode.scripting.clock import READING_AGE_MAX_S, ScriptClock
from kvnode.scripting.scripts import Scripts
from tests.support.scripting.commands import MIB, TickingClock, run


@pytest.mark.parametrize(("limit_ms", "cap_s"), [(40, 2.0), (800, 2.0), (3_000, 7.5), (10_000, 25.0)])
def test_a_script_that_gets_no_cpu_time_is_aborted_at_the_cap_on_elapsed_time(limit_ms: int, cap_s: float) -> None:
    stopwatch = TickingClock(step_s=0.01)
    scripts = Scripts(limit_ms, 16 * MIB, lambda: 0.0, stopwatch)
    with pytest.raises(CommandAborted, match=f"ran for more than {limit_ms} ms"):
        run("while true do end", scripts=scripts)
    assert cap_s < stopwatch() < cap_s + 0.2
    assert run("for i = 1, 10000 do end return 1", scripts=scripts) == 1


def test_the_cpu_time_is_read_again_only_when_the_last_reading_is_old() -> None:
    clock = ScriptClock(TickingClock(step_s=1.0), TickingClock(step_s=READING_AGE_MAX_S * 0.4))
    assert [clock.now() for _ in range(7)] == [1, 1, 1, 2, 2, 2, 3]


@pytest.mark.parametrize("source", ["while true do end", "while true do redis.call('SET', 'a', 'b') end"])
def test_a_script_calls_the_pulse_whenever_it_checks_the_clock(source: str) -> None:
    pulses: list[None] = []
    scripts = Scripts(100, 16 * MIB, TickingClock(step_s=0.001), pulse=lambda: pulses.append(None))
    with pytest.raises(CommandAborted):
        run(source, scripts=scripts)
    assert len(pulses) >= 100
