"""Seeded fuzzers of the C bridge. Each runs in a child process, with a bridge that is compiled for it.

    python -m tests.bridge.fuzzing [--sanitize] [--first SEED] SEEDS

`store` compares replies and log entries with and without the bridge, and `replies` does so for a mock store whose
replies have every type. `memory` makes Lua's allocator fail inside the bridge. `leaks` looks for lost references.
"""

from __future__ import annotations

import gc
import subprocess
import sys
import tempfile
import tracemalloc
from collections.abc import Generator, Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

import click
from lupa import lua51

from kvnode import versions
from kvnode.net.replies import RESP3, encode
from kvnode.reply import OK, CommandAborted, CommandError, Reply
from kvnode.scripting import bridge
from kvnode.scripting.scripts import Scripts
from kvnode.store import running
from kvnode.store.execution.slicing import finish
from kvnode.store.keyspace import KeySpace
from tests.bridge import building
from tests.bridge.cases import PRELUDE, Cases
from tests.support.scripting.commands import MIB
from tests.support.store.hosts import OpenScriptHost, new_evaluation

ROOT = Path(__file__).parents[2]
CASES_PER_SEED = 200
LEAK_ROUNDS_MAX = 30
CHILD = "import sys; from tests.bridge import fuzzing; sys.exit(fuzzing.run_here(*map(int, sys.argv[1:])))"


def engine(may_bridge: bool) -> Scripts:
    return Scripts(1_000, 256 * MIB, lambda: 0.0, host=OpenScriptHost(), may_bridge=may_bridge)


class Store:
    def __init__(self, may_bridge: bool) -> None:
        keyspace = KeySpace()
        keyspace.raise_version(versions.SUPPORTED)
        keyspace.now_ms = 1_800_000_000_000
        self._store = new_evaluation(keyspace)
        self._store.host.scripts = engine(may_bridge)

    def run(self, request: list[bytes]) -> object:
        """Return the reply and the effects."""
        first = len(self._store.effects)
        try:
            reply = running.run(self._store, request, False, True)
            reply = finish(reply) if isinstance(reply, Generator) else reply
        except CommandAborted as error:
            reply = error
        return encode(reply, RESP3), self._store.effects[first:]


def store(seed: int) -> Iterator[str]:
    cases, stores = Cases(seed), [Store(True), Store(False)]
    for _ in range(CASES_PER_SEED):
        source, keys = cases.script(), cases.strings()
        rest = [b"%d" % len(keys), *keys, *cases.documents(), *cases.strings()]
        requests = [[cases.random.choice([b"EVAL"] * 9 + [b"EVAL_RO"]), source.encode(), *rest]]
        if cases.random.random() < 0.1:
            library = f"#!lua name=l\nredis.register_function('f', function(KEYS, ARGV) {source} end)"
            requests = [[b"FUNCTION", b"LOAD", b"REPLACE", library.encode()], [b"FCALL", b"f", *rest]]
        for request in requests:
            yield from _compare(source, *[each.run(request) for each in stores])


def _run_with_mock(scripts: Scripts, source: str, arguments: list[bytes], reply: Reply | Exception) -> object:
    commands = []

    def call(command: list[bytes]) -> Reply:
        commands.append(command)
        if isinstance(reply, Exception):
            raise reply.with_traceback(None)
        return reply

    try:
        return encode(scripts.run(scripts.load(source.encode()), [], arguments, call), RESP3), commands
    except (CommandError, ZeroDivisionError) as error:
        return type(error), str(error), commands


def _mock_case(cases: Cases) -> tuple[str, list[bytes], Reply | Exception]:
    failure = cases.random.choice([None] * 18 + [CommandAborted("ERR aborted"), ZeroDivisionError("a bug")])
    source = cases.pick(cases.script, cases.script, PRELUDE + "return show(poke(redis.call('X')))")
    return source, cases.documents() if "ARGV[" in source else cases.strings(), failure or cases.reply()


def replies(seed: int) -> Iterator[str]:
    cases, engines = Cases(-seed - 1), [engine(True), engine(False)]
    for _ in range(CASES_PER_SEED):
        case = _mock_case(cases)
        yield from _compare(case[0], *[_run_with_mock(each, *case) for each in engines])


