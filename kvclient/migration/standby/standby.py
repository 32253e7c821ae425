"""The server that an exporter keeps in step, and the marker key that holds the exporter's state.

Safety: one script checks the marker, applies a page and stores its cursor. The data therefore always matches the
cursor, also after the server has restarted from an older file. A script whose reply was lost cannot be applied twice,
and of two exporters only one succeeds.

Safety: the marker also holds the server's counts of writes and keys. The script compares them before it writes, so it
notices other clients' writes, including those from a time at which no exporter was running.
"""

from __future__ import annotations

import json
import secrets
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, replace
from functools import cache
from importlib.resources import files
from typing import Any, NamedTuple

import msgpack

from kvclient.migration.pieces import STANDBY_MARKER, STEP_SUFFIX, MigrationError
from kvclient.migration.servers.checks import SKEW_MS_MAX, refuse_replica
from kvclient.migration.servers.server import Interrupted, Server, fields
from kvclient.migration.standby.steps import Rows, Steps
from kvclient.replies import ErrorReply
from kvclient.wire import pack

LOADING = STANDBY_MARKER + STEP_SUFFIX
FORMAT = 1
START = "0"
START_OVER = "To start over, use an empty server, or empty this one with FLUSHALL if nothing in it is needed"
_REFUSALS = {
    "occupied": "has other data (keys: {}), and --follow needs an empty server. Nothing was written. If this is "
    "a standby that is finished, stop repeating the command",
    "written": "was changed by another client, an eviction or a failover, so the export has stopped, and has "
    "overwritten nothing. If your application uses it now, repeat the command with --finish in place of --follow. "
    + START_OVER,
    "blocked": "has clients that wait for jobs ({}), which would run each job a second time. Stop those workers or "
    "point them at the cluster, then repeat the command",
    "evicting": "is nearly full, and its policy {} would evict keys; raise its maxmemory, then repeat the command",
    "database": "does not let this user select database {}, which the cluster uses; correct that, then repeat the "
    "command",
    "failed": "could not apply a change ({}), so its copy is incomplete. Correct the cause, then repeat "
    "the command to copy again",
}
"""What the outcomes of marker.lua say about the server. Only the last one has changed any data."""


class Moved(Interrupted):
    """The marker is not as this exporter has left it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """What an exporter stores in the marker.

    The standby has every write that the cluster `identity` had acknowledged at `current_ms`, by a node's clock. The
    first copy starts from an older snapshot, and ends when it `has_caught_up` with the log.

    `owner` is random for each run, and empty once --finish has begun. `step` makes each state unique. `lacking` has
    examples of the hashes whose field TTLs the server could not hold, by database and with the key in hexadecimal."""

    identity: str
    owner: str = ""
    step: int = 0
    cursor: str = START
    current_ms: int = 0
    has_caught_up: bool = False
    has_field_ttls: bool = False
    lacking: tuple[tuple[int, str], ...] = ()

    @property
    def seq(self) -> int:
        """It is 0 during the snapshot."""
        return int(self.cursor.partition("-")[0])

    def encode(self) -> bytes:
        return json.dumps({"format": FORMAT, **asdict(self)}).encode()


class Marker(NamedTuple):
    """The marker as it was read.

    `age_s` is the time since its last change, and `fault` says why a page has failed. `was_written` says that an
    exporter has found another client's write."""

    state: State
    age_s: float
    fault: str
    was_written: bool


@cache
def script(*names: str, allows_full: bool) -> bytes:
    """Without the flag, a full server refuses the whole script before it starts."""
    parts = [files(__package__).joinpath(f"{name}.lua").read_bytes() for name in ("calls", *names)]
    return b"#!lua%b\n%b" % (b" flags=allow-oom" * allows_full, b"".join(parts))


def for_lua(value: object) -> bytes:
    """Redis's cmsgpack knows no binary type, but its strings may hold any bytes."""
    packed: bytes = msgpack.packb(value, use_bin_type=False)
    return packed


def check_kind(server: Server) -> None:
    """Raise MigrationError unless the server can be a standby."""
    if server.is_kvnode:
        raise MigrationError(f"{server.name} is kvnode, but a standby must be Redis or Valkey; check the URL")
    refuse_replica(server)


def read_marker(server: Server) -> Marker | None:
    """Raises Interrupted or MigrationError."""
    found, clock = server.exchange(0, [pack((b"HGETALL", STANDBY_MARKER)), pack((b"TIME",))])
    for reply in (found, clock):
        if isinstance(reply, ErrorReply):
            raise MigrationError(f"cannot read the export's marker, because {server.refusal(reply)}")
    if not (marker := fields(found)):
        return None
    try:
        stored = json.loads(marker[b"state"])
        if stored.pop("format") != FORMAT:
            raise ValueError
        state = State(**stored | {"lacking": tuple(map(tuple, stored["lacking"]))})
        age_s = int(clock[0]) + int(clock[1]) / 1e6 - int(marker[b"written_ms"]) / 1000
    except (AttributeError, KeyError, TypeError, ValueError):
        raise MigrationError(
            f"the key {STANDBY_MARKER.decode()} in {server.name} is damaged, or comes from a newer kvclient. "
            f"{START_OVER}"
        ) from None
    return Marker(state, age_s, marker.get(b"fault", b"").decode(errors="replace"), b"was_written" in marker)


