"""The clients of the feed workload: readers that call CHANGES, and a writer of the effects that others seldom cause."""

from __future__ import annotations

from dataclasses import replace
from math import inf
from typing import Any

import hiredis

from kvnode import versions
from kvnode.log.checkpoint import WHOLE
from tests.simulation.checks import Checks
from tests.simulation.client_connection import ClientConnection
from tests.simulation.clients import ANSWER_MS_MAX, after_timeout, pick_node
from tests.simulation.corruption import intact_restore_points
from tests.simulation.feed_checks import FOREIGN, NOW, SETTING, START, Call, End, Facts, FeedChecks, Position
from tests.simulation.host import Host
from tests.simulation.world import Violation

PREFIXES = (b"", b"", b"", b"r", b"r1", b"m", b"d", b"q:", b"w:", b"w:a", b"w:a", b"w:b", b"quiet")
COUNT_DEFAULT = 1000
UNAVAILABLE = ("CLUSTERDOWN", "LOADING")
CLASSES = (b"", b"", b"AKE", b"AnKE", b"gxE")
"""Values of SETTING, in the form in which a node reports them."""
OWN_DATABASE = b"7"
WRITES = (
    "SET {key} value{n}",
    "SET {key} v PX 400",
    "SET {key} value{n} EX 1000000; SETRANGE {key} 3 x",
    "PERSIST {key}",
    "DEL {key}; HSET {key} a {n} b {n}; HDEL {key} a",
    "DEL {key}; RPUSH {key} a b {n}; LPOP {key}",
    "DEL {key}; ZADD {key} 1.5 a {n} b",
    "DEL {key}; SADD {key} a {n}",
    "DEL {key}; XADD {key} 1-{n} a b; XADD {key} 2-0 c d e f; XGROUP CREATE {key} g 0"
    "; XREADGROUP GROUP g reader COUNT 1 STREAMS {key} >; COPY {key} {other} REPLACE",
    "RENAME {key} {other}",
    "RENAME {key} {other}",
    "SET {key} value{n}; RENAME {key} {other}",
    "COPY {key} {other} DB 7 REPLACE",
    "MOVE {key} 7",
    "DEL {key}; RPUSH {key} a {n}; LTRIM {key} 1 0",
    "SPOP {key} 2; ZREMRANGEBYSCORE {key} -inf inf",
)


def committed_end(checks: Checks, host: Host) -> End:
    """After a disk rollback, return the end of what this node has applied."""
    if checks.world.rolled_back_at is None:
        return checks.committed_seq, checks.committed[checks.committed_seq]
    seq = host.node.applier.applied_seq
    return seq, host.node.raft.index.checksum_at(seq)


class _Caller:
    """Sends one pipeline at a time to any node. `command` is its last command, whose reply goes to `_on_reply`."""

    def __init__(self, id: str, checks: Checks, feed_checks: FeedChecks) -> None:
        self.id = id
        self.world = checks.world
        self.checks = checks
        self.feed_checks = feed_checks
        self.random = self.world.random(id)
        self.connection: Any = None
        self.command: list[bytes] | None = None
        self._replies_due = 0

    def _connect(self) -> Host | None:
        """Return the host of the connection, if its node is running."""
        if self.connection is None and (host := pick_node(self.checks.hosts, self.random)) is not None:
            self.connection = ClientConnection(self, host)
            self._replies_due = 0
            if self.random.random() < 0.3:
                self._send([b"HELLO", b"3"])
                self.command = None
        return self.connection.host if self.connection and self.connection.host.node else None

    def _send(self, *commands: list[bytes]) -> None:
        self.command = commands[-1]
        self._replies_due += len(commands)
        self.connection.send(*commands)

    def leave(self) -> None:
        if self.connection is not None:
            self.connection.close()
            self.on_closed(self.connection)

    def on_closed(self, connection: ClientConnection) -> None:
        self.connection = self.command = None

    def on_data(self, connection: ClientConnection, data: bytes) -> None:
        for reply in connection.replies(data):
            self._replies_due -= 1
            if self._replies_due < 0:
                if not str(reply).startswith(UNAVAILABLE):  # The node is shutting down.
                    raise Violation(f"an unsolicited reply: {self.id}: {reply!r:.200}")
                self.leave()
            elif not self._replies_due and (command := self.command):
                self.command = None
                text = f"{self.id} at {connection.host.id}: {b' '.join(command).decode()} -> {reply!r:.120}"
                self.world.log(text)
                try:
                    self._on_reply(command, reply)
                except Violation as violation:
                    raise Violation(f"{violation}: {text} [{connection.host!r}]") from None

    def _on_reply(self, command: list[bytes], reply: Any) -> None:
        raise NotImplementedError


