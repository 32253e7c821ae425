"""Simulated queue workers. They push, pop, block and publish at any node and in several databases.

Every element and message is unique. queue_checks.py checks the replies against the log at the end of a run.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any

import hiredis

from tests.simulation.checks import Checks
from tests.simulation.client_connection import ClientConnection
from tests.simulation.clients import ANSWER_MS_MAX, after_timeout, pick_node
from tests.simulation.host import Host
from tests.simulation.queue_commands import Command
from tests.simulation.world import Violation, World

LISTS = (b"q:a", b"q:b")
MOVED = b"q:moved"
"""The target of BLMOVE. Nothing moves on from it, so an element enters each list at most once."""
SORTED_SETS = (b"q:y", b"q:z")
SET = b"q:set"
STREAMS = (b"q:s", b"q:t")
KEYS = (*LISTS, MOVED, *SORTED_SETS, SET, *STREAMS)
KEYS_BY_TYPE = {"list": LISTS, "zset": SORTED_SETS, "set": (SET,), "stream": STREAMS}
GROUP = b"g"
CHANNELS = (b"ch:a", b"ch:b")
TIMEOUTS_MS = (0, 0, 1, 30, 200, 1000)
ABORTED_SCRIPT = (
    b"redis.call('PUBLISH', ARGV[1], ARGV[2]) redis.call('LPOP', KEYS[1]) while true do redis.call('PING') end"
)
"""It exceeds the time limit, so its effects are rolled back."""
LIBRARY = (
    b"#!lua name=%b\nredis.register_function('%b', function(keys, args) "
    b"return %d >= tonumber(args[1]) and redis.call('RPUSH', keys[1], args[2]) end)"
)
"""A worker's library. Its function pushes, unless its version is older than the one that the caller has loaded."""


@dataclass(slots=True, eq=False)
class Call:
    """A command of a worker. `queued` holds the commands of an EXEC, and `timeout_ms` is set if the command blocks.

    `sent_seq` and `answered_seq` are the cluster's commit seq at those moments, and `sent` is the world's order."""

    command: Command
    queued: list[Command] = field(default_factory=list)
    timeout_ms: float | None = None
    is_control: bool = False
    """Its reply says nothing about keys."""
    must_fail: bool = False
    library_version: int = 0
    connection: ClientConnection | None = None
    database: int = 0
    sent: int = 0
    sent_ms: float = 0.0
    sent_seq: int = 0
    answered_seq: int | None = None
    reply: Any = None
    reported_seq: int | None = None
    is_abandoned: bool = False
    """Its connection ended before the reply."""
    is_canceled: bool = False
    """Its node saw the disconnect while no attempt was in flight, so it must have no effect."""

    def __str__(self) -> str:
        text = b" ".join(word for command in (*self.queued, self.command) for word in command)[:160].decode()
        reply = "no reply" if self.answered_seq is None else f"{self.reply!r:.160} by seq {self.answered_seq}"
        return f"{self.connection!r}db {self.database}: {text} at {self.sent_ms:.1f} ms, seq {self.sent_seq} -> {reply}"


