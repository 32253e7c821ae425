"""Tests the rewriting of functions that have more named parameters before `...` than Lua 5.1 can call safely."""

import pytest

from kvnode.net.replies import encode
from kvnode.reply import CommandError
from kvnode.scripting.scripts import Scripts
from kvnode.scripting.source import safe_code
from tests.support.scripting.commands import Commands

MANY = ", ".join(f"p{number}" for number in range(50))
SOURCES = [
    "local function f(a, b, c, d, ...) return {a, d, select('#', ...), ...} end return {f(1, 2, 3, 4, 5, nil), f(1)}",
    "local t = {n = 7} function t:f(a, b, c, ...) return self.n, c, ... end return {t:f(1, 2, 3, 4)}",
    "local f = function(a, b, --[[ , end ]] c, -- ,\n d, ...) return 'end', [[if]], d end return {f(1, 2, 3, 4)}",
    "local function f(a, b, c, d, ...) return arg.n, arg[1] end return {f(1, 2, 3, 4, 5, 6)}",
    "local function f(a, b, c, d, ...) if a == 0 then return ... end return f(a - 1, b, c, d, ...) end "
    "return f(30000, 2, 3, 4, 5)",
    "local function f(a, b, c, d, ...) for i = 1, 2 do if i == 1 then a = a + 1 elseif d then repeat do end until a "
    "end end return function(e, f, g, h, ...) return a + h + ... end end return f(1)(1, 2, 3, 4, 5)",
    "local function f(a, b, c, d, ...)\n\nerror('here')\nend\nf()",
    "local function f(a, b, c, d, ...) coroutine.yield(d) end return coroutine.wrap(f)(1, 2, 3, 4)",
    "return loadstring('return function(a, b, c, d, ...) return d, ... end')()(1, 2, 3, 4)",
    "local function f(a, b, c, d, ...) return",
    f"local function f({MANY}, ...) return {{{MANY}, ...}} end return {{f(), f(('x'):rep(52):byte(1, -1))}}",
]


def test_rewritten_functions_behave_as_in_redis(redis):
    scripts = Scripts(1_000, 1 << 24, float)
    for source in SOURCES:
        try:
            reply = scripts.run(scripts.load(source.encode()), [], [], Commands())
        except CommandError as error:
            reply = error
        assert encode(reply, 2) == redis.run("EVAL", source, 0), source


@pytest.mark.parametrize(
    ("code", "safe"),
    [
        (b"--\rfunction f(a,b,c,d,...) end", b"--\rfunction f(a,b,c,...) return (function(d,...) end)(...) end"),
        (b"function t:f(a,--[[(]]b,c,...) end", b"function t:f(a,--[[(]]b,...) return (function(c,...) end)(...) end"),
        (b"function f(a,b,c,...) end function g(a,b,c,d) end return 'function(a,b,c,d,...) end'", None),
    ],
)
def test_lua_never_gets_four_named_parameters_before_the_dots(code, safe):
    assert safe_code(code) == (safe or code)
