"""Generates scripts, documents and replies on both sides of each limit of the bridge."""

from __future__ import annotations

import json
from functools import partial

import msgpack

from kvnode.reply import OK, CommandError, Members, NullArray, Pairs, Reply, Resp3Value, Rows, Status, Verbatim
from tests.support.scripting.fuzzing import Expressions

# `show` describes values exactly, with the order of their keys. `poke` changes a table in ways that reveal its size.
PRELUDE = """
local function show(...)
  local parts = {}
  for i = 1, select('#', ...) do
    local value = select(i, ...)
    local kind = type(value)
    if kind == 'table' then
      local items, has_table_key = {#value .. ''}, false
      for key, item in next, value do
        items[#items + 1], has_table_key = show(key, item), has_table_key or type(key) == 'table'
      end
      if has_table_key then table.sort(items) end   -- The order depends on that key's address.
      parts[i] = '{' .. table.concat(items, ';') .. '}'
    elseif kind == 'number' then parts[i] = string.format('%.17g', value)
    elseif kind == 'string' then parts[i] = #value .. ':' .. value
    else parts[i] = kind == 'boolean' and tostring(value) or kind end
  end
  return table.concat(parts, ',')
end
local function poke(t, ...)
  if type(t) ~= 'table' then return t, ... end
  local before, size = show(t), #t
  t[size + 2] = 1
  local middle = show(t)
  t[size + 4], t.added, t[size] = 2, 3, nil
  return before, middle, t, ...
end
local function nest(value, depth) for i = 1, depth do value = i % 3 == 0 and {k = value} or {value} end return value end
local function many(value, count) local t = {} for i = 1, count do t[i] = value end return t end
local trap = {__index = function() redis.call('INCR', 'trap') end, __len = error, __newindex = error}
"""

SIZES = [0, 1, 15, 16, 31, 32, 255, 256, 8190, 8192, 16_000, 16_383, 16_384, 16_385, 70_000]
COUNTS = [0, 1, 2, 3, 5, 15, 16, 17, 29, 30, 31, 33, 175, 176, 201, 257, 1_010, 1_030]
COMMANDS = """
    SET,k,@ GET,k APPEND,k,@ INCRBYFLOAT,n,@ INCR,n DEL,k,l,h,z,s RPUSH,l,@,@ LRANGE,l,0,-1 LPOP,l,2 HSET,h,@,@
    HGETALL,h HMGET,h,@,@ ZADD,z,@,@ ZRANGE,z,0,-1,WITHSCORES ZPOPMIN,z ZSCORE,z,@ SADD,s,@ SISMEMBER,s,@ TYPE,k ECHO,@
    XADD,x,MAXLEN,3,*,f,@ XRANGE,x,-,+ MGET,k,n,none SELECT,1 NOSUCH GET EVAL,@,0
"""
CONTEXTS = [
    *["return show(@)", "return show(poke(@))", "return show(pcall(function() return poke(@) end))"] * 3,
    "return @",
    "return {@}",
    "local a = {@}\nif a[2] then return show(a) end\nreturn @",
    "return show(xpcall(function() local a = @ return a end, show))",
    "return show(coroutine.wrap(function() coroutine.yield(@) end)())",
    "return show(coroutine.resume(coroutine.create(function() return @ end)))",
    "return setmetatable({}, {__index = function() return show(@) end}).x",
    "return (('ab'):gsub('.', function() return show(@) end))",
    "local function f(n) if n == 0 then return show(@) end return (select(2, pcall(f, n - 1))) end return f(60)",
    "redis.setresp(3) return {show(@), true, false}",
    "cjson.encode_number_precision(3) cjson.decode_max_depth(2) return show(@)",
    "local cjson = cjson.new() local a = show(@) cjson.encode_max_depth(1) return a .. show(pcall(cjson.encode, {{}}))",
    "local held = ('x'):rep(2.2e6) return show(@)",
]


