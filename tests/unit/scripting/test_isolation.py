"""No script affects the next one."""

from __future__ import annotations

from contextlib import suppress

import pytest

from kvnode.reply import CommandError
from kvnode.scripting.clock import ScriptClock
from kvnode.scripting.host import ScriptHost
from kvnode.scripting.machine import Machine
from kvnode.scripting.scripts import Scripts
from kvnode.scripting.source import Script
from tests.support.scripting.commands import MIB, Commands, run

# It holds 6.5 of the 8 MiB that a script may keep under a limit of 16 MiB.
NEEDS_MEMORY = "local t, s = {}, ('x'):rep(1e5) for i = 1, 65 do t[i] = s .. i end for i = 1, 1000 do end return #t"


def test_large_arguments_are_released() -> None:
    scripts = Scripts(40, 16 * MIB, lambda: 0.0)
    sha = scripts.load(b"for i = 1, 1000 do end return #ARGV[1] + #ARGV[2]")
    for _ in range(2):
        assert scripts.run(sha, [], [b"a" * 10 * MIB, b"b" * 10 * MIB], Commands()) == 20 * MIB
        assert run(NEEDS_MEMORY, scripts=scripts) == 65


@pytest.mark.parametrize(
    "source",
    [
        "local s = ('x'):rep(7e6) KEYS[1] = s .. s",
        "local s = ('x'):rep(7e6) return s .. s .. s",
        "for i = 1, 1e9 do ARGV[i] = {} end",
        "local t = {} for i = 1, 1e9 do t[i] = coroutine.wrap(function() coroutine.yield() end) t[i]() end",
        "local function f(...) return 1 + f(...) end f(unpack({}, 1, 100))",
        "loadstring('error(1)', ('x'):rep(3e6))()",
        "pcall(error, ('x'):rep(3e6) .. 'stack overflow')",
    ],
)
def test_the_next_script_gets_all_its_memory(source: str) -> None:
    scripts = Scripts(40, 16 * MIB, lambda: 0.0)
    with suppress(CommandError):
        run(source, scripts=scripts)
    assert run("return collectgarbage('count') < 2500", scripts=scripts) == 1
    assert run(NEEDS_MEMORY, scripts=scripts) == 65


@pytest.mark.system
def test_compiled_scripts_take_no_memory_from_the_running_one() -> None:
    machine = Machine(40, 16 * MIB, ScriptClock(lambda: 0.0), ScriptHost())
    scripts = [Script(b"%d" % n, b"return %d, {%b}" % (n, b"function() end," * 10_000)) for n in range(20)]
    for script in scripts:
        machine.compile(script)
        assert machine.run(Script(b"large", NEEDS_MEMORY.encode()), b"large", [], [], Commands()) == 65
    assert machine.run(scripts[0], b"0", [], [], Commands()) == 0
