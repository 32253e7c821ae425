"""A careless operator, who sends MEMBER ADD, REPLACE and REMOVE to any node without waiting for earlier changes.

S25: OK means that the change is committed, and a change that was only refused is never committed. A node exits only
after its committed removal. Once the faults stop, dead members can be removed, a running learner is promoted, and a
removed node exits if it knows a member.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from math import inf

from kvnode.config.config import Member
from tests.simulation.client_connection import ClientConnection
from tests.simulation.clients import ANSWER_MS_MAX, after_timeout, pick_node
from tests.simulation.fault_model import FaultModel
from tests.simulation.host import Host
from tests.simulation.network import Network
from tests.simulation.options import NEVER
from tests.simulation.world import Violation, World

IDS = "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
SETTLE_MS = 40_000.0
Change = tuple[str, str]
"""The arguments of MEMBER. The first may be `REPLACE ID`."""


def parts(change: Change) -> list[Change]:
    """Return the addition and the removal that a change consists of."""
    old = change[0].partition(" ")[2]
    return [("ADD", change[1]), ("REMOVE", old)] if old else [change]


def member_at(number: int) -> Member:
    return Member(IDS[number], "host", 3000 + number, "host", 13000 + number)


class Operator:
    """Keeps `hosts`, from which clients and faults pick, to the machines that are in service."""

    id = "operator"

    def __init__(
        self, world: World, network: Network, hosts: list[Host], model: FaultModel, make_host: Callable[[], Host]
    ) -> None:
        self.world = world
        self.network = network
        self.hosts = hosts
        self.random = world.random("operator")
        self.spared = ""
        """A member that is not removed among the faults."""
        self._model = model
        self._members = model.members
        self._make_host = make_host
        self._cluster_id = hosts[0].cluster_id
        self._wanted_voters = max(len(hosts), 1 if world.options.stale_every_ms == NEVER else 3)  # stale_founders.py
        self._newcomers: list[Host] = []
        self._pending: dict[ClientConnection, Change] = {}
        self._unrefused: Counter[Change] = Counter()
        for host in hosts:
            host.on_removed = self.on_removed

    def start(self) -> None:
        self.world.after(self.random.uniform(300, 1500), self._act)

    def _act(self) -> None:
        if not self.world.is_faulty or self._model.final_members is not None:
            return
        actions = {
            self._resize: 12,
            self._add: 1,
            self._remove: 1,
            self._make_mistake: 1,
            self._destroy_machine: 0.5,
            self._bring_back: 2,
            self._edit_settings: 1,
        }
        for action in self.random.choices(list(actions), list(actions.values()), k=self.random.choice((1, 1, 2))):
            action()
        self.world.after(self.random.expovariate(1 / self.world.options.change_every_ms), self._act)

    # Actions

    def _resize(self) -> None:
        members, random = self._members.committed, self.random
        while self._wanted_voters == len(members.voters):
            self._wanted_voters = random.choice((1, 2, 3, 3, 4, 4, 5, 5, 6))
        if (absent := self._absent()) and random.random() < 0.3:
            self._send(("REMOVE", random.choice(absent)))
        elif self._wanted_voters > len(members.voters) or not self._remove():
            self._add()

    def _absent(self) -> list[str]:
        return sorted(self._members.committed.ids - {host.id for host in self.hosts})

    def _add(self) -> None:
        """Add one of up to two new machines. It starts before the command, after it or never."""
        members, random = self._members.committed, self.random
        if len(members.voters) > 5:
            return
        self._newcomers = [host for host in self._newcomers if host.id not in members.ids | members.removed]
        if len(self._newcomers) < random.choice((1, 1, 1, 2)) and len(self.network.hosts) < len(IDS):
            host = self._make_host()
            host.on_removed, host.is_in_service = self.on_removed, False
            self.configure(host)
            self._newcomers.append(host)
            if random.random() < 0.2:
                self._switch_on(host)
        if self._newcomers:
            verb = f"REPLACE {random.choice(sorted(members.voters))}" if random.random() < 0.3 else "ADD"
            self._send((verb, str(random.choice(self._newcomers).member)))

    def _remove(self) -> bool:
        leaders = [host.id for host in self.hosts if host.node and host.node.raft.leading]
        ids = leaders if leaders and self.random.random() < 0.3 else sorted(self._members.committed.ids)
        return self._send(("REMOVE", self.random.choice(ids)))

    def _make_mistake(self) -> None:
        """Name an id that is or was a member, at its own address or another, or remove an id that may be none."""
        members, random = self._members.committed, self.random
        used = self.network.hosts[random.choice(sorted(members.ids | members.removed))].member
        moved = replace(member_at(len(IDS) - 1), id=used.id, host="other", peer_host="other")
        anyone = random.choice(list(self.network.hosts))
        self._send(random.choice((("ADD", str(used)), ("ADD", str(moved)), ("REMOVE", anyone))))

    def _destroy_machine(self) -> None:
        host, model = self.random.choice(self.hosts), self._model
        # The first change needs every founder to have reported its cluster version.
        if self._members.committed.seq and model.may_lose_data(host) and model.may_skew(host):
            self.world.count("machines destroyed")
            self.world.log(f"{host.id} is destroyed")
            model.dead.add(host.id)
            self._switch_off(host)

    def _bring_back(self) -> None:
        """Start a removed node or a late learner."""
        members = self._members.committed
        if ids := sorted((members.removed | members.learners) - {host.id for host in self.hosts}):
            self._switch_on(self.network.hosts[self.random.choice(ids)])

    def _edit_settings(self) -> None:
        """The tools set `join` only in a cluster that has run. Founders that get it earlier never found one."""
        host = self.random.choice(self.hosts)
        if self.world.records:
            self.configure(host)

    # Machines

    def configure(self, host: Host) -> None:
        """Give the host `join` and the current members for its next start. Its list then goes out of date."""
        host.join = self._cluster_id
        host.members = tuple(self.network.hosts[id].member for id in sorted(self._members.committed.ids | {host.id}))

    def _switch_on(self, host: Host) -> None:
        if self.world.is_faulty and not host.is_in_service and host.id not in self._model.dead:
            if host.life:
                self.world.count("removed nodes restarted")
            host.is_in_service = True
            self.hosts.append(host)
            host.start()

    def _switch_off(self, host: Host) -> None:
        host.crash(loses_power=True)
        host.is_in_service = False
        self.hosts.remove(host)

    def on_removed(self, host: Host) -> None:
        if host.id not in self._members.committed.removed:
            raise Violation(f"S25 {host.id} exits as removed, but the members are {self._members.committed}")
        self.world.count("exits after a removal")
        self._switch_off(host)

    # Commands

    def _send(self, change: Change) -> bool:
        members = [host for host in self.hosts if host.id in self._members.committed.ids]
        host = pick_node(self.hosts if self.world.is_faulty else members, self.random)  # The others only time out.
        if host is None:
            return False
        verb, id = parts(change)[-1]
        if verb == "REMOVE":
            if self.world.is_faulty and (id == self.spared or not self._model.may_remove(id)):
                return False
            self._model.removals.append(id)
        self.world.log(f"{host.id} is sent MEMBER {' '.join(change)}")
        connection = ClientConnection(self, host)
        self._pending[connection] = change
        self._unrefused.update(parts(change))
        connection.send(["MEMBER", *change[0].split(), change[1]])
        after_timeout(connection, ANSWER_MS_MAX, self._check_answered, connection)
        return True

    def _check_answered(self, connection: ClientConnection) -> None:
        if connection in self._pending and connection.host.must_answer(connection):
            raise Violation(f"a command hangs: MEMBER {self._pending[connection]} [{connection.host!r}]")

    def on_data(self, connection: ClientConnection, data: bytes) -> None:
        if not data.endswith(b"\r\n"):
            return  # A crash has truncated the reply.
        change, reply = self._pending.pop(connection), data[1:].decode().strip()
        code = reply.split()[0]
        connection.close()
        self.world.log(f"MEMBER {' '.join(change)}: {reply}")
        self.world.count(f"MEMBER replies {code}")
        if code == "OK":
            self._on_ok(parts(change)[0])
        elif code != "UNKNOWN":
            for part in parts(change):
                self._on_refusal(part, reply)

    def _on_ok(self, change: Change) -> None:
        verb, argument = change
        host = self.network.hosts[argument.partition("=")[0]]
        is_founder = host.id in self._members.history[0].voters and argument == str(host.member)
        if not is_founder and change not in self._committed_changes():
            raise Violation(f"S25 MEMBER {verb} {argument} returns OK, but the members are {self._members.committed}")
        if verb == "ADD" and not host.life and self.random.random() < 0.85:
            self.world.after(self.random.choice((0, 0, 100, 600)), self._switch_on, host)

    def _on_refusal(self, change: Change, reply: str) -> None:
        # An ADD is also refused if it has succeeded and the learner was removed before the reply.
        if not ("was removed" in reply and change[1][0] in self._members.committed.removed):
            self._unrefused[change] -= 1
        if change[0] == "REMOVE":
            self._model.removals.remove(change[1])
        if "would found a second cluster" in reply:
            founder = self.network.hosts[reply.split()[1]]
            founder.join = self._cluster_id
            if founder.node is not None:
                founder.node.config.update(join=founder.join)  # as a reload of the config file does

    def on_closed(self, connection: ClientConnection) -> None:
        self._pending.pop(connection, None)

    def _committed_changes(self) -> set[Change]:
        history = self._members.history
        added = {("ADD", text) for each in history for text in each.addresses if text[0] in each.learners}
        return added | {("REMOVE", id) for id in history[-1].removed}

    # After the faults

    def settle(self) -> None:
        """Remove the absent members, wait for all changes to end, and switch off the machines that are no members.

        A learner gets more time while it gains on the others, because the smallest windows make a catch-up slow."""
        world = self.world
        end_ms, least_lag = world.now_ms + SETTLE_MS, inf
        while reason := self._why_unsettled():
            if (lag := self._lag_of_learner()) < least_lag:
                end_ms, least_lag = world.now_ms + SETTLE_MS, lag
            if world.now_ms > end_ms:
                raise Violation(f"S25 {reason}: {self._members.committed}: {'; '.join(map(repr, self.hosts))}")
            for id in self._absent():
                if ("REMOVE", id) not in self._pending.values():
                    self._send(("REMOVE", id))
            self._update_useless_lists()
            world.run_until(world.now_ms + 200)
        for host in [host for host in self.hosts if host.id not in self._members.committed.ids]:
            self._switch_off(host)
        for change in sorted(self._committed_changes()):
            if not self._unrefused[change]:
                raise Violation(f"S25 MEMBER {' '.join(change)} is committed, although every attempt was refused")

    def _lag_of_learner(self) -> float:
        seqs = {host.id: host.node.raft.index.last_seq for host in self.hosts if host.node}
        learners = self._members.committed.learners
        return min((max(seqs.values()) - seqs[id] for id in learners if id in seqs), default=inf)

    def _update_useless_lists(self) -> None:
        """A node that has lost its identity cannot recognize its cluster if it lists no running member.

        Follow the advice that it gives. If no member has the identity, restarts would only prevent an election."""
        members = [host for host in self.hosts if host.id in self._members.committed.ids]
        links = {
            host.id: host.node.peers.links if host.node else host.machine and host.machine._links for host in members
        }
        informed = {id for id, each in links.items() if not each or each.compatibility.identity}
        for host in members if informed else ():
            if host.id in informed or not links[host.id].unlisted:
                continue
            # A visitor cannot vouch for another node. A removed member may have vouched for it, and stopped since.
            if all(links[host.id].contacts.is_visitor(id) for id in informed.intersection(host.dialed_ids)):
                self.world.count("member lists corrected")
                self.configure(host)
                host.crash(loses_power=False)
                host.start()

    def _why_unsettled(self) -> str | None:
        members = self._members.committed
        if self._absent():
            return "an absent member cannot be removed"
        if members.learners:
            return "the learner is not promoted"
        if members.leaving:
            return "the replaced voter is not removed"
        if self._pending or self._members.open:
            return "a change stays open"
        for host in self.hosts:
            node = host.node
            if host.id in members.ids and not (node and node.raft.may_vote and node.raft.commit_seq >= members.seq):
                return f"{host.id} does not catch up"
            can_learn = node and (node.compatibility.identity or not node.raft.may_vote)
            if host.id in members.removed and can_learn and not members.ids.isdisjoint(host.dialed_ids):
                return f"the removed node {host.id} keeps running"
        return None
