"""Runs session commands on a node, with their statistics and in the order of the session's replies."""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

from kvnode.access.state import Throttled
from kvnode.config.config import Member
from kvnode.node.commands import server
from kvnode.node.commands.connection import LATER, NOTHING
from kvnode.node.commands.host import NodeHost
from kvnode.node.commands.scripts import replicated
from kvnode.node.commands.sentinel import announce_switch, announce_voters, turns_away
from kvnode.node.commands.table import answer
from kvnode.node.service.reads import Reads
from kvnode.node.sessions.requests import RequestBatch
from kvnode.node.sessions.session import Session
from kvnode.reply import CommandError, Encoded, Reply
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import CommandSpec

COSTS: Final = {
    "CLIENT|KILL": 250,
    "CLIENT|LIST": 250,
    "COMMAND|INFO": 250,
    "CONFIG|GET": 1_000,
    "INFO": 25,
    "ACL|CAT": 250,
    "ACL|GETUSER": 25,
    "ACL|LOAD": 10_000,
    "ACL|LOG": 250,
    "ACL|OLDLOGINS": 250,
    "ACL|ORIGINS": 1_000,
}
"""Worst-case costs, charged to the turn's budget (see turn.py). They limit the long replies per turn."""


class NodeCommands:
    def __init__(self, host: NodeHost, reads: Reads) -> None:
        self.host = host
        self._sessions = host.sessions
        self._node = host.node
        self._turn = host.node.turn
        self._reads = reads
        self._slow_log = host.slow_log
        self._announced: Member | None = None  # the last leader that this node has named to Sentinel clients
        self._announced_voters: tuple[Member, ...] = ()
        self._announced_members_seq = -1

    def announce_leader(self) -> None:
        """Tell Sentinel clients if the leader or the voters have changed. The node calls this periodically."""
        old, raft = self._announced, self._node.raft
        has_new_leader = old is None or old.id != raft.leader
        has_new_voters = raft.membership.seq != self._announced_members_seq and not raft.is_changing_members
        if raft.leader is None or not (has_new_leader or has_new_voters):
            return
        topology = self.host.topology()
        if topology.master is None:
            return
        if has_new_leader:
            self._announced = topology.master
            if old is not None:
                announce_switch(self.host, old, topology.master)
        if has_new_voters and raft.id in topology.serving:
            if self._announced_voters:
                announce_voters(self.host, self._announced_voters, topology.voters, topology.master)
            self._announced_voters, self._announced_members_seq = topology.voters, raft.membership.seq

    def run(self, session: Session, batch: RequestBatch, spec: CommandSpec) -> bool:
        """Evaluate the batch's next command, or replace it with an internal one for the caller to run.

        Return False if the session must wait, because its address has failed to authenticate too often."""
        command = batch.commands[batch.position]
        if spec.replaced:
            try:
                batch.replace_next(spec.answer(self.host, command))
            except CommandError as error:
                self._node.stats.of(spec.name).calls += 1
                self._sessions.answer_next(session, batch, error)
            return True
        internal = replicated(self.host.store, session, spec.name, command)
        internal = internal or server.replicated(self.host, session, spec.name, command)
        if internal is not None:
            self._turn.budget -= COSTS.get(spec.name, 0)
            batch.replace_next(internal)
            return True
        pending = self._sessions.start(session, batch)
        stats, cost = self._node.stats, COSTS.get(spec.name, 0)
        self._turn.budget -= cost
        self._turn.has_time()  # The cost of some commands grows with their arguments or with the number of clients.
        times_all = stats.times_all
        began = stats.clock() if cost or times_all else 0.0
        reply: Reply | LongCommand
        try:
            if turns_away(self.host, session, spec, command):
                self.host.close_when_answered(session)
                reply = NOTHING
            else:
                reply = answer(self.host, session, spec, command)
        except CommandError as error:
            if isinstance(error, Throttled) and not session.is_ending and pending.deadline_ms > self._turn.now_ms:
                pending.cancel()
                return False
            reply = error
            stats.refused(command)
        if cost and not isinstance(reply, Generator):
            self._slow_log.took(session, command, stats.clock() - began)
        elif not isinstance(reply, Generator):
            stats.of(spec.name).calls += 1
            if times_all:
                self._slow_log.note(session, command, stats.clock() - began)
        if reply is NOTHING:
            self._sessions.answer_encoded(pending, b"")
        elif isinstance(reply, Encoded) and spec.name.endswith("SUBSCRIBE") and session.drops_reply():
            self._sessions.answer_encoded(pending, reply.data)  # As in Redis, CLIENT REPLY suppresses no push.
        elif isinstance(reply, Generator):
            self._reads.start_session_command(pending, reply, spec)
        elif reply is not LATER:
            self._sessions.answer(pending, reply)
        return True
