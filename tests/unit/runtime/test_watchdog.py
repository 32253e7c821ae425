"""Tests that the watchdog detects a turn that is stuck in code that holds the GIL and has no Python frame."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.system, pytest.mark.skipif(sys.platform != "linux", reason="needs the timers of Linux")]

PRELUDE = """
import asyncio, sys, threading, time
from itertools import repeat
from kvnode.runtime import watchdog
from kvnode.runtime.server_log import make_logger

watchdog.TURN_S_MAX = 1

async def computes_in_a_turn():
    sum(repeat(0))

async def computes_long():
    while time.thread_time() < 2.5:
        pass

def compute_alone():
    sys.setswitchinterval(60)  # This keeps the event loop from running.
    while time.thread_time() < 2.5:
        pass

async def computes_elsewhere():
    await asyncio.to_thread(compute_alone)

async def computes_again_and_again():
    while time.thread_time() < 2.5:
        sum(repeat(0, 100_000))
        await asyncio.sleep(0)

async def wind_up_again_and_again(dog):
    while True:
        dog.wind_up()
        await asyncio.sleep(0.2)

async def run(what, takes_turns=True):
    dog = watchdog.Watchdog(make_logger("A", "info", "logfmt"), lambda: takes_turns)
    dog.start()
    winding = asyncio.create_task(wind_up_again_and_again(dog))
    await what()
    print("lives")

"""


def run(what: str) -> subprocess.CompletedProcess[str]:
    code = f"{PRELUDE}asyncio.run(run({what}))"
    return subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=False)


def test_stuck_turn_terminates_the_process_with_a_stack_trace() -> None:
    done = run("computes_in_a_turn")
    assert (done.returncode, done.stdout) == (1, "")
    line, *stack = done.stderr.splitlines()
    assert "this node has stopped itself: a defect in kvnode" in line
    assert "One event-loop iteration used more than 1 s of CPU time" in line
    assert any("computes_in_a_turn" in frame for frame in stack), "the trace has Python frames"
    assert any("PyEval" in frame for frame in stack), "the trace has C frames"


@pytest.mark.parametrize("what", ["computes_elsewhere", "computes_again_and_again", "computes_long, False"])
def test_watchdog_ignores_cpu_time_outside_a_single_turn(what: str) -> None:
    """The CPU time is used by another thread, by many short turns, or outside any turn."""
    done = run(what)
    assert (done.returncode, done.stdout, done.stderr) == (0, "lives\n", "")
