"""The argument values for generated commands. The pools are small, so that commands often use the same keys."""

from __future__ import annotations

from hashlib import sha1

KEYS = (b"a", b"b", b"c", b"d", b"two words", b"")
INTEGERS = (
    b"0",
    b"0",
    b"1",
    b"1",
    b"2",
    b"3",
    b"10",
    b"-1",
    b"-2",
    b"-100",
    b"9223372036854775807",
    b"-9223372036854775808",
)
ODD_NUMBERS = (
    *(
        b"",
        b" 1",
        b"1 ",
        b"+1",
        b"01",
        b"-0",
        b"--1",
        b"0x",
        b"1_0",
        b"1e3",
        b"1.",
        b".5",
        b"1.5",
        b"-25e-2",
        b"3.0",
    ),
    *(b"nan", b"inf", b"-Infinity", b"1e5000", b"5e-324", b"9223372036854775808", b"-9223372036854775809"),
    b"1" * 30,
)
NUMBERS = (b"0", b"1", b"-1", b"2.5", b"0.1", b"1e3", b"-3.0e-2", b"1e17", b"inf", b"-inf")
VALUES = (
    *(b"", b"0", b"1", b"-5", b"10", b"2.5", b"9223372036854775807", b"-9223372036854775808"),
    *(b"abc", b"hello", b"two words", b"\x00\xff\r\n\x80", "é…".encode(), b"y" * 44, b"y" * 45, b"long " * 30),
    *ODD_NUMBERS,
)
MEMBERS = (b"f", b"g", b"h", b"1", b"2.5", b"", b"a field", b"\xff\x00", b"f\xf5g\xf6\xf71")
"""The last has the bytes that a packed collection escapes."""
DATABASES = (b"0", b"1", b"1", b"16", b"-1", b"x")
PATTERNS = (b"*", b"?", b"[a-c]", b"[^a]*", b"t*s", b"\\a", b"", b"[", b"nothing")
SCRIPTS = (
    b"return 1",
    b"return {1, 'a', false, true, {2.9}, nil, 3}",
    b"return {KEYS, ARGV, #ARGV}",
    b"return redis.call('GET', KEYS[1])",
    b"return redis.call('SET', KEYS[1], ARGV[1])",
    b"return redis.call('INCR', KEYS[1]) + redis.call('INCR', KEYS[1])",
    b"return redis.pcall('INCR', KEYS[1])",
    b"return redis.error_reply('MINE it is')",
    b"return redis.status_reply('FINE')",
    b"return nonsense(",
)
LIBRARIES = tuple(
    b"#!lua name=%b\nredis.register_function{function_name='%b', flags={%b}, callback=function(KEYS, ARGV) %b end}"
    % (library, function, flags, script.replace(b"[1]", b"[1] or ''"))
    for script in SCRIPTS[2:]
    for library, function, flags in ((b"one", b"f", b""), (b"one", b"g", b"'no-writes'"), (b"two", b"G", b""))
)
"""No function passes nil to a command, because Redis 7.4.7 would crash at the next FUNCTION FLUSH."""

BY_NAME = {
    "BLOCK": (b"1", b"2", b"-1", b"x"),  # 0 would block forever
    "bit": (b"0", b"1", b"1", b"2"),
    "consumer": (b"c1", b"c1", b"c2", b""),
    "cursor": (b"0", b"0", b"0", b"x"),
    "db": DATABASES,
    "destination-db": DATABASES,
    "element": MEMBERS,
    "encoding": (b"u8", b"i8", b"u4", b"i16", b"u63", b"i64", b"u64", b"i0", b"x"),
    "field": MEMBERS,
    "group": (b"g1", b"g2"),
    "integer index": (*DATABASES, b"2", b"-2"),
    "id": (b"0", b"1-1", b"1-2", b"2-0", b"3", b"0-0", b"$", b">", b"+", b"x"),
    "latitude": (b"38.1", b"38.1", b"37.5", b"0", b"-70", b"85.05112878", b"86"),
    "longitude": (b"13.4", b"13.4", b"15", b"0", b"-180", b"180", b"181"),
    **dict.fromkeys(("radius", "width", "height"), (b"0", b"100", b"200.5", b"5000", b"1e6", b"inf", b"-1")),
    "double max": (b"+inf", b"5", b"(2.5", b"x"),
    "double min": (b"-inf", b"0", b"(1", b"x"),
    **dict.fromkeys(("member", "member1", "member2"), MEMBERS),
    "min-idle-time": (b"0", b"0", b"100000", b"x"),
    "offset": (b"0", b"1", b"7", b"8", b"100", b"#1", b"-1", b"4294967296", b"x"),  # larger valid ones waste memory
    "operation": (b"AND", b"or", b"XOR", b"NOT", b"NAND"),
    "function": (b"f", b"f", b"g", b"x"),
    "function-code": LIBRARIES,
    "library-name": (b"one", b"two", b"ONE"),
    "library-name-pattern": (b"*", b"O*", b"x"),
    "script": SCRIPTS,
    "sha1": (*(sha1(script).hexdigest().encode() for script in SCRIPTS), b"0" * 40, b"x"),
    "string end": (b"+", b"+", b"-1", b"2", b"1-2"),
    "string max": (b"+", b"+", b"[g", b"(g", b"-", b"x"),
    "string min": (b"-", b"-", b"[f", b"(f", b"+", b"x"),
    "string start": (b"-", b"-", b"0", b"1", b"(1", b"[f"),
    "string stop": (b"+", b"-1", b"2", b"(5", b"[h"),
    "timeout": (b"0.001", b"0.002", b"-1", b"x"),  # 0 would block forever
    "type": (b"string", b"HASH", b"list", b"set", b"zset", b"stream", b"nonsense"),
}
"""Pools selected by an argument's name, type and name, or token. Other arguments use the pool for their type."""

NOT_TIMES = (b"0", b"-1", *ODD_NUMBERS, b"9223372036854775807", b"-9223372036854775808", b"9223372036854775")
"""TTL arguments that are invalid or already expired."""
