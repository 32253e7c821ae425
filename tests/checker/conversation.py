"""A protocol fuzzer for one connection, with a model that predicts the replies.

    conversation = Conversation(Random(1), b"mine.", LIMITS)
    data = conversation.generate()          generates valid and invalid commands, possibly with a protocol error
    conversation.sent(data)                 records the bytes as they are sent, whole or in pieces
    conversation.received(reply_bytes)      raises UnexpectedReply if a reply is wrong
    conversation.closed()                   the node closed the connection; raises it too if a reply was still due

No other client writes to the fuzzer's keys, so the replies must equal those from running the commands in order on a
private key space. This holds on leaders and followers, in any pipeline and across leader changes. Every command gets
one reply, in order, and only invalid commands get errors. The exceptions are:

- A refused command (such as CLUSTERDOWN) was not applied, and later commands must not see its effect.
- After UNKNOWN or a suppressed reply, the contents of the keys are unknown, so the fuzzer switches to new keys.
- After READONLY, a read may return a stale value.
- A key without the fuzzer's prefix may hold anything, because broken framing can turn other arguments into keys.
- After WATCH, EXEC may return null and run nothing. It also runs nothing if a command was refused instead of queued.
- Commands about the connection or the node must get a reply, but its content is not checked.
- CHANGES shows the writes of all clients, so only the shape of its reply is checked.
- A command that depends on chance or on the clock, such as SPOP, also makes the fuzzer switch to new keys.
- A blocking command may end the connection. That is how a node reports an unknown outcome or cancels the wait.

The fuzzer stays in database 0, subscribes to nothing and does not start MONITOR.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from dataclasses import dataclass
from itertools import takewhile
from math import inf
from random import Random
from typing import Any, Final

import hiredis

from kvnode.access.users import DEFAULT
from kvnode.net.refused import Refused
from kvnode.net.replies import RESP2, RESP3, encode
from kvnode.net.requests import Requests
from kvnode.node.feed.request import FeedRequest
from kvnode.node.sessions.logins import credentials_in
from kvnode.node.sessions.requests import ABORTED, QUEUED
from kvnode.reply import OK, CommandError
from kvnode.scripting.scripts import Scripts
from kvnode.store.command_table import resolve
from kvnode.store.effects import Entry
from kvnode.store.execution.slicing import finish
from kvnode.store.execution.spec import CommandSpec, Kind
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import Limits
from tests.checker.commands import ROWS_WITHOUT_FEED, SETTING, CommandGenerator
from tests.checker.multi_state import ANY_ERROR, MultiState
from tests.support.store.hosts import OpenScriptHost, new_evaluation

NOT_APPLIED = ("CLUSTERDOWN ", "LOADING ", "MISCONF ", "ERR max number of clients")
ANYTHING: Final[Any] = object()
ANY_VALUE: Final[Any] = object()
"""Matches any reply that is not an error."""
ANY_VALUE_OR_WRONG_TYPE: Final[Any] = object()
"""Also matches a type error, or a syntax error, because some commands parse their options only if the key exists."""
ANY_PAGE: Final[Any] = object()
"""Matches a reply to a valid CHANGES."""

RANDOM: Final = ("HRANDFIELD", "RANDOMKEY", "SRANDMEMBER", "ZRANDMEMBER", "PUBLISH", "SPUBLISH")
"""The model cannot predict these replies, but it knows the keys afterwards."""
RANDOM_WRITES: Final = ("SPOP", "XREADGROUP", "XCLAIM", "XAUTOCLAIM", "XGROUP|CREATECONSUMER")
"""These store a random choice or the current time. So does XADD when it generates an id."""
WAIT_MS_MAX: Final = 1000
BLOCK_MS_MAX: Final = 10
SCRIPT_MS_MAX: Final = 1000.0
SCRIPT_BYTES_MAX: Final = 1 << 24


class UnexpectedReply(AssertionError):
    """A reply differs from the model's prediction, or is missing."""