def _compare(source: str, with_bridge: object, without: object) -> Iterator[str]:
    if with_bridge != without:
        yield f"{source.removeprefix(PRELUDE)}\n  with the bridge: {with_bridge!r:.600}\n  without: {without!r:.600}"


STARVED = b"""
local bridge, json, packed = open_bridge(newproxy(), function() end), ...
bridge.set_heap_limit(math.huge)
local function work()
  bridge.run_command("X", 1.5, json)
  bridge.json_encode((bridge.msgpack_unpack(packed)))
  bridge.msgpack_pack((bridge.json_decode(json)))
end
local function in_new_coroutine() return (coroutine.resume(coroutine.create(work))) end
return function() return pcall(work) and select(2, pcall(in_new_coroutine)) == true end
"""


def memory(seed: int) -> Iterator[str]:
    """The sandbox keeps the bridge far from the allocator's limit, so this uses a bare runtime."""
    cases, random = Cases(seed), Random(seed)
    for _ in range(CASES_PER_SEED // 20):
        strings = tuple(b"%d" % random.getrandbits(200) for _ in range(20))
        reply = random.choice([strings[::-1], b"r" * 500, True])
        lua = lua51.LuaRuntime(encoding=None, max_memory=0)
        slots = bridge.install(lua, lambda _command, reply=reply: reply)
        work = lua.execute(STARVED, *cases.documents())
        references = sys.getrefcount(strings[0])
        for spare in [*range(1, 8_000, random.randint(50, 150)), 10 * MIB]:
            lua.set_max_memory(0)
            lua.gccollect()
            lua.set_max_memory(lua.get_memory_used() + spare)
            has_finished = work()
        lua.set_max_memory(0)
        slots[bridge.REPLY_SLOT] = None
        if not has_finished or sys.getrefcount(strings[0]) != references:
            yield "the bridge did not recover from a lack of memory"


def _is_growing(counts: list[tuple[int, int]]) -> bool:
    return len(counts) < 2 or any(before < after for before, after in zip(*counts[-2:], strict=True))


def leaks(seed: int) -> Iterator[str]:
    """Repeat the same cases. Python's memory blocks and the references to OK must stop growing."""
    cases, scripts = Cases(seed), engine(True)
    repeated = [_mock_case(cases) for _ in range(CASES_PER_SEED // 4)]
    # What C allocates counts for its caller in machine.py. What it may keep also comes from values.py.
    only_ours = [tracemalloc.Filter(True, f"*/kvnode/scripting/{name}.py") for name in ("machine", "values")]
    counts = []
    tracemalloc.start()
    while len(counts) < LEAK_ROUNDS_MAX and _is_growing(counts):
        for case in repeated:
            with suppress(CommandError):
                _run_with_mock(scripts, *case)
        sys._clear_type_cache()  # It keeps the names of methods that were looked up.
        gc.collect()
        blocks = len(tracemalloc.take_snapshot().filter_traces(only_ours).traces)
        counts.append((blocks, sys.getrefcount(OK)))
    tracemalloc.stop()
    if _is_growing(counts):
        yield f"the memory blocks and references grow: {counts}"


def run_here(first: int, seeds: int) -> int:
    building.load()
    gc.freeze()
    for seed in range(first, first + seeds):
        for fuzzer in (store, replies, memory, leaks):
            for finding in fuzzer(seed):
                print(f"{fuzzer.__name__}, seed {seed}: {finding}")
                return 1
    print(f"{2 * seeds * CASES_PER_SEED} scripts were compared, with no finding.")
    return 0


def run(environment: dict[str, str], first: int, seeds: int) -> int:
    """Run the fuzzers with the result of `building.build`, and return the exit code."""
    return subprocess.run([sys.executable, "-c", CHILD, str(first), str(seeds)], cwd=ROOT, env=environment).returncode


@click.command(help=__doc__)
@click.argument("seeds", type=int)
@click.option("--first", default=0, help="The first seed.")
@click.option("--sanitize", is_flag=True, help="Use AddressSanitizer and UndefinedBehaviorSanitizer.")
def main(seeds: int, first: int, sanitize: bool) -> None:
    with tempfile.TemporaryDirectory() as directory:
        sys.exit(run(building.build(Path(directory), is_sanitized=sanitize), first, seeds))


if __name__ == "__main__":
    main()
