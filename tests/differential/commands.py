"""Generates random command sequences from a command table, so new commands are covered automatically.

    generator = SequenceGenerator(Random(1), rows)
    generator.sequence(30)      [[b"SET", b"a", b"10", b"px", b"7000000", b"XX"], [b"INCR", b"a"], …]

The results do not depend on the speed of the servers. A key either expires immediately or lives for at least 15
minutes, and the expiry times in a sequence are far apart.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from random import Random

from kvnode.store.execution.spec import CommandSpec
from kvnode.store.execution.syntax import Arg
from tests.differential.arguments import (
    BY_NAME,
    INTEGERS,
    KEYS,
    MEMBERS,
    NOT_TIMES,
    NUMBERS,
    ODD_NUMBERS,
    PATTERNS,
    VALUES,
)

Command = list[bytes]

TIME_STEP_S = 1000
FAR_S = 4_102_444_800
"""The year 2100 as a Unix time. Absolute expiry times are later than this."""
TIMES = {"seconds": 1, "milliseconds": 1000, "unix-time-seconds": 1, "unix-time-milliseconds": 1000}
"""Redis's names for time arguments, with their units per second."""

CLOCK = "*"
"""The XADD ID that depends on the current time."""
WAITING = {"timeout", "BLOCK"}
"""Arguments that could make a command block forever if they were mutated."""
MAY_STORE_DIFFERENT_VALUES = {"SPOP", "INCRBYFLOAT", "HINCRBYFLOAT"}
"""Commands that may store different values on the two servers. Their key is deleted right afterward."""
CLEAR_CACHED_ESTIMATE = rb"""
if redis.pcall('GETRANGE', KEYS[1], 0, 3) == 'HYLL' then redis.call('SETRANGE', KEYS[1], 8, '\0\0\0\0\0\0\0\128') end
"""
"""This script follows PFCOUNT, because only Redis stores the estimate in the counter."""
LONG = "l" * 5_000
"""A collection with this element is not packed."""
FILLS = {
    "geo": ["GEOADD ? 13.36 38.11 f 15.08 37.5 g 13.58 37.31 h 179.9 -70 1"],
    "hyperloglog": ["PFADD ? f g h", "PFADD ? " + " ".join(map(str, range(2_000)))],
    "string": ["SET ? 10", "SET ? hello"],
    "hash": [
        "HSET ? f 1 g 2.5 h abc",
        f"HSET ? f 1 g 2.5 h abc; HEXPIREAT ? {FAR_S} FIELDS 2 f h",
        f"HSET ? f 1 g {LONG} h abc",
    ],
    "list": ["RPUSH ? f g 1 f h 2.5 f", "RPUSH ? 3 1 10 2.5 1", f"RPUSH ? f g 1 f {LONG}"],
    "set": ["SADD ? f g h 1", "SADD ? 1 2 10 -1", f"SADD ? f g 1 {LONG}"],
    "sorted-set": [
        "ZADD ? 0 e 0 f 0 g 0 h",
        "ZADD ? 0 e 1 f 2.5 g 1e17 h",
        "ZADD ? -1 1 -1 2.5 2 f 2 g 3 h",
        f"ZADD ? 0 f 0 g 0 h 0 {LONG}",
    ],
    "stream": [
        "XADD ? 1-1 f 1; XADD ? 1-2 g 2; XADD ? 2-0 h 3; XGROUP CREATE ? g1 0; XGROUP CREATE ? g2 1-1; "
        "XREADGROUP GROUP g1 c1 COUNT 2 STREAMS ? >"
    ],
}
"""Commands that give the key `?` a value for each group. Random commands alone rarely build one of several elements."""