@dataclass(slots=True)
class PendingRequest:
    """A request that awaits its reply.

    `runs` holds the commands that it executes: none if it is queued, and the whole queue for EXEC. `reply` is the
    expected reply, or None if that depends on the keys.
    """

    number: int
    command: list[bytes]
    reply: Any
    runs: list[list[bytes]]
    is_silent: bool
    reads_locally: bool
    reports_seq: bool
    is_watching: bool

    def __str__(self) -> str:
        return " ".join(repr(word)[1:60] for word in self.command[:8])

    @property
    def is_exec(self) -> bool:
        return self.reply is None and self.runs != [self.command]

    @property
    def may_write(self) -> bool:
        return any(map(_may_write, self.runs))

    @property
    def blocks(self) -> bool:
        return self.runs == [self.command] and _blocks(self.command)

    @property
    def may_be_unknown(self) -> bool:
        """Whether -UNKNOWN is a valid reply. WATCH, EXEC and kills count, because they change the leader's state."""
        match [word.lower() for word in self.command[:3]]:
            case [b"watch" | b"member", *_] | [b"script", b"load" | b"flush", *_] | [b"script" | b"function", b"kill"]:
                return True
            case words:
                return self.is_exec or self.may_write or words == [b"config", b"set", SETTING]


class Conversation:
    """The fuzzer and model for one connection.

    `may_flush` lets every client flush all keys. With it or with `may_lose_writes`, values are not checked. `victims`
    are the addresses of the connections that this one may kill. `may_follow` allows CHANGES, and `may_notify` lets it
    turn keyspace notifications on and off.
    """

    def __init__(
        self,
        random: Random,
        prefix: bytes,
        limits: Limits,
        request_bytes_max: int,
        *,
        may_flush: bool = False,
        may_lose_writes: bool = False,
        may_follow: bool = True,
        may_notify: bool = False,
        victims: tuple[bytes, ...] = (),
        on_seq: Callable[[int], None] = lambda seq: None,
        on_command: Callable[[list[bytes]], None] = lambda command: None,
    ) -> None:
        self.asked: deque[PendingRequest] = deque()
        """The requests without a reply so far. Silent ones never get one."""
        self.count = 0
        """The number of requests sent."""
        self.is_over = False
        """Whether the node reads no more requests, as after QUIT or a protocol error."""
        self._random = random
        self._prefix = prefix
        self._may_flush = may_flush
        self._knows_values = not may_flush and not may_lose_writes
        self._victims = victims
        self._may_follow = may_follow
        self._may_notify = may_notify
        self._on_seq = on_seq
        self._on_command = on_command
        self._parser = Requests(request_bytes_max)
        self._reader = hiredis.Reader()
        self.keyspace = KeySpace(limits)
        self._evaluation = new_evaluation(self.keyspace)
        self._evaluation.host.scripts = Scripts(SCRIPT_MS_MAX, SCRIPT_BYTES_MAX, lambda: 0.0, host=OpenScriptHost())
        self._multi = MultiState()
        self._key_generation = 0
        self._generator = CommandGenerator(random, b"%b0." % prefix)
        self._last: list[bytes] = []
        self._is_multi_aborted = self._has_just_blocked = self._is_unpredictable = False
        self._follows_members = False
        self._is_silent = self._skips = self._reads_locally = self._reports_seq = False
        self._node_reports_seq = False
        """The mode after the last request that the node has run. A refused RESET, for example, does not change it."""

    def __repr__(self) -> str:
        return f"Conversation {self._prefix!r} asked={len(self.asked)} over={self.is_over}"

    # Requests

    def generate(self, commands_max: int) -> bytes:
        """Return up to `commands_max` encoded commands. Report them with `sent` once they are sent."""
        random, generator = self._random, self._generator
        commands = [self._command() for _ in range(random.randint(1, commands_max))]
        data = b"".join(map(generator.encode, commands))
        # Broken framing could give a blocking command another command's argument as its timeout.
        return generator.break_framing(data) if random.random() < 0.02 and not any(map(_blocks, commands)) else data

    def _command(self) -> list[bytes]:
        """Return a random command that does not interfere with other clients."""
        random, generator = self._random, self._generator
        while True:
            command = self._last if self._last and random.random() < 0.3 else self._new_command()
            if random.random() < 0.4:
                command = generator.mutate(command)
            if self._is_harmless(command):
                self._last = command
                return command

    def _new_command(self) -> list[bytes]:
        random, generator = self._random, self._generator
        if self._may_notify and random.random() < 0.02:
            return generator.about_notifications()
        if self._may_follow and random.random() < 0.03:
            return generator.valid(resolve([b"CHANGES", b"0"]))
        return generator.valid(random.choice(ROWS_WITHOUT_FEED))

    def _is_harmless(self, command: list[bytes]) -> bool:
        try:
            row = resolve(command)
            if row.name == "QUIT":
                return self._random.random() < 0.2
            if row.waits_for_replicas:
                return not command[-1].isdigit() or 0 < int(command[-1]) <= WAIT_MS_MAX  # 0 may block forever.
            if row.name == "CLIENT|KILL":
                return command[-1] in self._victims and len(command) < 5
            if row.name == "FAILOVER":
                return len(command) > 1  # It names no member then. Leader changes belong to the fault schedule.
            if row.name == "CHANGES":
                return FeedRequest(command).block_ms <= BLOCK_MS_MAX
            if row.name in ("MONITOR", "CLIENT|PAUSE", "CLIENT|UNPAUSE", "CLIENT|TRACKING", "UPGRADE"):
                return False
            if row.name in ("FUNCTION|DUMP", "FUNCTION|FLUSH", "FUNCTION|LIST", "FUNCTION|STATS"):
                return False  # Other clients may have libraries.
            if row.name.endswith("SUBSCRIBE") or (row.name == "SELECT" and command[1].isdigit() and int(command[1])):
                return False
            if (wait := row.wait_of(command)) is not None and not 0 < wait.timeout_ms <= BLOCK_MS_MAX:
                return False
            if row.kind is not Kind.WRITE:
                return True
            reply = row.evaluate(self._evaluation, command)  # type: ignore[misc]
            if isinstance(reply, Generator):
                finish(reply)
        except CommandError:
            self._evaluation.roll_back()
            return True
        effects = self._evaluation.effects
        self._evaluation.roll_back()
        return all(map(self._is_own, effects))

    def _is_own(self, effect: Entry) -> bool:
        if len(effect) == 1:
            return self._may_flush
        return effect[0] != "IN" and effect[1].startswith(self._prefix)

    def sent(self, data: bytes) -> None:
        """Record sent bytes. The model parses them in the same chunks as the node."""
        if self.is_over:
            return
        commands = self._parser.feed(data)
        if self._parser.fault is not None:
            commands = [*commands, Refused(self._parser.fault)]
        for command in commands:
            self._track_request(command)
            if self.is_over:
                return
        self.is_over = self._parser.fault is not None

    def _track_request(self, command: list[bytes]) -> None:
        is_silent = self._is_silent or self._skips
        self._skips = False
        was_watching = self._multi.is_watching
        reply, runs = self._multi.take(command)
        self._follows_members |= any([word[:10].upper() for word in run] == [b"CLIENT", b"MEMBERS"] for run in runs)
        for run in runs:
            self._on_command(run)
        match [word[:10].upper() for word in command] if runs == [command] else []:
            case [b"CLIENT", b"REPLY", (b"ON" | b"OFF" | b"SKIP") as mode]:
                is_silent = mode != b"ON"
                self._is_silent = mode == b"OFF" or (mode == b"SKIP" and self._is_silent)
                self._skips = mode == b"SKIP"
            case [b"CLIENT", b"REPLYSEQ", (b"ON" | b"OFF") as mode]:
                self._reports_seq = mode == b"ON"
            case [(b"READONLY" | b"READWRITE") as mode]:
                self._reads_locally = mode == b"READONLY"
            case [b"RESET"]:
                is_silent = self._is_silent = self._reads_locally = self._reports_seq = False
            case [b"QUIT", *_]:
                self.is_over = True
        self.count += 1
        modes = is_silent, self._reads_locally, self._reports_seq, was_watching
        self.asked.append(PendingRequest(self.count, command, reply, runs, *modes))

    # Replies

    def due(self, count: float = inf) -> list[PendingRequest]:
        """Return those of the first `count` requests that still need a reply."""
        return [asked for asked in self.asked if asked.number <= count and not asked.is_silent]

    def received(self, data: bytes) -> None:
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            if not (self._follows_members and isinstance(reply, hiredis.PushNotification) and reply[0] == b"members"):
                self._check_reply(reply)

    def closed(self) -> None:
        unanswered = [*takewhile(lambda asked: asked.is_silent, self.asked), *self.due()[:1]]
        if self._has_just_blocked or any(asked.blocks for asked in unanswered):
            return
        if any((credentials_in(asked.command) or (DEFAULT,))[0] != DEFAULT for asked in unanswered):
            return  # Without a quorum, a node cannot tell whether the name is that of a cluster user.
        if due := self.due():
            raise UnexpectedReply(f"closed, and no reply to {'; '.join(map(str, due))}")
        if not self.is_over:
            raise UnexpectedReply("closed without a reason")

    def leave(self) -> None:
        """Record a half-close. Pending requests still need their replies."""
        self.is_over = True

    def _check_reply(self, reply: Any) -> None:
        while self.asked and self.asked[0].is_silent:
            self._node_reports_seq |= self.asked[0].reports_seq
            self._abandon_keys(self.asked.popleft())
        match reply:
            case [int(seq), refusal] if self._node_reports_seq and _is_refusal(refusal):
                self._on_seq(seq)
                reply = refusal
        if not self.asked:
            if _is_refusal(reply):
                return  # too many clients, or shutting down
            raise UnexpectedReply(f"unsolicited reply {reply!r:.200}")
        asked = self.asked.popleft()
        self._has_just_blocked = asked.blocks
        if asked.reports_seq and not isinstance(reply, hiredis.ReplyError):
            if not isinstance(reply, list) or len(reply) != 2 or not isinstance(reply[0], int):
                raise UnexpectedReply(f"a reply without its seq: {asked} -> {reply!r:.200}")
            self._on_seq(reply[0])
            reply = reply[1]
        error = str(reply) if isinstance(reply, hiredis.ReplyError) else ""
        if asked.reply is OK:
            self._is_multi_aborted = False
        if _is_refusal(reply):
            self._is_multi_aborted |= asked.reply is QUEUED
            return
        self._node_reports_seq = asked.reports_seq
        if self._is_multi_aborted and error == ABORTED:
            return
        if error.startswith("UNKNOWN "):
            if not asked.may_be_unknown:
                raise UnexpectedReply(f"a command that changes nothing has an unknown outcome: {asked}")
            self._abandon_keys(asked)
            return
        if asked.is_exec and reply is None and asked.is_watching:
            return
        expected = asked.reply if asked.reply is not None else self._expected(asked)
        if not _matches(reply, expected):
            shown = "no error" if expected in (ANY_VALUE, ANY_VALUE_OR_WRONG_TYPE) else repr(expected)[:200]
            shown = "a page" if expected is ANY_PAGE else shown
            raise UnexpectedReply(f"{asked} -> {reply!r:.200}, and not {shown}")

    def _abandon_keys(self, asked: PendingRequest) -> None:
        """Switch to new keys if this request may have changed the current ones unpredictably."""
        if asked.may_write and any(map(self._is_known, asked.runs)):
            self._last = []
            self._key_generation += 1
            self._generator = CommandGenerator(self._random, b"%b%d." % (self._prefix, self._key_generation))

    def _is_known(self, command: list[bytes]) -> bool:
        """Whether the command uses no abandoned key."""
        known = self._generator.prefix
        return all(word.startswith(known) for word in command if word.startswith(self._prefix))

    def _expected(self, asked: PendingRequest) -> Any:
        """Run the request on the model and return the expected reply."""
        replies = [self._reply(command, asked) for command in asked.runs]
        self._evaluation.mark_logged(0)
        self.keyspace.journal.commit(0)
        if self._is_unpredictable or self.keyspace.db.has_ttls:  # Only the node knows the time.
            self._is_unpredictable = False
            self._abandon_keys(asked)
            self.keyspace.apply([("FLUSHALL",)])
            replies = [ANYTHING if asked.is_exec else ANY_VALUE for _ in replies]
        return replies if asked.is_exec else replies[0]

    def _reply(self, command: list[bytes], asked: PendingRequest) -> Any:
        if isinstance(command, Refused):
            return CommandError(command.text)
        try:
            row = resolve(command)
            if row.name == "CHANGES":
                FeedRequest(command)
                return ANY_PAGE
        except CommandError as error:
            return error
        if row.kind is Kind.SESSION:
            return command[1] if row.name in ("ECHO", "PING") and len(command) == 2 else ANYTHING
        if not self._knows_values or not self._is_known(command):
            return ANYTHING
        reply = self._evaluation.run(self._evaluation, command, False, True)
        reply = finish(reply) if isinstance(reply, Generator) else reply
        is_error = isinstance(reply, CommandError)
        if not is_error and (row.name in RANDOM_WRITES or (row.name == "XADD" and b"*" in command)):
            self._is_unpredictable = True
        keys = row.keys_of(command)
        others = [key for key in keys if not key.startswith(self._prefix)]
        if others and len(others) < len(keys) and row.kind is Kind.WRITE:
            self._abandon_keys(asked)  # It may have copied another client's value.
        if others or (asked.reads_locally and row.kind is Kind.READ and not asked.is_exec):
            return ANYTHING if is_error else ANY_VALUE_OR_WRONG_TYPE
        return ANY_VALUE if (row.name in RANDOM or row.whole) and not is_error else reply