class Reader(_Caller):
    """Follows the feed. Among the faults it also changes nodes, stays away and jumps to other cursors.

    Afterwards it only continues, with BLOCK 0, so that no timeout hides a lost wake-up."""

    def __init__(self, number: int, checks: Checks, feed_checks: FeedChecks) -> None:
        super().__init__(f"reader{number}", checks, feed_checks)
        self.is_done = False
        self.position = Position(START, self.random.choice(PREFIXES))
        self._earlier = [self.position]
        self._call: Call
        self._last_host: Host | None = None
        self._blocks_until_ms = 0.0
        self._move_chance = self.random.choice((0.02, 0.3))

    def __repr__(self) -> str:
        return f"{self.id} {self.connection!r} cursor={self.position.cursor!r} sent={self.command}"

    def step(self) -> None:
        """Make one call. Its reply, or the end of its connection, schedules the next step."""
        world, random = self.world, self.random
        if self.is_done:
            return
        if world.is_faulty and random.random() < self._move_chance:
            self.leave()
        if (host := self._connect()) is None:
            world.after(100, self.step)
            return
        facts = self._facts(host)
        if world.is_faulty and random.random() < (0.02 if self.position.snapshot else 0.12):
            self.position = self._jump(facts.end[0])
        position = self.position
        count = random.choice((1, 2, 5, 20, COUNT_DEFAULT)) if world.is_faulty else COUNT_DEFAULT
        block_ms = random.choice((None, None, 0, 1, 100, 1000)) if world.is_faulty else 0
        if position.cursor == NOW and not world.is_faulty:
            block_ms = None
        options = [
            [b"PREFIX", position.prefix] if position.prefix else [],
            [b"COUNT", b"%d" % count] if count != COUNT_DEFAULT else [],
            [b"BLOCK", b"%d" % block_ms] if block_ms is not None else [],
            [b"KEYSONLY"] if position.is_keys_only else [],
        ]
        random.shuffle(options)
        self._call = Call(position, count, facts, facts)
        self._send([b"CHANGES", position.cursor, *(word for option in options for word in option)])
        wait_ms = inf if block_ms == 0 else block_ms or 0
        self._blocks_until_ms = world.now_ms + wait_ms / (1 + world.options.clock_drift)
        if wait_ms < inf:
            after_timeout(self.connection, wait_ms + 2 * ANSWER_MS_MAX, self._check_answered, self.command)
        if world.is_faulty and (random.random() < 0.1 or (position.cursor == NOW and wait_ms == inf)):
            world.after(random.choice((1, 30, 1000)) * random.random(), self._give_up, self.command)

    def _jump(self, last_seq: int) -> Position:
        random = self.random
        start = Position(START, random.choice(PREFIXES), random.random() < 0.25)
        seq = max(1, random.choice((random.randint(0, last_seq), last_seq - 3, last_seq, last_seq + 2, 10**9)))
        earlier = random.choice(self._earlier)
        choices = [start, start, replace(start, cursor=NOW), replace(start, cursor=b"%d" % seq, seq=seq), earlier]
        if earlier.record is not None and random.random() < 0.5:
            first, checksum, *rest = earlier.cursor.split(b"-")
            cursor = b"-".join([first, b"%08x" % (int(checksum, 16) ^ 1), *rest])
            choices.append(replace(earlier, cursor=cursor, record=FOREIGN))
        return random.choice(choices)

    def _facts(self, host: Host) -> Facts:
        """The file names say what the node has, unless corruption has made some of the files unreadable."""
        base_seq = min(_file_numbers(host, "", ".log")) - 1
        checkpoints = _file_numbers(host, "checkpoints", WHOLE)
        if host.is_corrupted:
            base_seq = max(base_seq, host.log.base.seq)
            if self.position.snapshot:
                checkpoints &= intact_restore_points(host.disk, host.directory)
        return Facts(committed_end(self.checks, host), base_seq, checkpoints)

    def on_replying(self, connection: ClientConnection) -> None:
        """Note the facts now, because they may change before the reply arrives."""
        if connection is self.connection and self.command:
            self._call.after = self._facts(connection.host)

    def _give_up(self, command: list[bytes]) -> None:
        if command is self.command:
            self.leave()

    def _check_answered(self, command: list[bytes]) -> None:
        """One timeout is for the leader's confirmation, and one for the disk."""
        if command is self.command:
            host = self.connection.host
            if host.must_answer(self.connection) and host.stalls_until_ms < self.world.now_ms - ANSWER_MS_MAX:
                raise Violation(f"S26 a call hangs: {self!r} [{host!r}]")

    def on_closed(self, connection: ClientConnection) -> None:
        if self.command:
            self.world.after(20, self.step)
        super().on_closed(connection)

    def _on_reply(self, command: list[bytes], reply: Any) -> None:
        world, pause_ms = self.world, 1
        if isinstance(reply, hiredis.ReplyError):
            self._on_error(str(reply).split()[0])
            pause_ms = 50
        else:
            self._on_page(*reply)
        if world.is_faulty:
            pause_ms = 1500 if self.random.random() < 0.02 else 5 if self.position.snapshot else 30
        world.after(2 * pause_ms * self.random.random(), self.step)

    def _on_page(self, cursor: bytes, rows: list[Any]) -> None:
        world, before, host = self.world, self.position, self.connection.host
        self.position = self.feed_checks.check_page(self._call, cursor, rows)
        self._earlier.append(self.position)
        if cursor == before.cursor and world.now_ms < self._blocks_until_ms and not world.options.fuzzers:
            raise Violation("S26 BLOCK ends early without a new cursor")  # Only fuzzers send CLIENT UNBLOCK.
        if before.snapshot and host is not self._last_host:
            world.count("feed moves within a snapshot")
        self._last_host = host

    def _on_error(self, code: str) -> None:
        self.world.count(f"feed errors {code}")
        if code == "COMPACTED":
            self.feed_checks.check_compacted(self._call)
        elif code == "DIVERGED":
            self.feed_checks.check_diverged(self._call)
        elif code not in UNAVAILABLE and not (code == "UNBLOCKED" and self.world.options.fuzzers):
            raise Violation("S26 an unexpected error")
        if code == "DIVERGED" or (code == "COMPACTED" and self.random.random() < 0.6):
            self.position = Position(START, self.position.prefix, self.position.is_keys_only)
        else:
            self.leave()


