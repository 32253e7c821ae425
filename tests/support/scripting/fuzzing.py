"""Seeded differential fuzzers: our pattern matcher against Lua's own, and our other libraries against Redis.

    python -m tests.support.scripting.fuzzing {patterns,libraries} SECONDS [FIRST_SEED]

The generators leave out the deliberate differences that docs/reference/LIMITS.md lists.
"""

from __future__ import annotations

import re
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from functools import partial
from importlib.resources import files
from pathlib import Path
from random import Random

from lupa import lua51

from kvnode.net.replies import RESP2, encode
from kvnode.reply import CommandError
from tests.support.redis_server import Connection, running_redis
from tests.support.scripting.commands import MIB, Commands, scripts_with

CASES_PER_SEED = 1_000

# `show` describes any values exactly, and independently of the order of table keys.
SHOW = """
local function show(...)
  local parts = {}
  for i = 1, select('#', ...) do
    local value = select(i, ...)
    local kind = type(value)
    if kind == 'table' then
      local items = {}
      for key, item in pairs(value) do items[#items + 1] = show(key, item) end
      table.sort(items)
      parts[i] = '{' .. table.concat(items, ';') .. '}'
    elseif kind == 'number' then parts[i] = value ~= value and 'nan' or string.format('%.17g', value)
    elseif kind == 'string' then parts[i] = string.format('%q', value)
    else parts[i] = kind == 'boolean' and tostring(value) or kind end
  end
  return table.concat(parts, ',')
end
"""

MATCH = """
local patterns, arguments = ...
local public, slow = loadstring(patterns, '=kvnode')(function() end, loadstring(arguments)())
local function outcome(ok, ...) return ok and show(...) or 'error ' .. (...):gsub('^.-:%d+: ', '') end
local function all(gmatch, s, p)
  local found, iterator = {}, gmatch(s, p)
  repeat found[#found + 1] = show(iterator()) until found[#found] == ''
  return table.concat(found, ';')
end
local replacements = {show, function() end, {a = 'A', b = false, x = {}, 1.5}, 7}
local function results(library, s, p, by, number)
  return table.concat({
    outcome(pcall(library.find, s, p, number)), outcome(pcall(library.find, s, p, number, true)),
    outcome(pcall(library.match, s, p, number)), outcome(pcall(all, library.gmatch, s, p)),
    outcome(pcall(library.gsub, s, p, replacements[by] or by, number))}, ' | ')
end
return function(...) return results(string, ...), results(public, ...), results(slow, ...) end
"""

CHARACTERS = "aaaabbx10 .$^()[]{}%-*+?\0\n\xff"
PATTERN_ITEMS = """
    %w %d %s %S %a %z %p %. %% %$ %b %f %b() %baa %f[%w] %f[%z] %f[^a] %0 %1 %2 () (a) (.) (.-) (%w+) ((a)b) .* .-
    a* a? $* [ab] [^a] [a-c%d] []] [^]] [%]] [a-] [^ [$] ()()()()()()()()()()()()()()()()
"""
PATTERN_PIECES = [*CHARACTERS, *PATTERN_ITEMS.split()]


def _join(random: Random, pieces: Sequence[str], most: int) -> str:
    return "".join(random.choices(pieces, k=random.randint(0, most)))


def pattern_differences(seed: int) -> Iterator[str]:
    """Compare results and error messages, both of the matcher in Lua and of the functions that scripts call."""
    random = Random(seed)
    sources = [files("kvnode.scripting").joinpath(name).read_bytes() for name in ("patterns.lua", "arguments.lua")]
    compare = lua51.LuaRuntime(encoding=None).execute((SHOW + MATCH).encode(), *sources)
    for _ in range(CASES_PER_SEED):
        pattern = random.choice(["", "", "^"]) + _join(random, PATTERN_PIECES, 6) + random.choice(["", "", "$"])
        subject = _join(random, random.choice([CHARACTERS, "ab()", pattern + "a"]), random.choice([4, 12, 40]))
        by = random.choice([random.randint(1, 4), _join(random, ["x", "%", "%0", "%1", "%2", "%%"], 3).encode()])
        number = random.choice([None, None, None, random.randint(-30, 30) / 2, b"2", 2**32 + 1])
        case = subject.encode("latin-1"), pattern.encode("latin-1"), by, number
        native, public, slow = compare(*case)
        if not native == public == slow:
            yield f"{case}: Lua {native}, public {public}, slow {slow}"


