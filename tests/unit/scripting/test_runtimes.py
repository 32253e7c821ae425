"""Tests that code which is called in turn stays compiled, in as many runtimes as the memory limit allows."""

from __future__ import annotations

import pytest

from kvnode.reply import Reply
from kvnode.scripting import machine
from kvnode.scripting.scripts import Scripts
from tests.support.scripting.commands import MIB, Commands

LIBRARY = b"""#!lua name=lib
local calls, ballast, kept = 0, ('x'):rep(2e5 + %d), nil
redis.register_function('count', function() calls = calls + 1 return ballast and calls end)
redis.register_function('draw', function() return math.random(1e9) end)
redis.register_function('hoard', function() kept = ('x'):rep(3e6) end)
"""
LIBRARIES = [LIBRARY % number for number in range(30)]


@pytest.fixture
def scripts(monkeypatch) -> Scripts:
    monkeypatch.setattr(machine, "COMPILED_BYTES_MAX", MIB)
    return Scripts(1_000, 64 * MIB, lambda: 0.0)


def call_each(scripts: Scripts, name: bytes, count: int = 10) -> list[Reply]:
    return [scripts.run_function(b"%d" % n, LIBRARIES[n], name, [], [], Commands()) for n in range(count)]


def test_libraries_that_fill_several_runtimes_keep_their_variables_until_a_reset(scripts: Scripts) -> None:
    assert [call_each(scripts, b"count") for _ in range(2)] == [[1] * 10, [2] * 10]
    assert len(set(call_each(scripts, b"draw"))) == 10
    assert len(scripts._machine._runtimes) > 1
    scripts.reset_libraries()
    assert len(scripts._machine._runtimes) == 1
    assert call_each(scripts, b"count") == [1] * 10


def test_a_runtime_that_does_not_shrink_is_replaced_alone(scripts: Scripts) -> None:
    call_each(scripts, b"count")
    call_each(scripts, b"hoard", 1)
    assert call_each(scripts, b"count")[::9] == [1, 2]


def test_beyond_the_memory_limit_some_libraries_stay_compiled(scripts: Scripts) -> None:
    scripts.set_limits(1_000, 4 * MIB)
    call_each(scripts, b"count", 30)
    assert set(call_each(scripts, b"count", 30)) == {1, 2}
    assert sum(each.memory.baseline for each in scripts._machine._runtimes) < 5 * MIB


def test_only_scripts_that_run_again_get_more_runtimes(scripts: Scripts) -> None:
    def compilations() -> int:
        before = scripts._machine._last_number
        for number in range(1_100):
            assert scripts.run(scripts.load(b"return %-1000d" % number), [], [], Commands()) == number
        return scripts._machine._last_number - before

    assert (compilations(), len(scripts._machine._runtimes)) == (1_100, 1)
    assert compilations() > 0
    assert compilations() == 0
