"""Command execution on a follower: forward writes to the leader and serve reads locally after a ReadIndex request.

A leader that cannot currently evaluate commands also uses this path.

A session has one pending reply at a time, which covers a run of consecutive commands. A run that starts with a read
contains only reads, and all reads in a turn share one ReadIndex request. A run that starts with a write is forwarded
along with the reads that follow it, because the leader evaluates them in order. SCAN, whose cursors are local to a
node, and other reads of the whole keyspace are never forwarded.

Safety: A forwarded request is addressed to one leader and term. If it is refused, it had no effect and is retried. If
the link breaks or the request times out first, the outcome is unknown. Its writes are then never resent, because they
could be applied twice.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any, Final

from kvnode.net.refused import Refused
from kvnode.node.commands.scripts import replicated
from kvnode.node.forwarded_scripts import ForwardedScripts
from kvnode.node.long_turns import extra_wait_ms
from kvnode.node.peers import Peers
from kvnode.node.service.node_commands import NodeCommands
from kvnode.node.service.reads import Reads
from kvnode.node.service.transactions import Transactions
from kvnode.node.service.waits import Waits
from kvnode.node.sessions.session import Command, PendingReply, RemoteSession, RequestBatch, Session
from kvnode.node.sessions.sessions import Sessions, may_write
from kvnode.node.wire import Forward, ForwardReplies, ForwardScripts
from kvnode.reply import CommandError
from kvnode.store.commands import scripts
from kvnode.store.commands.spec import CommandSpec, Kind
from kvnode.store.commands.table import resolve

FORWARD_BYTES_MAX = 1024 * 1024
"""A Forward message is sent once it reaches this size. A single request may exceed it."""
NOT_APPLIED: Final = "The command was not applied"
TOO_LONG: Final = f"ERR the request and its scripts are too long to forward to the leader. {NOT_APPLIED}"
WORD_BYTES: Final = 5
"""Maximum msgpack overhead per argument."""
LEFT_MS_MAX: Final = 2**40
"""The remaining time that is sent for a request without a timeout."""


class FollowerService:
    def __init__(
        self,
        sessions: Sessions,
        peers: Peers,
        free: Callable[[Session, RequestBatch], bool],
        first_request_id: int,
        reads: Reads,
        waits: Waits,
        session_commands: NodeCommands,
        transactions: Transactions,
    ) -> None:
        """`free` is `LeaderService.free`, which runs commands that free space when the disk is full."""
        self.raft = sessions.raft
        self._sessions = sessions
        self._turn = sessions.turn
        self._reads = reads
        self._waits = waits
        self._session_commands = session_commands
        self._transactions = transactions
        self._peers = peers
        self._free = free
        self._scripts = ForwardedScripts(sessions.turn, sessions.applier.evaluation)
        # Ids start at a random number so that a reply meant for an earlier run cannot match a request from this one.
        self._request_id = first_request_id
        self._forwards: dict[int, tuple[str, PendingReply]] = {}  # request id -> (leader, pending reply)
        self._requests: list[list[Any]] = []  # requests from this turn that have not been sent yet
        self._requests_bytes = 0

    # Running commands

    def run(self, session: Session) -> None:
        """Run the session's queued commands until one has to wait."""
        while (batch := session.batch) is not None and not session.pending_replies and not session.is_backed_up:
            if self._sessions.should_yield(session):
                self._sessions.run_next_turn(session)
                return
            command = batch.commands[batch.position]
            if session.queue is not None:
                self._transactions.run(session, batch)
                continue
            try:
                spec = resolve(command)
            except CommandError as error:
                reply = CommandError(command.text) if isinstance(command, Refused) else error
                self._sessions.answer(self._sessions.start(session, batch), reply)
                continue
            if spec.controls_transaction:
                self._transactions.run(session, batch)
                continue
            if self.raft.divergence is not None and not spec.is_local:
                # Safety: This log has diverged from the leader's, so reads could return wrong data. Forwarding writes
                # would be safe, but they are refused too because the client could not read them back here.
                if batch.deadline_ms > self._turn.now_ms:
                    self._sessions.wait(session)  # the divergence may be resolved before the request times out
                    return
                refusal = f"CLUSTERDOWN {self.raft.divergence}, so this node is not serving requests. {NOT_APPLIED}"
                self._sessions.answer(self._sessions.start(session, batch), CommandError(refusal))
                continue
            if self._sessions.refuse_expired(session, batch, spec):
                continue
            if not self._run(session, batch, command, spec):
                self._sessions.wait(session)
                return

    def _run(self, session: Session, batch: RequestBatch, command: Command, spec: CommandSpec) -> bool:
        """Start a run of commands of one kind. Return False if it must wait for a leader."""
        if spec.is_local:
            is_version_known = self._sessions.applier.applied_seq > 0
            if spec.group == "scripting" and not is_version_known and batch.deadline_ms > self._turn.now_ms:
                return False  # The cluster version decides whether SCRIPT LOAD is replicated.
            may_wait = spec.waits_for_election and batch.deadline_ms > self._turn.now_ms
            if may_wait and self._session_commands.host.status.expects_leader():
                return False
            self._session_commands.run(session, batch, spec)
            return True
        if spec.kind is Kind.READ and not self._reads.is_for_leader(session, spec, command):
            return self._read(session, batch)
        if self.raft.leading:
            return self._run_on_read_only_leader(session, batch, spec)
        leader = self.raft.leader
        if leader is None or not self._peers.can_forward_to(leader):
            return False
        if spec.waits_for_replicas:
            pending = self._sessions.start(session, batch)
            pending.deadline_ms = max(pending.deadline_ms, self._end_of_wait_ms(command))
            self._forward(leader, pending, may_run_scripts=False)
        else:
            self._forward_writes(leader, session, batch)
        return True

    def _end_of_wait_ms(self, command: Command) -> float:
        """Return the time by which the leader must have replied to a WAIT, or infinity if it has no timeout."""
        if not command[2].isdigit():
            return 0.0  # the leader will reject the invalid timeout
        timeout_ms = min(int(command[2][:20]), LEFT_MS_MAX)
        return self._turn.now_ms + timeout_ms + self._sessions.config.request_timeout_ms if timeout_ms else inf

    def _run_on_read_only_leader(self, session: Session, batch: RequestBatch, spec: CommandSpec) -> bool:
        """Handle a command on a leader that cannot write to its log. Return False if the command should wait."""
        refusal = self._sessions.disk.refusal
        if refusal is None or spec.kind is Kind.READ:  # a read here is waiting for an expired key to be deleted
            return False
        if spec.frees and not spec.is_wide(batch.commands[batch.position]):
            if self._free(session, batch):
                return True
            if self._sessions.disk.uncommitted_ms < self._sessions.config.heartbeat_ms:
                return False  # The records before it may still commit.
        pending = self._sessions.start(session, batch)
        if spec.kind is Kind.WRITE:
            self._sessions.answer(pending, CommandError(refusal))
        else:
            self._waits.start(pending)
        return True

    def _read(self, session: Session, batch: RequestBatch) -> bool:
        ticket = None
        if not session.reads_locally:
            ticket = self.raft.read()
            if ticket is None:
                return False

        def fits(spec: CommandSpec, command: Command) -> bool:
            return spec.kind is Kind.READ and not self._reads.is_for_leader(session, spec, command)

        pending = self._sessions.start(session, batch, _count(session, batch, fits))
        if ticket is None:
            self._reads.read_locally(pending)
        else:
            self._reads.add(pending, ticket)
        return True

    # Forwarding

    def _forward_writes(self, leader: str, session: Session, batch: RequestBatch) -> None:
        reads_too = not session.reads_locally
        may_run_scripts, inlined_bytes = False, 0

        def fits(spec: CommandSpec, command: Command) -> bool:
            nonlocal may_run_scripts, inlined_bytes
            if inlined_bytes >= FORWARD_BYTES_MAX:
                return False
            if spec.kind is Kind.SESSION and spec.name == "SCRIPT|LOAD":  # A pipeline of these takes one round trip.
                command[:] = replicated(self._session_commands.host.store, session, spec.name, command) or command
                return command[0] == scripts.LOAD
            if spec.group == "scripting" or spec.name == "EXEC":
                may_run_scripts = True
                inlined_bytes += self._scripts.inlined_bytes(session, command)
            return spec.kind is Kind.WRITE or (reads_too and spec.kind is Kind.READ and not spec.whole)

        pending = self._sessions.start(session, batch, _count(session, batch, fits))
        self._forward(leader, pending, may_run_scripts=may_run_scripts)

    def _forward(self, leader: str, pending: PendingReply, *, may_run_scripts: bool) -> None:
        session, commands = pending.session, pending.commands
        listed: list[list[Any]] = []
        if may_run_scripts:
            commands, listed = self._scripts.attach(session, commands)
        size = sum(sum(map(len, command)) + WORD_BYTES * len(command) for command in commands)
        for sha, source in listed:
            size += len(sha) + 2 * WORD_BYTES + (len(source) if type(source) is bytes else 0)
        if size >= FORWARD_BYTES_MAX:
            if size > self._sessions.config.record_bytes_max:
                self._sessions.answer_refused(pending, TOO_LONG)
                return
            self.flush()
        pending.is_logged = True
        self._request_id += 1
        self._forwards[self._request_id] = (leader, pending)
        left_ms = int(min(max(0.0, pending.deadline_ms - self._turn.now_ms), LEFT_MS_MAX))
        mode = [session.protocol, session.tells_seq, session.last_write_seq]
        self._requests.append([self._request_id, *mode, left_ms, commands])
        if listed:
            self._requests[-1].append(listed)
        self._requests_bytes += size
        if self._requests_bytes >= FORWARD_BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        """Send this turn's requests to the leader. If the leader changed, `on_change` has already requeued them."""
        if not self._requests:
            return
        if self.raft.leader is not None:
            self._peers.send(self.raft.leader, Forward(self.raft.term, self._requests))
        self._requests = []
        self._requests_bytes = 0

    def on_replies(self, peer: str, replies: ForwardReplies) -> None:
        for request_id, done, data, last_write_seq in replies.outcomes:
            leader, pending = self._forwards.get(request_id, (None, None))
            if pending is None or leader != peer:
                continue  # too late: the client has already received -UNKNOWN
            del self._forwards[request_id]
            if pending.conditions == 0:
                continue
            session = pending.session
            session.last_write_seq = max(session.last_write_seq, last_write_seq)
            if done == 0:
                session.put_back(pending)
            else:
                pending.replies = [b"" if session.drops_reply() else data]
                pending.conditions = 0
                if (rest := pending.commands[done:]) and not session.is_gone:
                    session.batches.insert(0, RequestBatch(rest, pending.deadline_ms, 0))
                # Requeue the rest before releasing, or a half-closed connection would be closed too early.
                self._sessions.release(session)
            if done == 0:
                self._sessions.wait(session)  # refused, so retry later rather than immediately
            else:
                self._sessions.enqueue(session)

    def on_scripts(self, peer: str, reply: ForwardScripts) -> None:
        leader, pending = self._forwards.get(reply.request_id, (None, None))
        if pending is None or leader != peer:
            return
        self._scripts.on_reply(pending.session, reply)
        if reply.is_refused:
            del self._forwards[reply.request_id]
            if pending.conditions:
                self._sessions.run_again(pending)

    def on_change(self) -> None:
        """Requeue the unsent requests after a change of term or leader."""
        self._scripts.reset()
        for request in self._requests:
            _, pending = self._forwards.pop(request[0])
            if pending.conditions:
                self._sessions.run_again(pending)
        self._requests = []
        self._requests_bytes = 0

    def on_link_down(self, peer: str) -> None:
        """Give up on the requests forwarded to `peer`, whose replies can no longer arrive.

        Safety: Their writes may have been applied, so they fail with -UNKNOWN. Requests without writes are retried."""
        self._give_up(lambda leader, _: leader == peer, reads_again=True)

    def expire(self) -> None:
        """Fail the forwarded requests that have timed out. A leader that is still alive may be running a script."""
        now_ms, alive, extra_ms = self._turn.now_ms, self.raft.leader, extra_wait_ms(self._sessions.config)
        self._give_up(lambda leader, pending: pending.deadline_ms + (extra_ms if leader == alive else 0.0) <= now_ms)

    def _give_up(self, is_lost: Callable[[str, PendingReply], bool], *, reads_again: bool = False) -> None:
        for request_id, (leader, pending) in list(self._forwards.items()):
            if is_lost(leader, pending):
                del self._forwards[request_id]
                if not pending.conditions or pending.session.is_gone:
                    continue
                if reads_again and all(map(_is_repeatable, pending.commands)):
                    self._sessions.run_again(pending)
                else:
                    self._sessions.answer_unknown(pending)

    # Requests forwarded to this node

    def on_forward(self, peer: str, forward: Forward) -> None:
        """Accept or refuse the requests that `peer` forwarded.

        Safety: Only the leader of the request's term accepts it. Any other node refuses it without running it, so the
        sender can safely retry."""
        if self.raft.leading is None or forward.term != self.raft.term:
            for request in forward.requests:
                self._sessions.outcome(peer, [request[0], 0, b"", 0])
            return
        for request_id, protocol, tells_seq, last_write_seq, left_ms, commands, *listed in forward.requests:
            session = RemoteSession(peer, request_id, forward.term, self._turn.now_ms)
            reply = self._scripts.resolve(session, listed[0]) if listed else None
            if reply is not None:
                self._peers.send(peer, reply)
                if reply.is_refused:
                    continue
            session.protocol = protocol
            session.tells_seq = tells_seq
            session.last_write_seq = last_write_seq
            size = sum(sum(map(len, command)) for command in commands)
            session.batches.append(RequestBatch(commands, self._turn.now_ms + left_ms, size))
            session.queued_bytes = size
            self._sessions.take_remote(session)


def _is_repeatable(command: Command) -> bool:
    return command[0] == scripts.LOAD or not may_write(command)


def _count(session: Session, batch: RequestBatch, fits: Callable[[CommandSpec, Command], bool]) -> int:
    """Return how many consecutive commands, starting at the batch's position, satisfy `fits` and can run together."""
    if session.skips_reply:
        return 1
    commands = batch.commands
    for end in range(batch.position, len(commands)):
        try:
            if not fits(resolve(commands[end]), commands[end]):
                return end - batch.position
        except CommandError:
            return end - batch.position
    return len(commands) - batch.position