class Standby:
    """One connection of an exporter to its standby. All methods raise Interrupted, Rejected or MigrationError.

    After Interrupted, the outcome is unknown, and only the marker can tell. `state` is what the marker holds."""

    def __init__(self, server: Server, state: State | None, warn: Callable[[str], None]) -> None:
        self.server, self.state, self._warn = server, state, warn
        self.keys = 0
        self._clock_offset_ms = server.now_ms() - 1000 * time.time()
        questions = (b"COMMAND", b"LIST", b"FILTERBY", b"ACLCAT", b"write"), (b"EXISTS", secrets.token_hex(16))
        names, exists = server.exchange(0, [*map(pack, questions)])
        if isinstance(exists, ErrorReply):
            raise MigrationError(f"--follow needs a user with all keys, but {server.refusal(exists)}")
        if isinstance(names, ErrorReply) or not {"cmdstat_info", "rdb_last_save_time"} <= self._statistics():
            raise MigrationError(
                f"--follow cannot tell whether other clients write to {server.name}; allow COMMAND and all of INFO"
            )
        self._write_commands = b" %b " % b" ".join(names)

    def _statistics(self) -> set[str]:
        [text] = self.server.exchange(0, [pack((b"INFO", b"commandstats", b"persistence"))])
        return {line.partition(b":")[0].decode() for line in text.split()} if isinstance(text, bytes) else set()

    def apply(self, steps: Steps, state: State) -> list[Any]:
        """Run the steps and store the state, atomically. Return the replies to the native commands."""
        self._await_clock(steps.delivered_ms)
        if steps.natives:
            return self._transact(steps, state)
        state = replace(state, step=secrets.randbits(53))
        [reply] = self.server.exchange(0, [self._command(self.state, state, steps, 0)])
        self._check(reply, state)
        return []

    def _transact(self, steps: Steps, state: State) -> list[Any]:
        """Safety: a transaction continues after a refusal. The checks therefore run just before it, too."""
        server = self.server
        assert self.state is not None
        self.apply(Steps(), self.state)
        _, found = server.exchange(0, [pack((b"WATCH", STANDBY_MARKER)), pack((b"HGET", STANDBY_MARKER, b"state"))])
        if found != self.state.encode():
            raise Moved("the marker has changed")
        state = replace(state, step=secrets.randbits(53))
        commands = [self._command(self.state, state, steps, 0)]
        for number, native in enumerate(steps.natives, 1):
            commands += map(pack, [(b"SELECT", native.db), native.command, (b"SELECT", 0)])
            commands.append(self._command(state, state, steps, number))
        if (results := server.commit(0, commands)) is None:
            raise Moved("the marker has changed")
        for reply in results[::4]:
            self._check(reply, state)
        return results[2::4]

    def _command(self, expected: State | None, state: State, steps: Steps, number: int) -> bytes:
        rows: Rows = steps.rows[number]
        options = {
            "is_first": number == 0,
            "db": steps.db_max,
            "may_load_on": not state.seq or any(each.is_loading for each in steps.natives[number : number + 1]),
            "starts_over": state.cursor == START,
        }
        code = script("effects", "marker", allows_full=bool(steps.natives))
        hole, before = secrets.token_hex(16), expected.encode() if expected else b""
        arguments = (
            hole.encode(),
            before,
            state.encode(),
            self._write_commands,
            for_lua(rows),
            json.dumps(options).encode(),
        )
        packed: bytes = pack((b"EVAL", code, 2, STANDBY_MARKER, LOADING, *arguments))
        return packed

    def _check(self, reply: Any, state: State) -> None:
        server = self.server
        if isinstance(reply, ErrorReply):
            raise MigrationError(f"--follow needs to run scripts that use any key, but {server.refusal(reply)}")
        outcome, detail = reply[0].decode(), reply[1].decode(errors="replace")
        if outcome == "moved":
            raise Moved("the marker has changed")
        if outcome != "applied":
            raise MigrationError(f"{server.name} {_REFUSALS[outcome].format(detail)}")
        if detail == "restarted":
            self._warn(
                f"{server.name} has restarted, so its counters cannot show whether another client wrote to it just "
                'before. "done" compares all keys'
            )
        self.state, self.keys = state, reply[3]
        self._clock_offset_ms = reply[2] - 1000 * time.time()

    def _await_clock(self, time_ms: int) -> None:
        """Redis replaces a pending entry's time with its own, if that is earlier."""
        early_ms = time_ms - 1000 * time.time() - self._clock_offset_ms
        if 0 < early_ms <= SKEW_MS_MAX:
            time.sleep((early_ms + 1) / 1000)