class Cases(Expressions):
    """Extends the generator that compares the libraries with Redis."""

    def string(self) -> str:
        special = r"""'"\\/\b\t\n\f\r'""", r"'\127'", r"'\0'", r"'\200\255'", "'ok'", "'key'"
        repeated = f"({self.pick(*special[:1], *[repr('a')] * 3)}):rep({self.random.choice(SIZES)})"
        return self.pick(*[super().string, self.pick(*special)] * 4, repeated)

    def number(self) -> str:
        edges = "0/0", "-(0/0)", "1e14", "1e14 - 1", "1e17", "1e17 - 16", "-1e17", "0.1", "1e-320", "2^-140", "-33"
        return self.pick(*[super().number] * 3, self.pick(*edges))

    def value(self, depth: int = 3) -> str:
        plain = partial(self.pick, self.small, self.small, self.number, self.string, "true", "false")
        if depth == 0:
            return self.pick(plain, plain, plain, self.scalar, "cjson.null")
        item = partial(self.value, depth - 1)
        key = partial(self.pick, *"abcdefg", self.pick("ok", "err", "map", "double", "[1]", "[2]", "[true]"))
        return self.pick(
            plain,
            plain,
            partial(super().value, depth),
            lambda: f"{{{self.several(item, 0, 4)}}}",
            lambda: f"{{{self.several(plain, 0, 20)}}}",
            lambda: f"{{{self.several(lambda: f'{key()} = {item()}', 1, 5)}}}",
            lambda: self.pick(
                lambda: f"nest({self.value(0)}, {self.random.randint(5, 18)})",
                lambda: f"many({self.value(0)}, {self.random.choice(COUNTS)})",
                lambda: f"setmetatable({{{self.several(plain, 0, 3)}}}, trap)",
                "{[3] = 3, [2] = 2, [1] = 1}",
                "redis",
            ),
        )

    def data(self, depth: int = 3) -> object:
        """Return a value for Python's encoders."""
        random = self.random
        kind = random.randrange(8 if depth else 5)
        if kind == 0:
            return random.choice([None, True, False, 0.5, -0.0, 1e300, float("inf"), float("nan"), random.random()])
        if kind <= 2:
            return max(-(2**63), random.choice([1, -1]) * 2 ** random.randrange(64) + random.randint(-1, 1))
        if kind == 3:
            return "".join(random.choices('abc "\\/\n\té', k=random.randint(0, 6)))
        if kind == 4:
            return "s" * random.choice(SIZES if random.random() < 0.1 else SIZES[:8])
        if kind == 5:
            return {random.choice([f"k{n}"] * 30 + [n]): self.data(depth - 1) for n in range(random.randint(0, 6))}
        if kind == 6:
            return [self.data(depth - 1) for _ in range(random.randint(0, 6))]
        value: object = [random.choice([None, 1, "a", []])] * random.choice(COUNTS)
        for _ in range(random.choice([0, 0, 4, 7, 8, 40])):
            value = random.choice([[value], {"k": value}])
        return value

    def damaged(self, document: bytes) -> bytes:
        random = self.random
        while random.random() < 0.3:
            at = random.randint(0, len(document))
            byte = bytes([random.choice([random.randrange(256), *b'\0 "\\,:]}e-\xc0\xdb\xdd'])])
            document = document[:at] + random.choice([b"", byte]) + document[at + random.choice([0, 1, 10**6]) :]
        return document

    def documents(self) -> list[bytes]:
        """Return a JSON and a MessagePack document, which may be invalid."""
        text = json.dumps(self.data(), ensure_ascii=self.random.random() < 0.1, indent=self.random.choice([None, 1]))
        packed = msgpack.packb(self.data(), use_single_float=False)
        return [self.damaged(text.encode()), self.damaged(packed)]

    def strings(self) -> list[bytes]:
        return [b"%d" % number for number in range(self.random.choice(COUNTS[:5] * 8 + COUNTS))]

    def reply(self, depth: int = 2) -> Reply:
        random = self.random
        kind = random.randrange(6 if depth else 3)
        if kind == 0:
            return b"r" * random.choice(SIZES)
        if kind == 1:
            return random.choice([None, OK, 0, -1, 2**53 + 1, -(2**63), True])
        if kind == 2:
            others = Status("PONG"), CommandError("ERR no"), NullArray(), Verbatim("v"), Resp3Value(b",1.5\r\n", b"1.5")
            return random.choice([*others, "text", {b"a": 1}])
        if kind == 3:
            return [self.reply(depth - 1) for _ in range(random.randint(0, 5))]
        flat: list[Reply] = [random.choice([b"%d" % n, b"%40d" % n, None]) for n in range(random.choice(COUNTS))]
        if kind == 4:
            return flat
        flat = [item or b"" for item in flat[: len(flat) // 2 * 2]]
        pairs = Pairs(flat), Pairs(flat, is_map=True), Pairs(flat, is_nested=True), Rows(flat, lambda *pair: [*pair])
        return random.choice([Members(flat), *pairs])

    def command(self) -> str:
        argument = partial(self.pick, *[self.small, self.number, self.string] * 4, self.scalar)
        words = [argument() if word == "@" else repr(word) for word in self.pick(*COMMANDS.split()).split(",")]
        wide = f"'RPUSH', 'l', unpack(many({argument()}, {self.random.choice(COUNTS)}))"
        return self.pick(*[", ".join(words)] * 12, wide, "unpack({})")

    def call(self) -> str:
        function, arguments = self.random.choice(
            [
                *[(self.pick("redis.call", "redis.pcall"), self.command)] * 4,
                *[("cjson.encode", self.value), ("cmsgpack.pack", self.value)] * 2,
                *[("cjson.decode", "ARGV[1]"), ("cmsgpack.unpack", "ARGV[2]")] * 2,
                ("cjson.decode", self.json),
                ("cjson.decode", lambda: f"cjson.encode({self.value()})"),
                ("cmsgpack.unpack", self.binary),
                ("cmsgpack.unpack", lambda: f"cmsgpack.pack({self.value()})"),
                (
                    self.pick("cjson.encode", "cjson.decode", "cmsgpack.pack", "cmsgpack.unpack"),
                    lambda: self.several(self.scalar, 1, 2),
                ),
            ]
        )
        text = self.pick(arguments)
        return self.pick(
            *[f"{function}({text})"] * 8, f"pcall({function}, {text})", f"coroutine.wrap({function})({text})"
        )

    def script(self) -> str:
        body = self.pick(
            *[lambda: self.pick(*CONTEXTS).replace("@", self.call())] * 8,
            lambda: f"return {self.value()}",
            lambda: f"redis.pcall({self.command()}) return {{{self.several(self.value, 0, 3)}}}",
            "return show(poke(KEYS)) .. show(poke(ARGV))",
        )
        return PRELUDE + body