JSON_TOKENS = r'true false null "a" "a": 1.5 1e5 0x1F p2 Infinity inf nan NaN \n \/ \u00e9 \u0000 \ud83d \ude00'
JSON_PIECES = [*'{}[]:,""\\ \t\n\0\x01\x7f\xff-+.eE019x', *JSON_TOKENS.split()]
UNUSUAL_OPTIONS = "i1 i2 i3 I3 i8 I7 I9 I16 c0 c2 Bc0 !2 !4 !3 !0 F 1 \xb2"
STRUCT_OPTIONS = [*"bBhHlLTiIfdxsc<>! ", *UNUSUAL_OPTIONS.split()]
BIT_FUNCTIONS = ["tobit", "bnot", "band", "bor", "bxor", "lshift", "rshift", "arshift", "rol", "ror", "bswap"]


def _quote(text: str) -> str:
    return "'" + "".join(c if " " <= c <= "~" and c not in "'\\" else f"\\{ord(c):03}" for c in text) + "'"


class Expressions:
    """Generates Lua source."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)

    def pick(self, *choices: str | Callable[[], str]) -> str:
        choice = self.random.choice(choices)
        return choice if isinstance(choice, str) else choice()

    def several(self, item: Callable[[], str], least: int, most: int) -> str:
        return ", ".join(item() for _ in range(self.random.randint(least, most)))

    def small(self) -> str:
        return str(self.random.randint(-2, 6))

    def index(self) -> str:
        return self.pick(*[self.small] * 12, "nil", "1.5", "-0.5", "'2'", "'x'", "{}", "false")

    def number(self) -> str:
        power = self.random.choice([5, 7, 8, 15, 16, 31, 32, 51, 53, 63, 64])
        boundary = f"{self.pick('', '-')}2^{power} + {self.small()}"
        fraction = repr(self.random.uniform(-1, 1) * 10 ** self.random.randint(-5, 20))
        return self.pick(self.small, boundary, fraction, self.pick("1/0", "-1/0", "1e300", "2.5", "tonumber('-0')"))

    def string(self) -> str:
        numeric = _quote(_join(self.random, ["1", "0", "0x", "f", "e", ".", "-", " ", "_"], 4))
        return self.pick(numeric, self.binary, f"('a'):rep({self.pick('31', '32', '255', '256')})")

    def binary(self) -> str:
        ranges = [(0, 4), (0, 255), (128, 132), (144, 148), (160, 164), (192, 223)]
        codes = [self.random.randint(*self.random.choice(ranges)) for _ in range(self.random.randint(0, 16))]
        # A MessagePack uint64 stays below 2^63, because Redis reads a larger one as negative.
        return _quote("".join(map(chr, codes)).replace("\xcf", "\xcf\x7f"))

    def scalar(self) -> str:
        return self.pick(*[self.number] * 5, self.string, self.string, self.pick("nil", "true", "false", "{}", "type"))

    def value(self, depth: int = 3) -> str:
        if depth == 0:
            return self.scalar()
        item = partial(self.value, depth - 1)
        return self.pick(
            self.scalar,
            self.scalar,
            lambda: f"{{{self.several(item, 0, 4)}}}",
            lambda: f"{{[{self.pick(self.small, self.string, '1.5', '11', 'true')}] = {item()}}}",
        )

    def json(self) -> str:
        template = self.pick("@", '"@"', "[@]", "[1, @]", '{"a": @}', '{"@": [{}, -2.5e3]}', "{@}", "[1@]")
        return _quote(template.replace("@", _join(self.random, JSON_PIECES, 4)))

    def format(self) -> str:
        text = _join(self.random, STRUCT_OPTIONS, 4)
        is_undefined_in_c = re.search(r"i\d\d|[fdLTIsc].*c0", text)
        return self.format() if is_undefined_in_c else _quote(text)

    def call(self) -> str:
        """Return a library call. It may change the table `t`."""
        indexes = self.several(self.index, 1, 2)
        return self.pick(
            lambda: f"bit.{self.pick(*BIT_FUNCTIONS)}({self.several(self.scalar, 0, 3)})",
            lambda: f"bit.tohex({self.scalar()}, {self.index()})",
            lambda: f"struct.pack({self.format()}, {self.several(self.scalar, 1, 5)})",
            lambda: f"struct.unpack({self.format()}, {self.string()}, {self.pick('nil', '1', '0', '1.5', '{}')})",
            lambda: f"struct.size({self.format()})",
            lambda: f"cjson.encode({self.value()})",
            lambda: f"cjson.decode({self.json()})",
            lambda: f"cjson.decode(cjson.encode({self.value()}))",
            lambda: f"cmsgpack.pack({self.several(self.value, 0, 2)})",
            lambda: f"cmsgpack.unpack(cmsgpack.pack({self.value()}))",
            lambda: f"cmsgpack.{self.pick('unpack', 'unpack_one', 'unpack_limit')}({self.binary()}, {indexes})",
            lambda: f"{self.pick('unpack', 'table.remove', 'table.insert', 'table.concat')}(t, {indexes})",
            lambda: f"table.{self.pick('sort', 'foreach', 'foreachi')}(t, {self.pick('nil', '1', 'rawequal')})",
            lambda: f"string.{self.pick('rep', 'upper', 'lower', 'reverse')}({self.scalar()}, {self.index()})",
            lambda: f"math.randomseed({self.scalar()}), math.random({self.several(self.index, 0, 3)})",
            lambda: f"redis.{self.pick('sha1hex', 'status_reply', 'error_reply')}({self.several(self.scalar, 0, 2)})",
        )

    def script(self) -> str:
        if self.random.random() < 0.1:
            reply = self.pick("@", "{map = {[{1}] = @}}", "{set = {a = @}}", "{1, double = 1.5}", "{ok = 'a', @}")
            return "return " + reply.replace("@", self.value())
        return (
            f"local t = {{{self.several(self.small, 0, 5)}}} "
            f"local ok, text = pcall(function() return show({self.call()}) end) return ok and text .. show(t)"
        )


def library_differences(redis: Connection, seed: int) -> Iterator[str]:
    """Compare results, and whether a call fails. The wording of errors is not compared."""
    expressions = Expressions(seed)
    scripts = scripts_with(16 * MIB)
    redis.run(b"SCRIPT", b"FLUSH")
    for _ in range(CASES_PER_SEED):
        case = expressions.script()
        source = (SHOW + case).encode()
        theirs = redis.run(b"EVAL", source, b"0")
        try:
            ours = encode(scripts.run(scripts.load(source), [], [], Commands()), RESP2)
        except CommandError as error:
            ours = encode(error, RESP2)
        if ours != theirs:
            yield f"{case}: Redis {theirs!r}, kvnode {ours!r}"


def main(target: str, seconds: str, first_seed: str = "0") -> int:
    with ExitStack() as stack:
        differences: Callable[[int], Iterator[str]] = pattern_differences
        if target == "libraries":
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            path = stack.enter_context(running_redis(directory))
            differences = partial(library_differences, stack.enter_context(closing(Connection(path))))
        seed, found, deadline = int(first_seed), 0, time.monotonic() + float(seconds)
        while time.monotonic() < deadline:
            for difference in differences(seed):
                found += 1
                print(f"seed {seed}: {difference}", flush=True)
            seed += 1
    print(f"{(seed - int(first_seed)) * CASES_PER_SEED} cases, {found} differences")
    return int(found > 0)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
