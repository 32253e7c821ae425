"""Tests the Lua sandbox: the available globals, state left after a script, and conversion between Lua and Python."""

from __future__ import annotations

from contextlib import suppress

import pytest

from kvnode.reply import CommandError, Reply, Status
from kvnode.scripting.scripts import Scripts
from tests.support.scripting.commands import MIB, Commands, Stop, TickingClock, run, scripts_with

MODIFICATIONS = r"""
tostring = nil
string = 5
KEYS = 5
_G.evil = 1
string.rep = nil
redis.call = nil
rawset(_G, 'evil', 1)
rawset(string, 'rep', nil)
table.insert(string, 1)
setmetatable(_G, {})
setmetatable(redis, nil)
loadstring('evil = 1')()
for name in pairs(redis) do redis[name] = nil end
getmetatable('').__index = nil
getmetatable(redis).__index = nil
""".strip().splitlines()


@pytest.mark.parametrize("text", MODIFICATIONS)
def test_globals_and_libraries_are_read_only(text: str) -> None:
    scripts = scripts_with(16 * MIB)
    with pytest.raises(CommandError):
        run(text, scripts=scripts)
    after = "return {tostring(#KEYS), ('x'):rep(2), redis.call('GET', 'k'), type(rawget(_G, 'evil')), #string}"
    assert run(after, scripts=scripts) == [b"0", b"xx", b"v", b"nil", 0]


def test_a_random_seed_lasts_for_one_script() -> None:
    def numbers(first: str) -> Reply:
        scripts = scripts_with(16 * MIB)
        run(first, scripts=scripts)
        return run("return {math.random(1000), math.random(1000)}", scripts=scripts)

    assert numbers("math.randomseed(7) math.random()") == numbers("return 1")


@pytest.mark.parametrize("ending", ["", "error('x')", "while true do end"])
def test_cjson_options_and_the_protocol_last_for_one_script(ending: str) -> None:
    scripts = Scripts(40, 16 * MIB, TickingClock())
    probe = "return {cjson.encode(1.25), cjson.decode_max_depth(), redis.call('GET', 'none'), true}"
    with suppress(CommandError):
        run(f"cjson.encode_number_precision(1) cjson.decode_max_depth(1) redis.setresp(3) {ending}", scripts=scripts)
    assert run(probe, scripts=scripts) == [b"1.25", 1000, None, 1]


def test_scripts_cannot_reach_python_or_the_operating_system() -> None:
    text = """
        local found = {}
        local function visit(value, path, depth)
          if type(value) == 'userdata' and value ~= cjson.null then found[#found + 1] = path end
          if depth > 4 or type(value) ~= 'table' then return end
          for key, item in pairs(value) do visit(item, path .. '.' .. tostring(key), depth + 1) end
          visit(getmetatable(value), path .. '!', depth + 1)
        end
        visit(_G, '_G', 0)
        visit(getmetatable(''), 'string', 0)
        visit(getmetatable(cjson.null), 'null', 0)
        for _, name in ipairs({'python', 'debug', 'io', 'package', 'require', 'dofile', 'loadfile', 'print', 'module',
            'newproxy', 'getfenv', 'setfenv'}) do
          if pcall(function() return _G[name] end) or pcall(loadstring('return ' .. name)) then
            found[#found + 1] = name
          end
        end
        return found
    """
    assert run(text) == []


@pytest.mark.parametrize(
    "text",
    [
        "return redis.call('{}')",
        "return pcall(redis.call, '{}')",
        "return redis.pcall('{}')",
        "while true do pcall(redis.call, '{}') end",
        "return xpcall(function() redis.call('{}') end, function() return 1 end)",
        "return coroutine.resume(coroutine.create(function() redis.call('{}') end))",
        "return tostring(setmetatable({{}}, {{__tostring = function() return redis.call('{}') end}}))",
        "local arguments = {{}} for i = 1, 100 do arguments[i] = i end return redis.call('{}', unpack(arguments))",
    ],
)
@pytest.mark.parametrize(("command", "kind"), [("BUG", ZeroDivisionError), ("STOP", Stop)])
def test_an_internal_exception_aborts_the_script_and_is_raised_unchanged(
    text: str, command: str, kind: type[Exception]
) -> None:
    scripts = scripts_with(16 * MIB)
    call = Commands()
    with pytest.raises(kind):
        run(text.format(command), scripts=scripts, call=call)
    assert len(call.received) == 1
    assert run("return 1", scripts=scripts) == 1