class Worker:
    """Sends short pipelines, each with at most one blocking command. Every third worker mostly produces."""

    def __init__(self, world: World, hosts: Sequence[Host], number: int, checks: Checks, calls: list[Call]) -> None:
        self.id = f"worker{number}"
        self.world = world
        self.hosts = hosts
        self.checks = checks
        self.calls = calls
        self.random = world.random(self.id)
        self.all_workers: list[Worker] = []
        self.pending: list[Call] = []
        self.connection: ClientConnection | None = None
        self._produces_chance = (0.8, 0.05, 0.1)[number % 3]
        self._database = self._elements = 0
        self._reports_seq = self._is_leaving = False
        self._loaded = 0  # the version of the last acknowledged library, which is the order at which it was made
        self._function = self._library = b"lib"  # the names in the last acknowledged load and in the last one sent
        self._library_of: ClientConnection | None = None
        self._unacknowledged: list[Command] = []
        self._last_ids: dict[tuple[int, bytes], bytes] = {}

    # Connections

    def start(self) -> None:
        if self.world.is_faulty:
            self.act()
            options = self.world.options
            self.world.after(self.random.expovariate(options.requests_max / options.safety_ms), self.start)

    def _connect(self) -> None:
        host, random = pick_node(self.hosts, self.random), self.random
        if host is None:
            return
        self.connection = ClientConnection(self, host)
        self._database, self._is_leaving = 0, False
        self._reports_seq = random.random() < 0.4
        modes = [[b"HELLO", b"3"]] if random.random() < 0.3 else []
        modes += [[b"CLIENT", b"REPLYSEQ", b"ON"]] if self._reports_seq else []
        self._send([*(Call(command, is_control=True) for command in modes), self._select()])

    def leave(self, connection: ClientConnection | None, is_half_close: bool = False) -> None:
        if connection is None or connection is not self.connection:
            return
        if not is_half_close:
            connection.close()
            self.on_closed(connection)
        elif not self._is_leaving:
            self._is_leaving = True
            connection.finish()

    def on_closed(self, connection: ClientConnection) -> None:
        for call in self.pending:
            call.is_abandoned = True
        self.pending, self.connection = [], None

    # Sending

    def act(self) -> None:
        """Send a pipeline if the last one has been answered. Sometimes disconnect, usually from a blocking command."""
        random = self.random
        is_ready = self.connection is None or not (self.pending or self._is_leaving)
        if self.connection is None:
            self._connect()
        if is_ready:
            self._send(self._pipeline())
            if self.world.is_faulty and random.random() < 0.4:
                self.world.after(random.random() * 2 * self.world.options.network_ms, self._ask_for_push)
        if random.random() < (0.03 if is_ready else 0.1):
            self.world.after(random.random() * 2, self.leave, self.connection, random.random() < 0.5)

    def _ask_for_push(self) -> None:
        """Have an idle worker push to all keys that this one waits for, so that the pushes race with its attempt."""
        idle = [each for each in self.all_workers if each.connection and not (each.pending or each._is_leaving)]
        for call in self.pending:
            if idle and call.timeout_ms is not None:
                other = self.random.choice(idle)
                pushes = [Call(other._push_to(key, 1)) for key in call.command if key in KEYS and key != MOVED]
                other._send([Call([b"SELECT", b"%d" % call.database], is_control=True), *pushes])

    def _send(self, calls: list[Call]) -> None:
        connection = self.connection
        if connection is None:
            return
        for call in calls:
            if call.command[0] == b"SELECT":
                self._database = int(call.command[1])
            call.connection, call.database = connection, self._database
            call.sent, call.sent_ms, call.sent_seq = self.world.tick(), self.world.now_ms, self.checks.committed_seq
        was_idle = not self.pending
        self.pending += calls
        self.calls += [call for call in calls if not call.is_control]
        connection.send(*map(self._as_sent, calls))
        if was_idle:
            self._expect_reply()

    def _as_sent(self, call: Call) -> Command:
        """Push through the worker's function once it is loaded. The checks expect the results of RPUSH."""
        if call.command[0] != b"RPUSH" or len(call.command) != 3 or self._loaded <= (self.world.rolled_back_at or 0):
            return call.command
        self.world.count("function calls")
        return [b"FCALL", self._function, b"1", call.command[1], b"%d" % self._loaded, call.command[2]]

    def _pipeline(self) -> list[Call]:
        calls: list[Call] = []
        if self.world.options.readers and self.random.random() < 0.15:  # The recorded seeds have no readers.
            calls.append(self._load())
        for _ in range(self.random.choice((1, 1, 2, 3))):
            chance = self.random.random()
            if chance < 0.05:
                calls.append(self._select())
            elif chance < 0.12:
                calls.append(Call(self._read()))
            elif chance < 0.27:
                calls.append(Call(self._publish()))
            elif self.random.random() >= self._produces_chance:
                calls.append(self._consume(may_block=all(call.timeout_ms is None for call in calls)))
            else:
                calls += self._transaction() if chance < 0.5 else [Call(self._push())]
        return calls

    # Commands

    def _select(self) -> Call:
        return Call([b"SELECT", b"%d" % self.random.choice(self.world.options.databases)], is_control=True)

    def _load(self) -> Call:
        """Each connection has its own library, because a load from an abandoned one may still commit later."""
        if self._library_of is not self.connection:
            self._library_of, self._library = self.connection, b"lib%d" % self.world.tick()
        version = self.world.tick()
        source = LIBRARY % (self._library, self._library, version)
        return Call([b"FUNCTION", b"LOAD", b"REPLACE", source], is_control=True, library_version=version)

    def _element(self) -> bytes:
        self._elements += 1
        return b"%b.%d" % (self.id.encode(), self._elements)

    def _push(self) -> Command:
        pick = self.random.choice
        kind = pick(self.world.options.queue_types)
        if kind == "stream" and self.random.random() < 0.3:
            return [b"XGROUP", b"CREATE", pick(STREAMS), GROUP, b"0", b"MKSTREAM"]
        return self._push_to(pick(KEYS_BY_TYPE[kind]), pick((1, 1, 1, 3)))

    def _push_to(self, key: bytes, count: int) -> Command:
        pick = self.random.choice
        elements = [self._element() for _ in range(count)]
        if key in LISTS:
            return [pick((b"RPUSH", b"LPUSH")), key, *elements]
        if key in SORTED_SETS:
            return [b"ZADD", key, pick((b"-1", b"0.5", b"7")), elements[0]]
        if key == SET:
            return [b"SADD", key, *elements]
        return [b"XADD", key, b"MAXLEN", b"5", b"*", b"job", elements[0]]

    def _publish(self) -> Command:
        return [
            self.random.choice((b"PUBLISH", b"PUBLISH", b"SPUBLISH")),
            self.random.choice(CHANNELS),
            self._element(),
        ]

    def _transaction(self) -> list[Call]:
        """Return a transaction or script that publishes. Some of them must have no effect."""
        pick = self.random.choice
        ending = pick(("commit", "commit", "commit", "discard", "invalid", "abort"))
        if ending == "abort":
            return [Call([b"EVAL", ABORTED_SCRIPT, b"1", pick(LISTS), pick(CHANNELS), self._element()], must_fail=True)]
        queued = [self._publish(), [b"RPUSH", pick(LISTS), self._element()]]
        queued.append(pick((self._publish(), [b"BLPOP", *LISTS, b"0"])))
        self.random.shuffle(queued)
        queued += [[b"RPUSH"]] if ending == "invalid" else []
        last = Call([b"EXEC"], queued, must_fail=ending == "invalid")
        calls = [Call(command, is_control=True) for command in ([b"MULTI"], *queued)]
        return [*calls, Call([b"DISCARD"], is_control=True) if ending == "discard" else last]

    def _read(self) -> Command:
        pick = self.random.choice
        reads = {
            "list": [b"LRANGE", pick((*LISTS, MOVED)), b"0", b"-1"],
            "zset": [b"ZRANGE", pick(SORTED_SETS), b"0", b"-1"],
            "set": [b"SMEMBERS", SET],
            "stream": pick(([b"XRANGE", pick(STREAMS), b"-", b"+"], [b"XPENDING", pick(STREAMS), GROUP])),
        }
        return reads[pick(self.world.options.queue_types)]

    def _consume(self, *, may_block: bool) -> Call:
        random, pick = self.random, self.random.choice
        kind = pick(self.world.options.queue_types)
        if kind == "set":
            return Call([b"SPOP", SET])
        if kind == "stream" and self._unacknowledged and random.random() < 0.5:
            return Call(self._unacknowledged.pop())
        keys = random.sample(KEYS_BY_TYPE[kind], pick((1, 2)))
        keys += [MOVED] if kind == "list" and random.random() < 0.3 else []
        timeout_ms = pick(TIMEOUTS_MS) if may_block and random.random() < 0.85 else None
        if kind == "stream":
            return Call(self._read_streams(keys, timeout_ms), timeout_ms=timeout_ms)
        if timeout_ms is None:
            if kind == "zset":
                return Call(pick(([b"ZPOPMIN", keys[0]], [b"ZREMRANGEBYRANK", keys[0], pick((b"0", b"1")), b"2"])))
            return Call(pick(([b"LPOP", keys[-1]], [b"RPOP", keys[0], b"2"])))
        seconds = b"%g" % (timeout_ms / 1000)
        if kind == "zset":
            return Call([b"BZPOPMIN", *keys, seconds], timeout_ms=timeout_ms)
        commands = (
            [b"BLPOP", *keys, seconds],
            [b"BRPOP", *keys, seconds],
            [b"BLMOVE", keys[0], MOVED, b"LEFT", b"RIGHT", seconds],
            [b"BLMPOP", seconds, b"%d" % len(keys), *keys, pick((b"LEFT", b"RIGHT")), b"COUNT", b"2"],
        )
        return Call(pick(commands), timeout_ms=timeout_ms)

    def _read_streams(self, keys: list[bytes], timeout_ms: int | None) -> Command:
        block = [] if timeout_ms is None else [b"BLOCK", b"%d" % timeout_ms]
        if self.random.random() < 0.6:
            count = self.random.choice((b"1", b"2"))
            return [
                b"XREADGROUP",
                b"GROUP",
                GROUP,
                self.id.encode(),
                b"COUNT",
                count,
                *block,
                b"STREAMS",
                keys[0],
                b">",
            ]
        is_from_now = bool(block) and self.random.random() < 0.5
        ids = [b"$" if is_from_now else self._last_ids.get((self._database, key), b"0") for key in keys]
        return [b"XREAD", *block, b"STREAMS", *keys, *ids]

    # Replies

    def on_data(self, connection: ClientConnection, data: bytes) -> None:
        for reply in connection.replies(data):
            if not self.pending:
                raise Violation(f"an unsolicited reply: {self.id}: {reply!r}")
            self._on_reply(connection, self.pending.pop(0), reply)
            self._expect_reply()

    def _on_reply(self, connection: ClientConnection, call: Call, reply: Any) -> None:
        call.answered_seq = self.checks.committed_seq
        name = reply[-1] if call.library_version and isinstance(reply, list) else reply
        if call.library_version and isinstance(name, bytes):
            self._function, self._loaded = name, call.library_version
        if call.is_control:
            return
        if self._reports_seq and not isinstance(reply, hiredis.ReplyError):
            call.reported_seq, reply = reply
            self.checks.on_seq(call.reported_seq, call)
        call.reply = reply = _normalized(call.command[0], reply)
        if reply is None and call.timeout_ms is not None:
            self.world.count("waits that timed out")
            waited_ms = (self.world.now_ms - call.sent_ms) * (1 + self.world.options.clock_drift)
            was_unblocked = (connection.host.id, connection.ids[1]) in self.checks.unblocked_by_fuzzers
            if waited_ms < (call.timeout_ms or inf) and not was_unblocked:
                raise Violation(f"S22 a null reply after only {waited_ms:.1f} ms: {call}")
        if call.command[0].startswith(b"XREAD") and isinstance(reply, list):
            for key, rows in reply:
                self._last_ids[call.database, key] = rows[-1][0]
                if call.command[0] == b"XREADGROUP":
                    self._unacknowledged.append([b"XACK", key, GROUP, *(id_ for id_, _ in rows)])

    def _expect_reply(self) -> None:
        """A blocking command may start an attempt just before its timeout, and XREAD needs two to resolve `$`."""
        if self.connection is not None and self.pending and (call := self.pending[0]).timeout_ms != 0:
            wait_ms = ANSWER_MS_MAX if call.timeout_ms is None else 2 * (call.timeout_ms + ANSWER_MS_MAX)
            after_timeout(self.connection, wait_ms, self._check_answered, call)

    def _check_answered(self, call: Call, settled_term: int = 0) -> None:
        """A pop in flight waits for its outcome. It hangs only if two checks find the same working leader."""
        connection = self.connection
        if call not in self.pending or connection is None or not connection.host.must_answer(connection):
            return
        node = connection.host.node
        raft, waiter = node.raft, node.services.waiters._waiters.get(connection.ids[1])
        pending_replies = waiter.attempt.pending_replies if waiter and waiter.attempt else ()
        is_in_flight = any(map(node.sessions.deadlines.awaits_outcome, pending_replies))
        is_settled = (
            raft.leader and raft.index.term_at(raft.commit_seq) == raft.term and raft.commit_seq == raft.index.last_seq
        )
        if not is_in_flight or (is_settled and raft.term == settled_term):
            raise Violation(f"S22 a command hangs: {call} [{connection.host!r}]")
        self.world.count("pops that outlast their timeout")
        after_timeout(connection, ANSWER_MS_MAX, self._check_answered, call, raft.term if is_settled else 0)


def _normalized(name: bytes, reply: Any) -> Any:
    """Return a reply in the form that queue_commands.py uses."""
    if isinstance(reply, hiredis.ReplyError):
        return str(reply)
    if isinstance(reply, float):
        return b"%g" % reply
    if isinstance(reply, dict):
        return [list(pair) for pair in reply.items()]
    if name == b"SMEMBERS":
        return sorted(reply)
    return [_normalized(b"", each) for each in reply] if isinstance(reply, list) else reply
