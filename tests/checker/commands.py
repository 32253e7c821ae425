"""Generates valid commands from the command table, and mutations of them (extra argument, other case, unknown name).

    generator = CommandGenerator(Random(1), b"mine.")
    generator.valid()                          [b"SET", b"mine.k1", b"mine.7", b"NX"]
    generator.mutate([b"SET", b"mine.k1"])     [b"SEX", b"mine.k1"]
    generator.encode(command)                  encoded as an array or as an inline command

Except for a few unusual arguments, every key, and every argument that a mutation could turn into a key, starts with the
given prefix.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from random import Random

from hiredis import pack_command

from kvnode.node.commands.table import COMMANDS
from kvnode.store.execution.spec import CommandSpec
from kvnode.store.execution.syntax import Arg

ROWS = tuple(row for command in COMMANDS for row in (command.subcommands or (command,))) + tuple(
    command for command in COMMANDS if command.subcommands and command.arity == -1
)
"""Every callable command. A container command is included only if it works without a subcommand."""
ROWS_WITHOUT_FEED = tuple(row for row in ROWS if row.name != "CHANGES")
"""The simulator's seeds without readers draw from these, so that its recorded seeds keep their commands."""
SETTING = b"notify-keyspace-events"

KEYS = 3
VALID = {
    "attribute": (b"LIB-NAME", b"lib-ver"),
    "command-name": (b"get", b"CLIENT|ID", b"nonsense"),
    "count": (b"1", b"10"),
    "cursor": (b"0",),
    "encoding": (b"u8", b"i5"),
    "index": (b"0",),
    "limit": (b"0", b"2"),
    "numreplicas": (b"0", b"1", b"2"),
    "parameter": (b"*", b"maxclients", b"heartbeat_ms"),  # CONFIG SET must not be able to change these.
    "protover": (b"2", b"3"),
    "script": (b"return 1", b"return redis.call('DBSIZE') >= 0", b"return {err = 'none'}"),
    "section": (b"server", b"replication", b"nonsense"),
    "timeout": (b"1", b"30"),
    "type": (b"string", b"hash"),
}
"""Valid values by argument name. Other arguments get a value for their type."""
VALID_INTEGERS = {
    "bit": (b"0", b"1"),
    "db": (b"0",),
    "destination-db": (b"0",),
    "entries-added": (b"42",),
    "growth-ms": (b"0", b"1", b"42"),
    "len": (b"0", b"2"),
    "max-age-ms": (b"0", b"1", b"42"),
    "milliseconds": (b"1", b"100", b"100000"),
    "num-matches": (b"0", b"2"),
    "numkeys": (b"0",),
    "numlocal": (b"0", b"1"),
    "offset": (b"0", b"9", b"100"),
    "seconds": (b"1", b"100"),
    "ttl": (b"0", b"100"),
    "value": (b"0", b"1"),
}
VALID_STRINGS = {
    **dict.fromkeys(("id", "lastid", "last-id", "end"), (b"5-1", b"7", b"99999999999999")),
    **dict.fromkeys(("start", "stop", "threshold", "max-deleted-id"), (b"0", b"2")),
    **{symbol: (symbol.encode(),) for symbol in "*$~="},
    "group": (b"5",),
    "max": (b"+", b"[5"),
    "min": (b"-", b"(5"),
}
CURSORS = (b"0", b"0", b"$", b"$", b"1", b"1-00000000", b"99999999999", b"0-00000000-99999999999-1-0")
BLOCK_SECONDS = (b"0.001", b"0.01")
BLOCK_MS = (b"1", b"10")
INTEGERS = (b"1", b"-1", b"42")
NUMBERS = {"double": (b"1.5", b"-3"), "unix-time": (b"1", b"59999999999")}
PATTERNS = (b"*", b"?", b"[a-c]*", b"[", b"nothing")
UNUSUAL = (b"", b"\xff\xfe\x00", b"\r\n", b"0", b"-1", b"1.5", b"+1", b"9223372036854775808", b"GET", b"ON", b"*" * 50)
LETTERS = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ"

PROTOCOL_ERRORS = (
    b"*x\r\n",
    b"*1\r\n:1\r\n",
    b"*1\r\n$-1\r\n",
    b"*1\r\n$4 \r\nPING\r\n",
    b"*1\r\n$536870913\r\n",
    b"*1\r\n$4\r\nPINGPONG\r\n",
    b"*2147483648\r\n",
    b"$4\r\nPING\r\n",
    b'GET "k\r\n',
    b"POST / HTTP/1.1\r\n",
    b"\x16\x03\x01\x02\x00\x01",
)
"""Each of these makes the node close the connection."""
EMPTY_REQUESTS = (b"\r\n", b"\n", b"*0\r\n", b"*-1\r\n")
"""The node ignores these."""