def test_an_exception_from_the_clock_is_raised_unchanged() -> None:
    readings = 0

    def clock() -> float:
        nonlocal readings
        readings += 1
        if readings > 3:
            raise KeyboardInterrupt
        return 0.0

    with pytest.raises(KeyboardInterrupt):
        run("while true do pcall(function() while true do end end) end", scripts=Scripts(40, 16 * MIB, clock))


def test_a_script_cannot_run_another_script() -> None:
    scripts = scripts_with(16 * MIB)
    inner = scripts.load(b"return 1")
    with pytest.raises(CommandError, match="This Redis command is not allowed from script"):
        scripts.run(
            scripts.load(b"return redis.call('X')"), [], [], lambda _command: scripts.run(inner, [], [], Commands())
        )


@pytest.mark.parametrize(
    ("text", "reply"),
    [
        ("return redis.call('PING')", b"PONG"),
        ("return redis.call('SET', 'a', 1.5).ok", b"OK"),
        ("return redis.call('MAP')[2]", 1),
        ("return redis.call('MAP')[4][2].ok .. redis.call('MAP')[4][3].err", b"OKERR inner"),
        ("return redis.call('MAP')[4][1] == false", 1),
        ("redis.setresp(3) return redis.call('MAP').map.f", 1),
        ("redis.setresp(3) return type(redis.call('GET', 'none'))", b"nil"),
        ("return 0/0", -(2**63)),
        ("return {0/0, 2^63, -2^63, -1.5}", [-(2**63), -(2**63), -(2**63), -1]),
        ("return {1, false, 'x'}", [1, None, b"x"]),
        ("return os.clock() >= 0", 1),
    ],
)
def test_replies_are_converted_in_both_directions(text: str, reply: Reply) -> None:
    assert run(text) == reply


def test_line_breaks_in_statuses_and_errors_become_spaces() -> None:
    status = run("return {ok = 'a\\r\\nb'}")
    assert isinstance(status, Status)
    assert status.text == "a  b"
    with pytest.raises(CommandError) as caught:
        run("return {err = 'A b\\nc'}")
    assert caught.value.text == "A b c"


@pytest.mark.parametrize("heap_bytes", [0, 2 * MIB, 9 * MIB])
def test_conversions_do_not_depend_on_the_memory_in_use(heap_bytes: int) -> None:
    source = b"""
        local refused = 0
        for _ = 1, 50 do
          coroutine.wrap(function()
            for _, bad in ipairs({{}, true, type, cjson.null, coroutine.create(function() end), coroutine.running()}) do
              if redis.pcall('X', bad).err then refused = refused + 1 end
            end
          end)()
        end
        return {refused, redis.pcall().err:sub(1, 10), {redis.call('X', 1, 0.5), true, {}}}
    """
    scripts = scripts_with(16 * MIB)
    reply = scripts.run(scripts.load(source), [], [bytes(heap_bytes)], lambda command: [*command, None])
    assert reply == [300, b"ERR Please", [[b"X", b"1", b"0.5", None], 1, []]]


def test_converting_a_result_calls_no_metamethod() -> None:
    call = Commands()
    assert run("return {setmetatable({1}, {__index = function() redis.call('DEL', 'k') end})}", call=call) == [[1]]
    assert not call.received


def test_command_arguments_arrive_unchanged() -> None:
    call = Commands()
    arguments = [b"%d" % number * (number % 7) for number in range(3_000)]
    scripts = scripts_with(64 * MIB)
    text = scripts.load(
        b"redis.pcall('X', unpack(ARGV)) redis.pcall('Y', 1, 2.5, 1e20, '\\0\\255') return {#KEYS, #ARGV}"
    )
    assert scripts.run(text, arguments[:5], arguments, call) == [5, 3_000]
    assert call.received == [[b"X", *arguments], [b"Y", b"1", b"2.5", b"1e+20", b"\0\xff"]]
