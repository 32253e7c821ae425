"""The commands with which the simulator and the torture test use field TTLs. field_log.py checks their calls.

A transaction or script first sets MARKER to its number, with a TTL. Its log entry therefore shows which call wrote it,
and at what cluster time. That time is unknown for a single command, so those use only absolute times.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Any

import hiredis

from tests.checker.field_model import PREFIX, TIME_OPTIONS

Command = list[bytes]
Steps = Generator[list[Command], list[Any], Any]
"""Yields pipelines, and is sent their replies."""
DATABASES = (0, 5)
MARKER, MARKER_TTL_MS = b"fields-call", 10**9
SCRIPT = b"""local replies, at = {}, 1
while ARGV[at] do
  replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
  at = at + ARGV[at] + 1
end
"""
ENDLESS = b"while true do redis.call('PING') end"
"""A script with this ending exceeds its time limit, and is rolled back."""
TTLS_MS = (0, 1, 10, 50, 200, 200, 1000, 1000, 5000)
SINGLE = (
    *["HSETEX {key} {exists} {option} {time} FIELDS {pairs}", "{hexpire} {key} {time} {condition} FIELDS {fields}"] * 5,
    *("HSETEX {key} {exists} KEEPTTL FIELDS {pairs}", "HSETEX {key} FIELDS {pairs}", "HGETDEL {key} FIELDS {fields}"),
    *("HGETEX {key} {option} {time} FIELDS {fields}", "HGETEX {key} PERSIST FIELDS {fields}"),
    *("HPERSIST {key} FIELDS {fields}", "HEXPIRETIME {key} FIELDS {fields}", "HPEXPIRETIME {key} FIELDS {fields}"),
    *("HSET {key} {field} {value}", "HSETNX {key} {field} {value}", "HINCRBY {key} {field} 1", "HDEL {key} {field}"),
    *("HGET {key} {field}", "HGETALL {key}", "HKEYS {key}", "EXISTS {key}", "DEL {key}", "MOVE {key} {database}"),
    *("RENAME {key} {other}", "COPY {key} {other}", "COPY {key} {other} REPLACE"),
)
TIMED = (
    "HTTL {key} FIELDS {fields}",
    "HPTTL {key} FIELDS {fields}",
    "PEXPIRE {key} 700",
    "DUMP {key}",
    "RESTORE {key}",
)


@dataclass(slots=True, eq=False)
class FieldCall:
    """`reply` has one item for each command. It is a str after an error, and None if WATCH aborted the call."""

    database: int
    commands: list[Command]
    is_marked: bool
    invoked: float
    watched: FieldCall | None = None
    """The read of a key that followed its WATCH."""
    returned: float = inf
    reply: Any = "UNKNOWN"
    seq: int = 0


def _plain(reply: Any) -> Any:
    if isinstance(reply, list):
        return [*map(_plain, reply)]
    return str(reply) if isinstance(reply, hiredis.ReplyError) else reply


class FieldWorkload:
    """`clock` orders the calls, and `wall_ms` returns the Unix time."""

    def __init__(self, clock: Callable[[], float], wall_ms: Callable[[], float], endless_chance: float) -> None:
        self.calls: list[FieldCall] = []
        self._clock, self._wall_ms, self._endless_chance = clock, wall_ms, endless_chance
        self._payload = b""

    def connection(self, random: Random) -> Steps:
        """The steps of one RESP2 connection. They end after an error, or at random."""
        database = random.choice((0, *DATABASES))
        if _plain((yield [[b"SELECT", b"%d" % database], [b"CLIENT", b"REPLYSEQ", b"ON"]]))[0] != b"OK":
            return
        while random.random() < 0.95:
            watched, kind = None, random.choice(("single", "single", "single", "MULTI", "MULTI", "WATCH", "EVAL"))
            if kind == "WATCH":
                read = self._command(random, database, "HGETALL {key}")
                [reply] = _plain((yield [[b"WATCH", read[1]]]))
                if reply[1] != b"OK" or not (watched := (yield from self._call(random, database, "single", [read]))):
                    return
            texts = random.sample(SINGLE, 1) if kind == "single" else random.sample(SINGLE + TIMED, 4)
            commands = [self._command(random, database, text, is_timed=kind != "single") for text in texts]
            if not (yield from self._call(random, database, kind, commands, watched)):
                return

    def _call(
        self, random: Random, database: int, kind: str, commands: list[Command], watched: FieldCall | None = None
    ) -> Steps:
        """Return the call, unless it has failed."""
        marked = [[b"SET", MARKER, b"%d" % len(self.calls), b"PX", b"%d" % MARKER_TTL_MS], *commands]
        if kind == "EVAL":
            script = SCRIPT + (ENDLESS if random.random() < self._endless_chance else b"return replies")
            pipeline = [[b"EVAL", script, b"0", *(word for each in marked for word in (b"%d" % len(each), *each))]]
        else:
            pipeline = commands if kind == "single" else [[b"MULTI"], *marked, [b"EXEC"]]
        self.calls.append(call := FieldCall(database, commands, kind != "single", self._clock(), watched))
        reply = _plain((yield pipeline)[-1])
        call.returned = self._clock()
        call.seq, call.reply = (0, reply) if isinstance(reply, str) else reply
        if isinstance(call.reply, str) and call.reply != "ERR no such key":
            return None
        call.reply = (call.reply and call.reply[1:]) if call.is_marked else [call.reply]
        for command, result in zip(commands, call.reply or (), strict=False):
            if command[0] == b"DUMP" and result:
                self._payload = result
        return call

    def _command(self, random: Random, database: int, text: str, *, is_timed: bool = False) -> Command:
        key, other = (PREFIX.decode() + name for name in random.sample("ab", 2))
        if text.startswith("RESTORE"):
            return (
                [b"RESTORE", key.encode(), b"0", self._payload, b"REPLACE"]
                if self._payload
                else [b"DUMP", key.encode()]
            )
        fields, value = random.choices("uvwxyz", k=random.choice((1, 2, 5))), random.randrange(10**6)
        hexpire, option = random.choice([*TIME_OPTIONS.items()][0 if is_timed else 2 :])
        time_ms = random.choice(TTLS_MS) + (int(self._wall_ms()) if option.endswith(b"AT") else 0)
        filled = text.format(
            key=key,
            other=other,
            database=sum(DATABASES) - database,
            field=fields[0],
            value=value,
            fields=f"{len(fields)} {' '.join(fields)}",
            pairs=f"{len(fields)} {' '.join(f'{field} {value}' for field in fields)}",
            hexpire=hexpire.decode(),
            option=option.decode(),
            time=time_ms if option.startswith(b"P") else -(-time_ms // 1000),
            exists=random.choice(("", "", "", "FNX", "FXX")),
            condition=random.choice(("", "", "NX", "XX", "GT", "LT")),
        )
        return filled.encode().split()
