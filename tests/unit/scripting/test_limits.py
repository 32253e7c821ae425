"""Tests that scripts over the time or memory limit are aborted, and that the next script runs normally."""

from __future__ import annotations

import re

import pytest

from kvnode.reply import CommandError, Pairs, Reply
from kvnode.scripting.scripts import Scripts
from tests.support.forms import size
from tests.support.scripting.commands import MIB, Commands, TickingClock, run

ENDLESS = r"""
while true do end
while true do pcall(function() while true do end end) end
while true do xpcall(function() while true do end end, function() while true do end end) end
while true do pcall(error, 'x') end
local co = coroutine.wrap(function() while true do end end) co()
while true do local co = coroutine.create(function() while true do end end) coroutine.resume(co) end
local f = coroutine.wrap(function() while true do coroutine.yield() end end) while true do f() end
while true do redis.call('SET', 'a', 'b') end
while true do pcall(redis.call, 'SET', 'a', 'b') end
while true do redis.pcall('NOSUCH') end
return tostring(setmetatable({}, {__tostring = function() while true do end end}))
local t = setmetatable({}, {__lt = function() while true do end end}) return t < t
local t = setmetatable({}, {__index = function() while true do end end}) return t.x
return string.gsub('aaa', 'a', function() while true do end end)
while true do string.gsub('abc', '%w', string.upper) end
local t = {} for i = 1, 1e4 do t[i] = i end while true do table.sort(t, function(a, b) return a > b end) end
local t = {} for i = 1, 1e5 do t[i] = i % 3 end table.sort(t, rawequal)
table.insert({}, -2^31, 1)
return string.find(string.rep('a', 2000), '.-.-b')
return string.match(string.rep('a', 200), string.rep('a*', 20) .. 'b')
return string.gsub(string.rep('a', 1e5), 'a*b', '')
for _ in string.gmatch(string.rep('a', 1e5), 'a*b') do end
return string.find(string.rep('a', 1e7), string.rep('a', 5e6) .. 'b', 1, true)
return load(function() return ' ' end)
return cjson.decode('[' .. string.rep('1,', 1e6) .. '1]')
return cjson.encode(string.rep('\1', 1e6))
return cmsgpack.unpack('\221\0\15\66\64' .. string.rep('\1', 1e6))
local t = {} for i = 1, 100 do t = {t, t} end return cjson.encode(t)
local t = {} for i = 1, 10 do t[i] = t end return cmsgpack.pack(t)
local t = {} for i = 1, 90 do t = {t, t} end return t
""".strip().splitlines()

MEMORY_HOGS = r"""
local s = 'x' while true do s = s .. s end
local s = 'x' while true do pcall(function() s = s .. s end) end
local t = {} while true do t[#t + 1] = string.rep('x', 1e5) .. #t end
local t = {} while true do pcall(function() t[#t + 1] = string.rep('x', 1e5) .. #t end) end
local t = {} for i = 1, 1e8 do t[i] = {} end
local t = {} for i = 1, 1e8 do t[i] = i .. 'x' end
local t = {} for i = 1, 1e8 do t[i] = coroutine.create(function() end) end
local t = {} for i = 1, 1e8 do t[i] = redis.call('GET', 'big') .. i end
return string.gsub(string.rep('a', 1e5), 'a', string.rep('b', 1000))
local s = string.rep('x', 8e6) return s .. s .. s .. s
return cjson.decode('[' .. string.rep('[],', 1e6) .. '[]]')
return cmsgpack.unpack('\221\0\15\66\64' .. string.rep('\144', 1e6))
local t = {} for i = 1, 100 do t = {t, t} end return cjson.encode(t)
local t = {string.rep('x', 1e6)} for i = 1, 10 do t = {t, t} end return cmsgpack.pack(t)
cjson.encode_sparse_array(false, 0) return cjson.encode({[2^31 - 1] = 1})
""".strip().splitlines()

DEEP = r"""
local function f() return 1 + f() end return f()
local function f() return pcall(f) end return f()
local function f() local ok = pcall(f) return ok end while true do f() end
local function f() return coroutine.wrap(f)() end return f()
local t = setmetatable({}, {__index = function(t, k) return t[k + 1] end}) return t[1]
cjson.decode_max_depth(1e9) return cjson.decode(string.rep('[', 1e6))
cjson.encode_max_depth(1e9) local t = {} t.a = t return cjson.encode({1, t})
return xpcall(function() local function f() return 1 + f() end return f() end, function() while true do end end)
""".strip().splitlines()


def next_script_works(scripts: Scripts) -> bool:
    return run("return redis.call('GET', KEYS[1]) .. tostring(#ARGV)", b"k", scripts=scripts) == b"v0"


