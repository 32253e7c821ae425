"""The queue workload of a run, and S22: no client keeps waiting for an element that exists.

The next push to a key hides a lost wake-up, so each node's waiters are checked after every turn. Once the faults have
stopped, the workload ends in rounds. In each round all workers act at nearly the same time, and the cluster must then
come to rest with no waiter that it could serve. Finally all clients leave, and no node may keep any state for them.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import hiredis

from kvnode import versions
from kvnode.node import events as ev
from kvnode.node.node import Node
from kvnode.node.queues.waiters import Waiters
from kvnode.store.digest import digest
from kvnode.store.execution.slicing import finish
from kvnode.store.view import View
from tests.simulation.checks import Checks
from tests.simulation.host import Host
from tests.simulation.model import Model, Stream
from tests.simulation.queue_checks import check_calls
from tests.simulation.queue_commands import Command, Reference, with_last_ids
from tests.simulation.subscribers import Subscriber, check_subscribers
from tests.simulation.workers import KEYS, Call, Worker
from tests.simulation.world import Violation, World
from tests.support.key_space import content

ELEMENT = re.compile(rb"worker\d+\.\d+")
ROUNDS = 4
REST_MS_MAX = 20_000.0
"""Allows for a request that times out, and for the commands queued behind it."""


class Queues:
    def __init__(self, world: World, hosts: list[Host], checks: Checks) -> None:
        self.world = world
        self.hosts = hosts
        self.checks = checks
        self.calls: list[Call] = []
        options = world.options
        self.workers = [Worker(world, hosts, number, checks, self.calls) for number in range(options.workers)]
        self.subscribers = [Subscriber(world, hosts, number, checks) for number in range(options.subscribers)]
        self._model = Model()
        self._idle_at: dict[object, int] = {}  # for each waiter, the last seq at which it had a reason to wait
        self._resolved: dict[Call, Command] = {}  # XREADs at rest, with ids that are at least what their `$` stands for
        for worker in self.workers:
            worker.all_workers = self.workers
        for host in hosts:
            host.before_turn = self._note_disconnects
            host.watch = self._after_turn

    def start(self) -> None:
        for client in (*self.workers, *self.subscribers):
            self.world.after(client.random.random() * 1500, client.start)

    def _note_disconnects(self, host: Host, events: list[ev.Event]) -> None:
        """Mark the blocking commands whose node is about to see a disconnect while they have no attempt in flight."""
        for kind, arguments in events:
            if kind in (ev.CLIENT_EOF, ev.CLIENT_GONE) and (node := host.node) is not None:
                for call in reversed(self.calls):
                    connection = call.connection
                    if call.timeout_ms is not None and connection.host is host and connection.ids[1] == arguments[0]:
                        call.is_canceled |= call.answered_seq is None and _is_idle(node, arguments[0], call, events)
                        break

    def _after_turn(self, host: Host) -> None:
        self.checks.after_turn(host)
        node = host.node
        if node is None or not node.services.waiters.count or self.world.rolled_back_at is not None:
            return
        applier, seq = node.applier, self.checks.committed_seq
        is_ahead = node.raft.leading is not None and (node.raft.index.last_seq > seq or applier.evaluation.effects)
        if applier.applied_seq == seq and not (is_ahead or applier.is_halfway or node.disk.refusal):
            self._check_wake_ups(host, node.services.waiters, seq)

    def _check_wake_ups(self, host: Host, waiters: Waiters, seq: int) -> None:
        """The node has exactly the committed state. If that can serve a waiter, the node must be acting on its key."""
        active_keys, idle = set(waiters._changed), []
        for waiter in waiters._waiters.values():
            if waiter.is_woken or waiter.attempt is not None:
                active_keys.update(demand.key for demand in waiter.wait.demands)
            elif self._idle_at.get(waiter) != seq and waiter.wait.demands[0].key in KEYS:
                idle.append(waiter)
        for waiter in idle:
            if active_keys.isdisjoint(demand.key for demand in waiter.wait.demands):
                self._model.extend(self.checks.records(self._model.last_seq))
                if Reference(self._model, waiter.database, seq).run(waiter.wait.attempt) is not None:
                    raise Violation(f"S22 a wake-up is lost: db {waiter.database}: {waiter.wait.attempt} [{host!r}]")
                self._idle_at[waiter] = seq

    # The end of a run

    def finish(self, has_converged: Callable[[], bool]) -> None:
        """Run the rounds and all checks. The cluster has converged, and the other clients are done."""
        world = self.world
        random = world.random("rounds")
        if world.rolled_back_at is not None:
            self._model = Model()  # Some of its entries may have been lost.
        self._wait_until(has_converged, self._why_not_at_rest)
        for _ in range(ROUNDS):
            spread_ms = random.choice((0.5, 4 * (world.options.network_ms + world.options.disk_ms)))
            for client in (*self.workers, *self.subscribers):
                world.after(random.random() * spread_ms, client.act)
            world.run_until(world.now_ms + spread_ms + 5)
            self._wait_until(has_converged, self._why_not_at_rest)
        check_subscribers(world, self._model, self.subscribers, self.calls)
        for client in (*self.workers, *self.subscribers):
            client.leave(client.connection)
        self._wait_until(has_converged, self._leaked_state)
        check_calls(world, self._model, self.calls)
        self._check_contents()

    def _wait_until(self, has_converged: Callable[[], bool], why_not: Callable[[], str | None]) -> None:
        def reason() -> str | None:
            if not has_converged():
                return f"no convergence: {'; '.join(map(repr, self.hosts))}"
            if self.world.rolled_back_at is not None:
                self.checks.reset_committed(self.hosts[0])
            self._model.extend(self.checks.records(self._model.last_seq))
            return why_not()

        end_ms = self.world.now_ms + REST_MS_MAX
        while (found := reason()) is not None:
            if self.world.now_ms > end_ms:
                raise Violation(f"S22 {found}")
            self.world.run_until(self.world.now_ms + 10)

    def _why_not_at_rest(self) -> str | None:
        for client in (*self.workers, *self.subscribers):
            connection = client.connection
            if connection is not None and (
                any(each.in_flight for each in connection.streams) or not all(connection.is_open)
            ):
                return f"{client.id} is still busy"
        for worker in self.workers:
            if worker.pending and (reason := self._why_not_blocked(worker.pending[0])):
                return f"{reason}: {worker.pending[0]}"
        if any(host.node.services.subscriptions.backlog for host in self.hosts):
            return "messages are not delivered"
        for worker in self.workers:
            if worker.pending and (call := worker.pending[0]) not in self._resolved:
                self._resolved[call] = with_last_ids(call.command, self._model, call.database, self._model.last_seq)
        return None

    def _why_not_blocked(self, call: Call) -> str | None:
        model, node = self._model, call.connection.host.node
        waiter = node.services.waiters._waiters.get(call.connection.ids[1])
        if call.timeout_ms is None or waiter is None:
            return "no reply"
        if node.applier.keyspace.version < versions.COLLECTIONS:
            return None  # There are no elements, and attempts in other databases are refused again and again.
        if not waiter.is_blocked or waiter.attempt is not None:
            return "a waiter keeps trying"
        if b"$" in call.command and (call not in self._resolved or self.world.options.flushes):
            return None  # The id that it waits for is unknown. After a flush, it may be above all new ids.
        command = self._resolved.get(call, call.command)
        if Reference(model, call.database, model.last_seq).run(command) is not None:
            return "a client stays blocked although its key can serve it"
        return None

    def _leaked_state(self) -> str | None:
        """Fuzzers leave too once they are done, so no node has a waiter or a subscriber."""
        for host in self.hosts:
            services, sessions = host.node.services, host.node.sessions
            waiters, subscriptions, counts = services.waiters, services.subscriptions, services.counts
            state = {
                "waiters": waiters.count or waiters._waiters or waiters._queues,
                "attempts": sessions._attempts,
                "blocked clients": sessions.blocked,
                "subscribers": subscriptions.count or any(subscriptions.by_name) or subscriptions._patterns_bytes,
                "messages": subscriptions.backlog or subscriptions._backlog_bytes,
                "subscriber counts": any(counts.totals) and counts.totals,
            }
            for name, left in state.items():
                if left:
                    return f"{host.id} keeps {name} after all clients have left: {left}"
        return None

    def _check_contents(self) -> None:
        """S8: After all restarts and checkpoints, each member has the model's collections, and all digests agree."""
        expected = {key: _elements(value) for key, value in self._model.values.items() if key[1] in KEYS}
        for host in self.hosts:
            found = {}
            for key, (value, _) in content(host.node.applier.keyspace).items():
                database, name = key if isinstance(key, tuple) else (0, key)
                if name in KEYS:
                    found[database, name] = _dumped_elements(value)
            if found != expected:
                raise Violation(f"S8 {host.id} has {found}, but the log gives {expected}")
        digests = [finish(digest(View(host.node.applier.keyspace))) for host in self.hosts]
        if digests.count(digests[0]) != len(digests):
            raise Violation(f"S8 the members' digests differ: {digests}")