def _file_numbers(host: Host, folder: str, suffix: str) -> frozenset[int]:
    names = host.disk.cached.get(str(host.directory / folder), ())
    return frozenset(int(name.removesuffix(suffix)) for name in names if name.endswith(suffix))


class Writer(_Caller):
    """Changes keys of all types, moves them between prefixes and databases, and turns notifications on and off."""

    _sent_seq = 0
    last_reply: Any = None

    def step(self) -> None:
        world, random = self.world, self.random
        if not world.is_faulty:
            return
        world.after(random.expovariate(50 / world.options.safety_ms), self.step)
        if random.random() < 0.1:
            self.leave()
        if self.command or (host := self._connect()) is None:
            return
        version = host.node.applier.keyspace.version
        if world.options.notifies and version >= versions.SETTINGS and random.random() < 0.35:
            self._sent_seq = self.checks.committed_seq
            self._send([b"CONFIG", *random.choice(([b"GET", SETTING], [b"SET", SETTING, random.choice(CLASSES)]))])
        elif version >= versions.COLLECTIONS:
            self._send(*self._writes())

    def _writes(self) -> list[list[bytes]]:
        random = self.random
        if random.random() < 0.06:  # The transaction keeps a refused SELECT from flushing database 0.
            return [[b"MULTI"], [b"SELECT", OWN_DATABASE], [b"FLUSHDB"], [b"EXEC"]]
        key, other = random.sample(("w:a1", "w:a2", "w:b1", "w:b2"), 2)
        text = random.choice(WRITES).format(key=key, other=other, n=self.world.tick())
        text = random.choice((text, f"MULTI; {text}; EXEC"))
        return [[b"SELECT", random.choice((b"0", OWN_DATABASE))], *map(bytes.split, text.encode().split(b";"))]

    def write(self, keys: list[bytes]) -> bool:
        """Set these keys, retrying on each call. Return whether the write was acknowledged."""
        if self.command is None and self.last_reply != b"OK" and self._connect():
            self._send([b"MSET", *(word for key in keys for word in (key, b"last"))])
        return self.last_reply == b"OK"

    def _on_reply(self, command: list[bytes], reply: Any) -> None:
        """S27: CONFIG GET and CONFIG SET are linearizable."""
        if command[0] == b"MSET":
            self.last_reply = reply
        if command[0] != b"CONFIG" or self.world.rolled_back_at is not None:
            return
        if isinstance(reply, hiredis.ReplyError):
            if not str(reply).startswith((*UNAVAILABLE, "MISCONF", "UNKNOWN")):
                raise Violation("S27 an unexpected error")
            return
        log = self.feed_checks.log
        log.move_to(committed_end(self.checks, self.connection.host))
        value = command[3] if command[1] == b"SET" else reply[SETTING] if isinstance(reply, dict) else reply[1]
        if value not in log.settings[self._sent_seq :]:
            raise Violation(f"S27 the setting has not been {value!r} since seq {self._sent_seq}")
        self.world.count("setting replies checked")