@pytest.mark.parametrize("text", ENDLESS)
def test_a_script_is_aborted_at_the_time_limit(text: str) -> None:
    scripts = Scripts(40, 64 * MIB, TickingClock())
    with pytest.raises(CommandError) as caught:
        run(text, scripts=scripts)
    assert caught.value.text.startswith("ERR script aborted: it ran for more than 40 ms; raise script_time_max_ms")
    assert next_script_works(scripts)


@pytest.mark.parametrize("text", size(MEMORY_HOGS[::2], MEMORY_HOGS))
def test_a_script_is_aborted_at_the_memory_limit(text: str) -> None:
    scripts = Scripts(40, 16 * MIB, lambda: 0.0)
    call = Commands()
    call.data[b"big"] = bytes(MIB)
    with pytest.raises(CommandError) as caught:
        run(text, scripts=scripts, call=call)
    assert re.match(r"ERR script aborted: it needed more than 8388608 bytes of memory", caught.value.text)
    assert next_script_works(scripts)


@pytest.mark.parametrize("text", DEEP)
def test_a_stack_overflow_aborts_the_script(text: str) -> None:
    """pcall must not catch it, because the hook that enforces the limits cannot run on a full stack."""
    scripts = Scripts(40, 64 * MIB, lambda: 0.0)
    with pytest.raises(CommandError, match="stack overflow"):
        run(text, scripts=scripts)
    assert next_script_works(scripts)


def test_the_clock_is_checked_more_often_as_soon_as_a_string_is_large() -> None:
    """The whole script is shorter than the usual interval between hooks."""
    source = f"local s = '{'x' * 1_000}' {'s = s .. s ' * 12} {'if s < s then end ' * 130}"
    with pytest.raises(CommandError, match="ran for more than"):
        run(source, scripts=Scripts(4, 16 * MIB, TickingClock()))


def test_the_clock_is_checked_more_often_with_large_arguments() -> None:
    scripts = Scripts(40, 16 * MIB, TickingClock())
    with pytest.raises(CommandError, match="ran for more than"):
        scripts.run(scripts.load(b"for i = 1, 2000 do end"), [], [bytes(8 * MIB)], Commands())


@pytest.mark.parametrize("item", ["1", "type"], ids=["success", "error"])
def test_the_clock_is_checked_more_often_again_after_a_codec(item: str) -> None:
    """The final loop is shorter than a codec's interval between hooks."""
    clock = TickingClock(step_s=0.0001)
    scripts = Scripts(1_000, 64 * MIB, clock)
    loop = "local t = os.clock() for i = 1, 500 do end return (os.clock() - t) / 0.0001"
    source = f"pcall(cjson.encode, {{'a', 'b', {item}}}) {loop}"
    readings = scripts.run(scripts.load(source.encode()), [], [bytes(16 * MIB)], Commands())
    assert isinstance(readings, int)
    assert readings > 30


@pytest.mark.parametrize("shape", ["strings", "integers", "arrays", "map"])
@pytest.mark.system
def test_converting_a_large_reply_obeys_the_limits(shape: str) -> None:
    strings: list[Reply] = [b"%d" % number for number in range(400_000)]
    replies: dict[str, Reply] = {
        "strings": strings,
        "integers": [1] * 1_000_000,
        "arrays": [[] for _ in strings],
        "map": Pairs(strings, is_map=True),
    }
    source = b"redis.setresp(3) coroutine.wrap(function() redis.call('X') end)()"
    scripts = Scripts(40, 256 * MIB, TickingClock())
    with pytest.raises(CommandError, match="ran for more than"):
        scripts.run(scripts.load(source), [], [], lambda _command: replies["strings" if shape == "integers" else shape])
    assert next_script_works(scripts)
    # This comes last, because lupa deadlocks if it runs out of memory while it builds a table.
    scripts = Scripts(40, 4 * MIB, lambda: 0.0)
    with pytest.raises(CommandError, match="bytes of memory"):
        scripts.run(scripts.load(source), [], [], lambda _command: replies[shape])
    assert next_script_works(scripts)


def test_short_coroutines_check_the_clock() -> None:
    source = "local function f(n) if n > 0 then coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end end f(6)"
    with pytest.raises(CommandError, match="ran for more than"):
        run(source, scripts=Scripts(20, 16 * MIB, TickingClock()))