def _is_idle(node: Node, session_id: int, call: Call, events: list[ev.Event]) -> bool:
    """Whether a blocking command is waiting without a started attempt, or has not started at all."""
    waiter = node.services.waiters._waiters.get(session_id)
    if waiter is not None:
        return waiter.attempt is None or not waiter.attempt.pending_replies
    session = node.sessions.clients.get(session_id)
    if session is not None and any(call.command in batch.commands[batch.position :] for batch in session.batches):
        return (
            not any(call.command in other.commands for other in session.pending_replies) and session.transaction is None
        )
    data = hiredis.pack_command(tuple(call.command))
    return any(kind is ev.CLIENT_BYTES and args[0] == session_id and data in args[1] for kind, args in events)


def _elements(value: Any) -> list[bytes]:
    """Return the workers' elements in a value of the model. Only a list's order counts."""
    if isinstance(value, Stream):
        return sorted(fields[-1] for _, fields in value.entries)
    if isinstance(value, frozenset):
        return sorted(value)
    return list(value) if isinstance(value[0], bytes) else sorted(member for _, member in value)


def _dumped_elements(value: tuple[Any, ...]) -> list[bytes]:
    kind, *items = value
    elements = [element for item in items for element in ELEMENT.findall(item)]
    return elements if kind == "list" else sorted(elements)
