"""Command execution on a follower: forward writes to the leader and serve reads locally after a ReadIndex request.

A leader that cannot currently evaluate commands also uses this path.

A session has one pending reply at a time, which covers a run of consecutive commands. All runs of reads in a turn
share one ReadIndex request. A write is forwarded along with the reads and transactions that follow it, and with a few
reads before it (pipelines.py), because the leader evaluates them in order. SCAN, whose cursors are local to a node, and
other reads of the whole keyspace are never forwarded.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode import versions
from kvnode.net.refused import Refused
from kvnode.node.commands.scripts import replicated
from kvnode.node.commands.server import gets_memory_rule, names_cluster_setting, sets_memory_rule
from kvnode.node.context import NodeContext
from kvnode.node.forwarding.sender import FORWARD_BYTES_MAX, ForwardSender
from kvnode.node.peers.peers import Peers
from kvnode.node.service.common_steps import CommonSteps
from kvnode.node.sessions.intake import SHORT_BYTES
from kvnode.node.sessions.placeholders import PLACEHOLDER, known_reply
from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import ClientSession, Session
from kvnode.node.sessions.sessions import Sessions
from kvnode.reply import CommandError
from kvnode.store.command_table import resolve, try_resolve, version_of
from kvnode.store.commands import scripts
from kvnode.store.commands.transactions import commands_in, has_script
from kvnode.store.execution.spec import Command, CommandSpec, Kind

NOT_APPLIED: Final = "The command was not applied"


class FollowerService:
    def __init__(
        self,
        node: NodeContext,
        sessions: Sessions,
        peers: Peers,
        free: Callable[[Session, RequestBatch, CommandSpec], bool],
        sender: ForwardSender,
        common: CommonSteps,
    ) -> None:
        """`free` is `LeaderService.free`, which runs commands that free space when the disk is full."""
        self.raft = node.raft
        self._node = node
        self._sessions = sessions
        self._turn = node.turn
        self._common = common
        self._peers = peers
        self._free = free
        self._sender = sender

    # Running commands

    def run(self, session: Session) -> None:
        """Run the session's queued commands until one has to wait."""
        if len(session.batches) > 1 and not session.pending_replies:
            session.merge_batches()  # Otherwise a client that sends many small writes would wait a commit for each.
        while (batch := self._common.next_batch(session, may_overlap=False)) is not None:
            command = batch.commands[batch.position]
            try:
                spec = resolve(command)
            except CommandError as error:
                reply = CommandError(command.text) if isinstance(command, Refused) else error
                self._sessions.answer_next(session, batch, reply)
                continue
            if spec is PLACEHOLDER:
                self._sessions.answer_next(session, batch, known_reply(command))
                continue
            if spec.controls_transaction:
                self._common.transactions.run(session, batch)
                continue
            if (wait := session.wait_of(spec, command)) is not None:
                self._common.waiters.start(session, batch, wait)
                continue
            if self.raft.divergence is not None and not spec.is_local:
                # Safety: This log has diverged from the leader's, so reads could return wrong data. Forwarding writes
                # would be safe, but they are refused too because the client could not read them back here.
                if batch.deadline_ms > self._turn.now_ms:
                    self._sessions.wait(session)  # the divergence may be resolved before the request times out
                    return
                refusal = f"CLUSTERDOWN {self.raft.divergence}, so this node is not serving requests. {NOT_APPLIED}"
                self._sessions.answer_next(session, batch, CommandError(refusal))
                continue
            if self._sessions.refuse_expired(session, batch, spec):
                continue
            if spec.waits_for_replicas and isinstance(session, ClientSession):
                self._common.replica_waits.start(self._sessions.start(session, batch))
            elif not self._run(session, batch, command, spec):
                self._sessions.wait(session)
                return

    def _run(self, session: Session, batch: RequestBatch, command: Command, spec: CommandSpec) -> bool:
        """Start a run of commands of one kind. Return False if it must wait for a leader, or for its answers."""
        if spec.is_local:
            is_version_known = self._node.applier.applied_seq > 0
            if spec.group == "scripting" and not is_version_known and batch.deadline_ms > self._turn.now_ms:
                return False  # The cluster version decides whether SCRIPT LOAD is replicated.
            host, may_wait = self._common.commands.host, batch.deadline_ms > self._turn.now_ms
            if (
                may_wait
                and not is_version_known
                and (names_cluster_setting(spec.name, command) or sets_memory_rule(spec.name, command))
            ):
                return False
            is_behind = self._node.applier.applied_seq < session.last_write_seq
            if may_wait and is_behind and gets_memory_rule(spec.name, command):
                return False  # The connection may have just set it.
            if may_wait and spec.waits_for_election and host.status.expects_leader():
                return False
            is_subscription = spec.subscribes and spec.group == "pubsub"  # CLIENT TRACKING waits for its own probe.
            is_early = is_subscription and not host.may_subscribe()
            # After a late confirmation on a connection that it has closed, ioredis forgets its subscriptions.
            if is_early and not session.is_ending and (self._sessions.deadlines.wait_to_subscribe(session) or may_wait):
                return False
            return self._common.commands.run(session, batch, spec)
        if spec.kind is Kind.READ and not self._common.reads.is_for_leader(session, spec, command):
            return self._read(session, batch)
        if self.raft.leading:
            return self._run_on_read_only_leader(session, batch, spec)
        leader = self.raft.leader
        if leader is None or not self._peers.can_forward_to(leader):
            return False
        if needed := self._missing_version(session, command):
            return self._refuse_below_version(session, batch, needed)
        if spec.waits_for_replicas:
            self._sender.send(leader, self._sessions.start(session, batch), may_run_scripts=False)
        elif self._sender.is_window_full and batch.memory() > SHORT_BYTES:
            self._sender.keep_waiting(session)
            return False
        else:
            self._forward_writes(leader, session, batch)
        return True

    def _missing_version(self, session: Session, command: Command) -> int:
        """Return the cluster version that the cluster must reach before the command may be forwarded, or 0.

        Safety: Below version 2, the leader may run an older release. It would use database 0 instead of the session's,
        and would run a restricted user's script without checking its calls. A leader that lacks a command would commit
        the rest of a transaction that uses it."""
        version = self._node.keyspace.version
        if version < versions.SUPPORTED:
            needed = max(map(version_of, commands_in(command)), default=0)
            if version < needed:
                return needed
        if session.database and version < versions.DATABASES:
            return versions.DATABASES
        if version < versions.SCRIPT_PERMISSIONS and session.is_restricted:
            return versions.SCRIPT_PERMISSIONS if has_script(command) else 0
        return 0

    def _refuse_below_version(self, session: Session, batch: RequestBatch, version: int) -> bool:
        """Return False if the command should wait, because this node may just not have applied the version yet."""
        sessions = self._sessions
        is_version_known = self._node.applier.applied_seq > 0
        if not is_version_known or batch.deadline_ms > self._turn.now_ms + self._node.config.request_timeout_ms / 2:
            return False
        reason = self._node.evaluation.host.why_not_version(version)
        error = CommandError(f"CLUSTERDOWN {reason}; the command was not applied")
        sessions.answer_next(session, batch, error)
        return True

    def _run_on_read_only_leader(self, session: Session, batch: RequestBatch, spec: CommandSpec) -> bool:
        """Handle a command on a leader that cannot write to its log. Return False if the command should wait."""
        refusal = self._node.disk.refusal
        if refusal is None or spec.kind is Kind.READ:  # a read here is waiting for an expired key to be deleted
            return False
        command = batch.commands[batch.position]
        if not spec.is_wide(command) and self._common.disk_margin.admits(session, spec, command):
            if self._free(session, batch, spec):
                return True
            if self._node.disk.uncommitted_ms < self._node.config.heartbeat_ms:
                return False  # The records before it may still commit.
        if spec.kind is Kind.WRITE:
            self._common.disk_margin.on_refused(session, spec, command)
            self._sessions.answer_next(session, batch, CommandError(refusal))
        else:
            self._common.replica_waits.start(self._sessions.start(session, batch))
        return True

    def _read(self, session: Session, batch: RequestBatch) -> bool:
        def fits(spec: CommandSpec, command: Command) -> bool:
            return spec.kind is Kind.READ and not self._common.reads.is_for_leader(session, spec, command)

        count = _count(session, batch, fits)
        if batch.position + count < len(batch.commands) and self._common.pipelines.leads_to_write(session, batch):
            leader = None if self.raft.leading or self._sender.is_window_full else self.raft.leader
            if leader is not None and self._peers.can_forward_to(leader):
                self._forward_writes(leader, session, batch)
                return True
        barrier = None if session.reads_locally else self._common.reads.barriers.request()
        if barrier is not None and barrier.is_canceled:
            return False
        pending = self._sessions.start(session, batch, count)
        if barrier is None:
            self._common.reads.read_locally(pending)
        else:
            self._common.reads.defer(pending, barrier)
        return True

    # Forwarding

    def _forward_writes(self, leader: str, session: Session, batch: RequestBatch) -> None:
        reads_too = not session.reads_locally
        is_upgrading = self._node.keyspace.version < versions.SUPPORTED
        may_run_scripts, inlined_bytes = False, 0

        def fits(spec: CommandSpec, command: Command) -> bool:
            nonlocal may_run_scripts, inlined_bytes
            if inlined_bytes >= FORWARD_BYTES_MAX:
                return False
            if spec.kind is Kind.SESSION and spec.name == "SCRIPT|LOAD":  # A pipeline of these takes one round trip.
                command[:] = replicated(self._common.commands.host.store, session, spec.name, command) or command
                return command[0] == scripts.LOAD
            if is_upgrading and self._missing_version(session, command):
                return False
            if spec.group == "scripting" or spec.name == "EXEC":
                may_run_scripts = True
                inlined_bytes += self._sender.scripts.inlined_bytes(session, command)
            if spec.kind is Kind.READ:
                return reads_too and not spec.whole
            return spec.kind is Kind.WRITE or spec is PLACEHOLDER

        count = _count(session, batch, fits)
        end = batch.position + count
        if end < len(batch.commands) and self._common.pipelines.rewrite(session, batch, end):
            count = _count(session, batch, fits)
        pending = self._sessions.start(session, batch, count)
        self._sender.send(leader, pending, may_run_scripts=may_run_scripts)


def _count(session: Session, batch: RequestBatch, fits: Callable[[CommandSpec, Command], bool]) -> int:
    """Return how many consecutive commands, starting at the batch's position, satisfy `fits` and can run together."""
    commands = batch.commands
    stop = batch.position + 1 if session.output.skips_reply else len(commands)
    for end in range(batch.position, stop):
        spec = try_resolve(commands[end])
        if spec is None or session.wait_of(spec, commands[end]) is not None or not fits(spec, commands[end]):
            return end - batch.position
    return stop - batch.position