def _is_refusal(reply: Any) -> bool:
    return isinstance(reply, hiredis.ReplyError) and str(reply).startswith(NOT_APPLIED)


def _blocks(command: list[bytes]) -> bool:
    try:
        row = resolve(command)
        return FeedRequest(command).block_ms > 0 if row.name == "CHANGES" else row.wait_of(command) is not None
    except CommandError:
        return False


def _may_write(command: list[bytes]) -> bool:
    try:
        row: CommandSpec = resolve(command)
    except CommandError:
        return False
    return row.kind is Kind.WRITE or row.replaced


def _matches(reply: Any, expected: Any) -> bool:
    """Compare a reply with the expected one in either protocol version. Errors are compared by their text."""
    if expected is ANYTHING:
        return True
    if expected is ANY_PAGE:
        return _is_page(reply)
    if expected is ANY_VALUE_OR_WRONG_TYPE:
        of_another_type = "WRONGTYPE", "ERR syntax error", "ERR The specified keys must contain string values"
        return not isinstance(reply, hiredis.ReplyError) or str(reply).startswith(of_another_type)
    if expected is ANY_ERROR or expected is ANY_VALUE:
        return isinstance(reply, hiredis.ReplyError) is (expected is ANY_ERROR)
    if isinstance(expected, list):
        return isinstance(reply, list) and len(reply) == len(expected) and all(map(_matches, reply, expected))
    reader = hiredis.Reader()
    reader.feed(encode(expected, RESP2) + encode(expected, RESP3))
    return _comparable(reply) in (_comparable(reader.gets()), _comparable(reader.gets()))


def _is_page(reply: Any) -> bool:
    match reply:
        case [bytes(), list(rows)]:
            return all(len(row) >= 5 and [*map(type, row[:4])] == [int, int, int, bytes] for row in rows)
    return isinstance(reply, hiredis.ReplyError) and str(reply).startswith(("COMPACTED ", "DIVERGED ", "UNBLOCKED "))


def _comparable(reply: Any) -> Any:
    if isinstance(reply, list):
        return [*map(_comparable, reply)]
    return f"-{reply}" if isinstance(reply, hiredis.ReplyError) else reply