class SequenceGenerator:
    def __init__(self, random: Random, rows: Iterable[CommandSpec]) -> None:
        self._random = random
        self._rows: dict[str, list[CommandSpec]] = {}
        for row in rows:
            self._rows.setdefault(row.group, []).append(row)
        self._times = random.sample(range(1, 500), 499)

    def sequence(self, count: int) -> list[Command]:
        """Return commands mostly from two groups, so that they tend to find keys of the right type."""
        random = self._random
        groups = list(self._rows)
        chosen = random.choices(groups, [len(rows) for rows in self._rows.values()], k=2)
        commands: list[Command] = []
        if random.random() < 0.5:
            commands = [command for key in KEYS[:3] for command in self._fill(key, random.choice(chosen))]
            count += len(commands)
        exec_at = None
        while len(commands) < count:
            if len(commands) == exec_at:
                commands.append([b"EXEC"])
            row = random.choice(self._rows[random.choice(chosen if random.random() < 0.8 else groups)])
            if row.name == "SELECT" and exec_at is not None:
                continue  # kvnode refuses it inside a transaction.
            command = self.valid(row)
            if random.random() < 0.15 and not WAITING & {*_names(row.arguments)}:
                command = self._mutate(command)
            if _overflows_in_redis(row.name, command):
                continue
            if row.name in ("XCLAIM", "XAUTOCLAIM"):  # Only Redis creates a consumer that claims nothing.
                commands.append([b"XGROUP", b"CREATECONSUMER", *command[1:4]])
            commands.append(command)
            if row.name == "EXEC" and len(command) > 1:
                commands.append([b"UNWATCH"])  # Outside a transaction, only Redis has done so.
            if row.name == "MULTI":
                exec_at = len(commands) + random.randrange(6)
            if row.name in MAY_STORE_DIFFERENT_VALUES and len(command) > 1:
                commands.append([b"DEL", command[1]])
            if row.name == "PFCOUNT" and len(command) == 2:
                commands.append([b"EVAL", CLEAR_CACHED_ESTIMATE, b"1", command[1]])
        return commands

    def _fill(self, key: bytes, group: str) -> list[Command]:
        fills = FILLS.get(group) or self._random.choice(list(FILLS.values()))
        return [line.split() for line in self._random.choice(fills).encode().replace(b"?", key).split(b";")]

    def valid(self, row: CommandSpec) -> Command:
        """Return a command that follows the syntax in `row`."""
        name = row.name.encode().split(b"|")
        return [*(self._random_case(word) for word in name), *self._all(row.arguments)]

    def _all(self, arguments: tuple[Arg, ...]) -> list[bytes]:
        """Generate consecutive arguments. Options are shuffled and occasionally repeated."""
        random = self._random
        words: list[bytes] = []
        options: list[list[bytes]] = []
        count_at = None
        for arg in arguments:
            drawn = self._some(arg)
            if count_at is not None and random.random() < 0.9:
                words[count_at] = b"%d" % (len(drawn) // (len(arg.arguments) or 1))
            count_at = None
            if arg.optional and _begins_with_token(arg):
                options += [drawn] * (2 if random.random() < 0.03 else 1)
                continue
            words += _shuffled(random, options) + drawn
            options = []
            if arg.name in ("numkeys", "numfields"):
                count_at = len(words) - 1
        return words + _shuffled(random, options)

    def _some(self, arg: Arg) -> list[bytes]:
        """Generate one argument. An optional one may be omitted, and a repeatable one may be repeated."""
        random = self._random
        if arg.optional and random.random() < 0.6:
            return []
        count = random.choice((1, 1, 2, 3)) if arg.multiple else 1
        return [word for _ in range(count) for word in self._one(arg)]

    def _one(self, arg: Arg) -> list[bytes]:
        token = [self._random_case(word) for word in arg.token.encode().split()] if arg.token else []
        if arg.type == "pure-token":
            return token
        if arg.type == "oneof":
            return token + self._one(self._random.choice([inner for inner in arg.arguments if inner.token != CLOCK]))
        if arg.type == "block":
            return token + self._all(arg.arguments)
        return [*token, self._word(arg)]

    def _word(self, arg: Arg) -> bytes:
        random = self._random
        if arg.token == "BLOCK":
            return random.choice(BY_NAME[arg.token])
        if arg.name in TIMES:
            if random.random() < 0.2:
                return random.choice(NOT_TIMES)
            seconds = self._times.pop() * TIME_STEP_S + (FAR_S if arg.name.startswith("unix") else 0)
            return b"%d" % (seconds * TIMES[arg.name])
        for name in (arg.name, f"{arg.type} {arg.name}"):
            if name in BY_NAME:
                return random.choice(BY_NAME[name])
        if random.random() < 0.07:
            return random.choice(ODD_NUMBERS)
        pools = {"key": KEYS[:4], "integer": INTEGERS, "double": NUMBERS, "pattern": PATTERNS}
        return random.choice(KEYS if random.random() < 0.05 else pools.get(arg.type, VALUES))

    def _mutate(self, command: Command) -> Command:
        """Return a randomly mutated command, which may still be valid."""
        random = self._random
        words = list(command)
        at = random.randrange(len(words))
        mutation = random.randrange(5)
        if mutation == 0 and at > 0:
            del words[at]
        elif mutation == 1:
            words.insert(at + 1, random.choice((*MEMBERS, *ODD_NUMBERS)))
        elif mutation == 2 and at > 0:
            words[at] = random.choice((b"NX", b"GET", b"nonsense", *ODD_NUMBERS))
        elif mutation == 3 and at > 0:
            words.insert(at, words[at])
        elif random.random() < 0.5:
            words[0] = random.choice((b"NOSUCH", b"no such\r\n", b"", b"x" * 200))
        return words

    def _random_case(self, word: bytes) -> bytes:
        return self._random.choice((word, word, word.lower(), word.title()))


def _overflows_in_redis(name: str, command: Command) -> bool:
    """Whether Redis refuses the lowest integer or may overflow with it, which differences.py lists."""
    option = {"LPOS": b"RANK", "LREM": b"LREM", "BITFIELD": b"SAT"}.get(name)
    return b"-9223372036854775808" in command and option in map(bytes.upper, command)


def _begins_with_token(arg: Arg) -> bool:
    if arg.token is not None:
        return True
    inner = arg.arguments if arg.type == "oneof" else arg.arguments[:1]
    return bool(inner) and all(map(_begins_with_token, inner))


def _shuffled(random: Random, parts: list[list[bytes]]) -> list[bytes]:
    return [word for part in random.sample(parts, len(parts)) for word in part]


def _names(arguments: Iterable[Arg]) -> Iterator[str]:
    for arg in arguments:
        yield from (arg.name, arg.token or arg.name, *_names(arg.arguments))