class CommandGenerator:
    def __init__(self, random: Random, prefix: bytes) -> None:
        self.prefix = prefix
        self._random = random
        self.keys = [b"%bk%d" % (prefix, number) for number in range(KEYS)]
        self._words = 0

    def word(self) -> bytes:
        """Return a new unique argument."""
        self._words += 1
        return b"%b%d" % (self.prefix, self._words)

    def valid(self, row: CommandSpec | None = None) -> list[bytes]:
        """Return a command that follows the syntax of `row`, or of a random command."""
        row = row or self._random.choice(ROWS)
        command = row.name.encode().split(b"|")
        follows_numkeys = False
        for arg in row.arguments:
            words = self._some(arg)
            if follows_numkeys and arg.type == "key" and not arg.optional:
                command[-1] = b"%d" % len(words)
            follows_numkeys = arg.name == "numkeys"
            command += words
        if any(arg.name == "numfields" and arg.type == "integer" for arg in row.arguments):
            at = command.index(b"FIELDS") + 1
            command[at] = b"%d" % (len(command[at + 1 :]) // (2 if row.name == "HSETEX" else 1))
        if row.name == "CHANGES":
            command[1] = self._random.choice(CURSORS)
        return command

    def about_notifications(self) -> list[bytes]:
        """Return a CONFIG command for the setting that is in the log. Some are refused."""
        change = [b"CONFIG", b"SET", SETTING, self._random.choice((b"", b"KEA", b"Egx", b"Kn$", b"Km", b"?"))]
        return self._random.choice((change, change, [*change, SETTING, b""], [b"CONFIG", b"GET", SETTING]))

    def _some(self, arg: Arg) -> list[bytes]:
        """Generate one argument. An optional one may be omitted, and a repeatable one may be repeated."""
        random = self._random
        if arg.optional and random.random() < 0.5:
            return []
        words = []
        for _ in range(random.choice((1, 1, 2, 3)) if arg.multiple else 1):
            words += self._one(arg)
        return words

    def _one(self, arg: Arg) -> list[bytes]:
        random = self._random
        token = arg.token.encode().split() if arg.token else []
        if arg.type == "pure-token":
            return token
        if arg.type == "oneof":
            return token + self._one(random.choice(arg.arguments))
        if arg.type == "block":
            return token + [word for inner in arg.arguments for word in self._some(inner)]
        if arg.type == "key":
            return [*token, random.choice(self.keys)]
        if arg.name == "timeout" and arg.type == "double":
            return [*token, random.choice(BLOCK_SECONDS)]
        if arg.token == "BLOCK":
            return [*token, random.choice(BLOCK_MS)]
        if arg.name in VALID:
            return [*token, random.choice(VALID[arg.name])]
        if arg.type == "integer":
            return [*token, random.choice(VALID_INTEGERS.get(arg.name, INTEGERS))]
        if arg.type == "string" and arg.name in VALID_STRINGS:
            return [*token, random.choice(VALID_STRINGS[arg.name])]
        if arg.type in NUMBERS:
            return [*token, random.choice(NUMBERS[arg.type])]
        if arg.type == "pattern":
            return [*token, random.choice((*PATTERNS, self.prefix + b"*"))]
        return [*token, random.choice((b"5", self.word()))]

    def mutate(self, command: Sequence[bytes]) -> list[bytes]:
        """Return a randomly mutated command, which may still be valid."""
        random = self._random
        words = list(command)
        at = random.randrange(len(words))
        name = random.randrange(min(2, len(words)))  # the position of the command or subcommand name
        mutation = random.randrange(7)
        if mutation == 0:
            words[name] = bytes(letter ^ (random.choice((0, 32)) if letter > 64 else 0) for letter in words[name])
        elif mutation == 1:
            words[name] = bytes(random.choices(LETTERS, k=len(words[name])))
        elif mutation == 2 and len(words) > 1:
            del words[at]
        elif mutation == 3:
            words.insert(at + 1, random.choice((*UNUSUAL, self.word())))
        elif mutation == 4:
            words[at] = self.word() + b"x" * random.choice((10, 300, 3000))
        elif mutation == 5:
            words[name], words[at] = words[at], words[name]
        else:
            words[at] = random.choice(UNUSUAL)
        return words

    def encode(self, command: Sequence[bytes]) -> bytes:
        """Encode a command as a RESP array or, occasionally, inline."""
        random = self._random
        before = random.choice(EMPTY_REQUESTS) if random.random() < 0.02 else b""
        if random.random() < 0.1:
            return before + b" ".join(map(_inline, command)) + random.choice((b"\r\n", b"\n"))
        packed: bytes = pack_command(tuple(command))  # type: ignore[arg-type]
        return before + packed

    def break_framing(self, data: bytes) -> bytes:
        """Break the framing of encoded requests at a random point."""
        random = self._random
        if random.random() < 0.5:
            ends = [match.end() for match in re.finditer(rb"\r\n", data)]
            at = random.choice((0, *ends[:-1]))
            return data[:at] + random.choice(PROTOCOL_ERRORS) + data[at:]
        offsets = [match.start() for match in re.finditer(rb"[\r\n*$]", data)]
        at = random.choice(offsets)
        return data[:at] + random.choice((b"", b"0", b"$", b"\r\n", b" ")) + data[at + 1 :]


def _inline(word: bytes) -> bytes:
    """Quote an argument for an inline command."""
    if re.fullmatch(rb"[\w.*-]+", word):
        return word
    return b'"' + b"".join(b"\\x%02x" % byte for byte in word) + b'"'
