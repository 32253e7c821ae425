"""Tests that similar strings reach Lua without a search of their chain, and that Lua still has one copy of each."""

from __future__ import annotations

import os
import time
from random import Random

import pytest
from lupa import lua51

from kvnode.reply import Reply
from kvnode.scripting import interning
from kvnode.scripting.interning import Interner
from kvnode.scripting.scripts import Scripts
from kvnode.store.limits import MIB
from tests.support.forms import size

READ_AT_ONCE = b"return #redis.call('ALL')"
READ_ONE_BY_ONE = b"local t = {} for i = 1, tonumber(ARGV[1]) do t[i] = redis.call('ONE', i) end return #t"

# Lua compares strings by address, so a second copy of a string would differ from the first.
MIXED = b"""
local head, tail, kept, wrong = ARGV[1], ARGV[2], {}, 0
local function made(n) return head .. string.format('%06d', n) .. tail end
math.randomseed(tonumber(ARGV[3]))
for step = 1, tonumber(ARGV[4]) do
  local n, action = math.random(3000), math.random(1000)
  if action <= 750 then
    local read = action <= 700 and redis.call('ONE', n) or coroutine.wrap(redis.call)('SOME', n)[1]
    if kept[n] and kept[n] ~= read then wrong = wrong + 1 end
    kept[n] = read
  elseif action <= 900 then
    if kept[n] and kept[n] ~= made(n) then wrong = wrong + 1 end
    kept[n] = made(n)
  elseif action <= 996 then kept[n] = nil
  elseif action <= 998 then for i = 1, 5000 do local other = step .. ':' .. i end
  else local garbage = string.rep('g', 2e6) end
end
for n, value in pairs(kept) do if value ~= made(n) then wrong = wrong + 1 end end
return wrong
"""


def similar(number: int) -> bytes:
    """Lua hashes every 33rd byte of these strings, and none of the digits."""
    return b"x" * 500 + b"%06d" % number + b"x" * 518


def run(scripts: Scripts, source: bytes, strings: list[bytes], *args: bytes) -> Reply:
    def call(command: list[bytes]) -> Reply:
        if command[0] == b"ALL":
            return list(strings)
        at = int(command[1]) - 1
        return strings[at] if command[0] == b"ONE" else list(strings[at : at + 5])

    return scripts.run(scripts.load(source), [], list(args), call)


def searches_saved(scripts: Scripts) -> int:
    return scripts._machine._get_runtime().memory._interner.searches_saved


@pytest.mark.parametrize("source", [READ_AT_ONCE, READ_ONE_BY_ONE], ids=["at once", "one by one"])
def test_lua_searches_for_few_of_many_similar_strings(source: bytes) -> None:
    scripts = Scripts(1_000, 64 * MIB, lambda: 0.0)
    assert run(scripts, source, [similar(n) for n in range(5_000)], b"5000") == 5_000
    assert searches_saved(scripts) > 4_500


def test_lua_searches_neither_for_similar_arguments_nor_for_strings_that_it_has() -> None:
    source = b"for i = 1, #ARGV do assert(redis.call('ONE', i) == ARGV[i]) end return #ARGV"
    scripts, strings = Scripts(1_000, 64 * MIB, lambda: 0.0), [similar(n) for n in range(900)]
    assert run(scripts, source, strings, *strings) == 900
    assert searches_saved(scripts) > 1_400


@pytest.mark.parametrize("encode", [b"cjson.encode", b"cmsgpack.pack"])
def test_lua_does_not_search_for_similar_output_of_an_encoder(encode: bytes) -> None:
    source = b"""
    local function job(i) return %b({1000 + i, ARGV[1]}) end
    local in_small_heap = job(700)
    local ballast, jobs = ('x'):rep(3e6), {}
    for i = 1, 700 do jobs[i] = job(i) end
    return jobs[700] == in_small_heap
    """
    scripts = Scripts(1_000, 64 * MIB, lambda: 0.0)
    assert run(scripts, source % encode, [], b"x" * 1_000) == 1
    assert searches_saved(scripts) > 350


def test_strings_with_different_hashes_may_share_a_bucket() -> None:
    """Some of 150 hashes fall into one of 1,024 buckets."""
    lua = lua51.LuaRuntime(encoding=None, max_memory=64 * MIB)
    lua.execute(b"collectgarbage('stop')")
    interner, kept, random = Interner(lua), lua.table(), Random(0)
    strings = [similar(n) + tail for tail in [random.randbytes(1_024) for _ in range(150)] for n in range(3)]
    for string in random.choices(strings, k=10_000):
        interner.intern(string)
        kept[string] = True
    assert len(interner._chains) < len(interner._lua_hashes)
    assert sorted(kept) == sorted(strings)


@pytest.mark.parametrize("seed", range(size(3, 5, long=30)))
def test_a_string_that_is_read_equals_the_one_that_the_script_makes(seed: int) -> None:
    """The script also causes collections, and makes the string table grow and shrink."""
    length = Random(seed).choice([256, 1_024, 3_000])
    tail = b"x" * (length // 32 * 3 + 4)  # The digits follow the fourth hashed byte from the end.
    head = b"y" * (length - 6 - len(tail))
    scripts = Scripts(1_000, 256 * MIB, lambda: 0.0)
    strings = [head + b"%06d" % n + tail for n in range(1, 3_001)]
    for _ in range(2):
        assert run(scripts, MIXED, strings, head, tail, b"%d" % seed, b"6000") == 0
    assert searches_saved(scripts) > 1_000


@pytest.mark.parametrize(("name", "value"), [("_API", None), ("GC_PAUSE", 1)])
def test_an_unknown_build_of_lua_is_detected_and_left_alone(name: str, value: int | None, monkeypatch) -> None:
    assert interning.is_supported()
    monkeypatch.setattr(interning, name, value)
    scripts = Scripts(1_000, 64 * MIB, lambda: 0.0)
    assert run(scripts, READ_AT_ONCE, [similar(n) for n in range(500)]) == 500
    assert (interning.is_supported(), searches_saved(scripts)) == (False, 0)


@pytest.mark.timing
@pytest.mark.parametrize("source", [READ_AT_ONCE, READ_ONE_BY_ONE], ids=["at once", "one by one"])
def test_similar_strings_cost_a_small_multiple_of_random_ones(source: bytes) -> None:
    def cpu_seconds(strings: list[bytes]) -> float:
        began = time.process_time()
        assert run(Scripts(1_000, 256 * MIB, lambda: 0.0), source, strings, b"30000") == 30_000
        return time.process_time() - began

    random_s = cpu_seconds([os.urandom(1024) for _ in range(30_000)])
    assert cpu_seconds([similar(n) for n in range(30_000)]) < 10 * random_s


def test_a_string_that_takes_the_address_of_a_collected_one_is_noticed() -> None:
    lua = lua51.LuaRuntime(encoding=None, max_memory=64 * MIB)
    lua.execute(b"collectgarbage('setstepmul', 0) ballast = string.rep('b', 4e6) collectgarbage()")
    interner, kept = Interner(lua), lua.table()
    for number in range(100):
        interner.intern(similar(number))
        kept[number] = similar(number)
    equals_new_string = lua.eval(b"function(t, text) return t.new == text end")
    for number in range(100, 150):
        interner.intern(similar(0))
        interner.intern(similar(number + 1_000))  # Nothing refers to this one, and the next takes its place.
        lua.gccollect()
        kept[b"new"] = kept[number] = similar(number)
        interner.intern(similar(number))
        assert equals_new_string(kept, similar(number))