def test_time_spent_in_commands_counts_toward_the_limit() -> None:
    now = 0.0

    def call(_command: list[bytes]) -> int:
        nonlocal now
        now += 1.0
        return 1

    scripts = Scripts(2_500, 16 * MIB, lambda: now)
    assert scripts.run(scripts.load(b"return redis.call('X') + redis.call('X')"), [], [], call) == 2
    with pytest.raises(CommandError, match="ran for more than 2500 ms"):
        scripts.run(scripts.load(b"return redis.call('X') + redis.call('X') + pcall(redis.call, 'X')"), [], [], call)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("return string.rep('x', 1e9)", "resulting string too large"),
        ("return string.rep('', 1e18)", "resulting string too large"),
        ("return unpack({}, 0, 2147483647)", "too many results to unpack"),  # past the end of C's stack, in Lua 5.1
        ("return unpack({}, -2147483647, 2147483647)", "too many results to unpack"),
        ("return string.find(string.rep('a', 1e5), string.rep('a?', 1e5))", "pattern too complex"),
        ("return cjson.decode(string.rep('[', 1e5))", "too many nested data structures"),
        ("local t = {} t[1] = t return cjson.encode(t)", "excessive nesting"),
        ("local t = {} t[1] = t return t", "reached lua stack limit"),
        ("return struct.pack(string.rep('b', 1e6))", "format too long"),
        ("function a:b:c:d:e(...) end", "malformed name or parameter list"),
        ("assert(loadstring('function f(' .. ('a,'):rep(1e5) .. '...) end'))", "too long"),
        ("assert(loadstring(string.rep('x=1 ', 1e6)))", "too long"),
        ("assert(loadstring('\\27Lua'))", "loading bytecode is not allowed"),
        ("\x1bLua", "loading bytecode is not allowed"),
    ],
)
def test_input_that_would_crash_lua_is_refused(text: str, error: str) -> None:
    with pytest.raises(CommandError, match=re.escape(error)):
        run(text)


@pytest.mark.parametrize("megabytes", size([9], [1, 3, 6, 9, 12, 15]))
def test_replies_and_arguments_either_fit_or_abort_the_script(megabytes: int) -> None:
    """Lua would exit the process if it ran out of memory while Python passes it a value."""
    scripts = Scripts(40, 16 * MIB, lambda: 0.0)
    call = Commands()
    call.data[b"big"] = bytes(megabytes * MIB)
    outcomes = set()
    for held in range(0, 16_000_000, size(7_600_000, 1_900_000)):
        for item in ("('x'):rep(1e5) .. i", "{i}"):
            text = f"local t, i = {{}}, 0 while collectgarbage('count') < {held / 1024} do i = i + 1 t[i] = {item} end"
            try:
                reply = run(f"{text} return #redis.call('GET', 'big') + 0 * #t", scripts=scripts, call=call)
                assert reply == megabytes * MIB
                outcomes.add("whole")
            except CommandError as error:
                outcomes.add(error.text[:19])
            assert next_script_works(scripts)
    assert outcomes <= {"whole", "ERR script aborted:"}
    assert "whole" in outcomes
    with pytest.raises(CommandError, match="bytes of memory"):
        scripts.run(scripts.load(b"return 1"), [bytes(40 * MIB)], [], call)
    assert next_script_works(scripts)


@pytest.mark.parametrize("use", ["redis.call('X', unpack(t))", "{t, t}"])
def test_the_copies_of_a_repeated_string_count_toward_the_limit(use: str) -> None:
    source = f"local t, s = {{}}, ('x'):rep(4e5) for i = 1, 29 do t[i] = s end return {use}"
    with pytest.raises(CommandError, match="bytes of memory"):
        run(source, scripts=Scripts(40, 4 * MIB, lambda: 0.0))


def test_ordinary_use_of_limited_functions_works() -> None:
    text = """
        local function log(level, text, ...) return select('#', ...) end
        local function all(...) return string.format('%s %s %s %s', 'a', 'b', 'c', ...) end
        local long = string.rep('ab ', 50000)
        local strings = 0
        for _ in string.gmatch(long, '%w+') do strings = strings + 1 end
        local sorted = {}
        for i = 1, 1000 do sorted[i] = (i * 7) % 1000 end
        table.sort(sorted)
        return {log(1, 'x', 2, 3), all('d'), strings, #long:upper(), sorted[1], sorted[1000], #long:gsub('%s+', '')}
    """
    assert run(text) == [2, b"a b c d", 50_000, 150_000, 0, 999, 100_000]


@pytest.mark.system
def test_the_most_arguments_that_a_request_may_have_reach_the_script() -> None:
    """The clock advances at each reading, so this fails if passing the arguments reads it for every few of them."""
    scripts = Scripts(250, 16 * MIB, TickingClock(step_s=0.00001))
    sha = scripts.load(b"return {#KEYS, KEYS[#KEYS], #ARGV, ARGV[1], ARGV[#ARGV]}")
    strings = [b"%d" % number for number in range(262_000)]
    assert scripts.run(sha, strings[:1_500], strings[1_500:], Commands()) == [
        1_500,
        b"1499",
        260_500,
        b"1500",
        b"261999",
    ]


def test_passing_arguments_has_its_own_time_limit() -> None:
    scripts = Scripts(40, 16 * MIB, TickingClock())
    with pytest.raises(CommandError, match="passing its 262000 keys and arguments took more than 400 ms"):
        scripts.run(scripts.load(b"return 1"), [], [b"%d" % number for number in range(262_000)], Commands())
    assert next_script_works(scripts)
