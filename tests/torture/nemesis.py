"""The nemesis injects faults into a cluster, following a schedule generated from a seed.

    nemesis = Nemesis(cluster, seed)
    nemesis.run_faults(plan(Random(7), sorted(FAULTS), seconds=2), seconds=4)
    nemesis.heal()                      # Clear all faults and start all nodes.

Each fault chooses its target when it starts, using its own random generator. Faults that destroy durable data (wiped or
corrupted disks) affect only a fixed minority of the nodes, because kvnode's guarantees assume that.

The nemesis records each node's exit code, and reports a violation if no injected fault explains the exit.
"""

from __future__ import annotations

import shutil
import signal
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from heapq import heappop, heappush
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from tests.support.cluster.harness import eventually
from tests.support.faults.cluster import EXIT_DISK_FAILED, EXIT_REFUSED, KILLED
from tests.torture import links, random_corruption
from tests.torture.checks import Outage, require
from tests.torture.cluster import ProxiedCluster
from tests.torture.faults import FAULTS, RESTARTS_S, STAGGER_S

STOPPED = 0
TERMINATED = -signal.SIGTERM
BOOT_S = 5.0
"""A process that is younger than this may not have installed its signal handlers yet."""
TICK_S = 0.02
EXIT_S = 20.0
"""The time limit for a node to exit after a signal."""
LIVE_S = 60.0
"""The time limit for a node to answer after the faults are cleared."""
AFTER_S = 3.0
"""How long the effects of an outage may last after its end."""
BEFORE_S = 1.0
"""On a busy machine, connections may close this long before the node logs the reason."""
REOPEN_EVENT = b"opening the log anew"
"""A node logs this when it has found corruption or divergence and closes its client connections."""
DIVERGENCE_EVENT = b"the leader lacks entries that are committed here"
LEADER_CHANCE = 0.4
"""The chance that a fault with no specific target is aimed at the leader."""


class Fault(NamedTuple):
    """A scheduled fault. `duration_s` applies to the faults that the nemesis must undo."""

    at_s: float
    kind: str
    duration_s: float
    number: int

    def __str__(self) -> str:
        return f"{self.at_s:.2f} s {self.kind} ({self.duration_s:.1f} s)"


def plan(random: Random, kinds: Sequence[str], seconds: float, faults_max: int = 4) -> list[Fault]:
    """Schedule one or more faults that start within `seconds`. A kind may occur more than once."""
    faults = [
        Fault(random.uniform(0, seconds), random.choice(kinds), random.choice((0.2, 0.5, 1, 2, 4)), number)
        for number in range(random.randint(1, faults_max))
    ]
    return sorted(faults)


class Nemesis:
    """Injects faults. `events` is a readable log of its actions, and `counts` has the number of faults by kind."""

    def __init__(self, cluster: ProxiedCluster, seed: object) -> None:
        self.cluster = cluster
        self.faults = FAULTS
        self.events: list[str] = []
        self.counts: Counter[str] = Counter()
        self.exits: Counter[str] = Counter()
        self.outages: list[Outage] = []
        self.lossy = Random(f"lossy {seed}").sample(cluster.ids, (len(cluster.ids) - 1) // 2)
        self.never_full = next(id for id in cluster.ids if id not in self.lossy)
        """The node whose disk is never filled."""
        self.corrupted: set[str] = set()
        """The nodes that were corrupted in this round.

        They must not also lose their latest durable marker, because corruption beyond the marker looks like a torn
        write.
        """
        self._seed = seed
        self._began_s = time.monotonic()
        self._numbers = count()
        self._due: list[tuple[float, int, Callable[[], None]]] = []
        self._paused: dict[str, float] = {}
        self._down: dict[str, float] = {}
        self._exiting: dict[str, float] = {}
        """When each exiting node was signaled. From then on, it may close connections."""
        self._allowed_exit_codes: dict[str, set[int]] = defaultdict(set)
        """The exit codes that the faults can explain, for each node's current process."""
        self._disk_since: dict[str, float] = {}
        self._started_s: dict[str, float] = {}
        self.diverged_s = 0.0
        """When a node last found committed entries that the leader lacks. Earlier replies may reflect lost writes."""
        self._log_positions: dict[str, tuple[int, float]] = {}
        """How far each node's server log has been read, and when."""
        self._terminated: dict[str, int] = {}
        """The process ID of each node that was sent SIGTERM."""

    def __repr__(self) -> str:
        return f"Nemesis {dict(self.counts)} paused={[*self._paused]} down={[*self._down]}"

    # Time

    def run_faults(self, faults: Iterable[Fault], seconds: float) -> None:
        """Inject the faults on schedule and run their follow-up actions, for `seconds`."""
        began_s = time.monotonic()
        for fault in faults:
            self._at(began_s + fault.at_s, lambda fault=fault: self._inject(fault))  # type: ignore[misc]
        while time.monotonic() < began_s + seconds:
            self._run_due_actions()
            time.sleep(TICK_S)

    def _run_due_actions(self) -> None:
        while self._due and self._due[0][0] <= time.monotonic():
            heappop(self._due)[2]()
        self.check_exits()

    def _at(self, at_s: float, action: Callable[[], None]) -> None:
        heappush(self._due, (at_s, next(self._numbers), action))

    def after(self, wait_s: float, action: Callable[[], None]) -> None:
        self._at(time.monotonic() + wait_s, action)

    def _inject(self, fault: Fault) -> None:
        random = Random(f"fault {self._seed} {fault}")
        self.log(f"-- {fault.kind}")
        self.faults[fault.kind](self, random, fault.duration_s)
        self.counts[fault.kind] += 1

    def log(self, text: str) -> None:
        self.events.append(f"{time.monotonic() - self._began_s:8.2f} {text}")

    # Processes

    @property
    def awake(self) -> list[str]:
        return [id for id in self.cluster.running if id not in self._paused]

    def leader(self) -> str | None:
        """Return the leader with the highest term, if there is one. Paused nodes are not queried."""
        infos = [info for id in self.awake if (info := self.cluster.maybe_info(id)) and info["role"] == "leader"]
        return str(max(infos, key=lambda info: info["term"])["node"]) if infos else None

    def pick(self, random: Random, role: str = "any") -> str | None:
        """Pick a running node whose role is "leader", "follower" or "any". "any" is biased toward the leader."""
        awake = self.awake
        if not awake:
            return None
        leader = self.leader()
        if role == "leader" or (role == "any" and leader and random.random() < LEADER_CHANCE):
            return leader
        others = [id for id in awake if id != leader or role == "any"]
        return random.choice(others) if others else None

    def read_server_logs(self) -> None:
        """Scan the server logs for events that explain disconnects and lost writes."""
        for id in self.cluster.ids:
            offset, read_s = self._log_positions.get(id, (0, self._began_s))
            now_s = time.monotonic()
            with self.cluster.output(id).open("rb") as file:
                file.seek(offset)
                lines = file.read().rpartition(b"\n")[0]
            self._log_positions[id] = offset + len(lines), now_s
            if REOPEN_EVENT in lines:
                self.outages.append(Outage(id, read_s - BEFORE_S, now_s + AFTER_S))
            if DIVERGENCE_EVENT in lines:
                self.diverged_s = now_s

    def check_exits(self) -> None:
        """Check that a fault explains each new exit, and schedule the node's restart."""
        self.read_server_logs()
        for id in self.cluster.ids:
            if id not in self.cluster.running and id not in self._down:
                self._record_exit(id)
                self.start_later(id, Random(f"restart {self._seed} {next(self._numbers)}").choice(RESTARTS_S))

    def _record_exit(self, id: str, why: str = "") -> None:
        code = self.cluster.wait_for_exit(id, EXIT_S)
        self._down[id] = self._exiting.pop(id, time.monotonic())
        self.log(f"{id} exited with {code}")
        self.exits[why or f"code {code}"] += 1
        end = self.cluster.log_text(id)[-2000:]
        require(code in self._allowed_exit_codes[id], f"{id} exited unexpectedly with {code}:\n{end}")

    def start(self, id: str, **options: object) -> None:
        if id in self.cluster.running:
            return
        has_disk_fault = id in self._disk_since
        self._allowed_exit_codes[id] = {KILLED, EXIT_DISK_FAILED, EXIT_REFUSED} if has_disk_fault else set()
        self.cluster.launch(id, **options)
        self._started_s[id] = time.monotonic()
        self.log(f"{id} starts")
        self.outages.append(Outage(id, self._down.pop(id, time.monotonic()), time.monotonic() + AFTER_S))

    def kill(self, *ids: str, restart_s: Callable[[], float] | None, number: int = signal.SIGKILL) -> None:
        """Send SIGKILL, or SIGUSR2 for a power failure (see shim.c), to the nodes almost simultaneously.

        Restart each after `restart_s()` seconds, unless `restart_s` is None.
        """
        ids = tuple(id for id in ids if id in self.cluster.running)
        for id in ids:
            self._allowed_exit_codes[id] |= {KILLED, -number} if self._is_starting(id) else {KILLED}
            self._wake(id)
        self.log(f"{signal.Signals(number).name} to {' '.join(ids)}")
        for id in ids:
            self._exiting.setdefault(id, time.monotonic())
            self.cluster.send_signal(id, number)
        for id in ids:
            self._record_exit(id, signal.Signals(number).name)
            if restart_s is not None:
                self.start_later(id, restart_s())

    def _is_starting(self, id: str) -> bool:
        """Whether the node may not have installed its signal handlers yet."""
        return time.monotonic() < self._started_s.get(id, 0.0) + BOOT_S

    def start_later(self, id: str, wait_s: float) -> None:
        self.after(wait_s, lambda: self.start(id))

    def terminate(self, id: str) -> None:
        """Send SIGTERM. The node shuts down gracefully and is then restarted."""
        if id not in self.cluster.running:
            return
        self._allowed_exit_codes[id].add(STOPPED)
        if self._is_starting(id):
            self._allowed_exit_codes[id].add(TERMINATED)
        self.log(f"SIGTERM to {id}")
        self._exiting.setdefault(id, time.monotonic())
        self.cluster.send_signal(id, signal.SIGTERM)
        self._terminated[id] = self.cluster.pid(id)

    def pause(self, id: str, duration_s: float) -> None:
        if id in self._paused or id not in self.cluster.running:
            return
        self._paused[id] = time.monotonic()
        self.log(f"SIGSTOP to {id}")
        self.cluster.send_signal(id, signal.SIGSTOP)
        self.after(duration_s, lambda: self._wake(id))

    def _wake(self, id: str) -> None:
        if id in self._paused:
            self.outages.append(Outage(id, self._paused.pop(id), time.monotonic() + AFTER_S))
            if id in self.cluster.running:
                self.log(f"SIGCONT to {id}")
                self.cluster.send_signal(id, signal.SIGCONT)

    # Links

    def add_rule(self, pairs: Iterable[links.Pair], duration_s: float, **rule: Any) -> None:
        pairs = frozenset(pairs)
        self.log(f"{links.format_pairs(pairs)}: {' '.join(f'{name}={value}' for name, value in rule.items())}")
        number = self.cluster.links.add_rule(pairs, **rule)
        self.after(duration_s, lambda: self.cluster.links.remove_rule(number))

    # Disks

    def inject_faults(self, id: str, rules: str, duration_s: float, codes: Collection[int] = ()) -> None:
        """Apply shim rules for `duration_s`. They may make the node exit with one of `codes`."""
        self.log(f"the disk of {id}: {rules}")
        self._disk_since.setdefault(id, time.monotonic())
        self._allowed_exit_codes[id] |= set(codes)
        if codes and self._is_starting(id):
            self._allowed_exit_codes[id].add(EXIT_REFUSED)  # The fault may hit the startup.
        self.cluster.inject_faults(id, rules)
        self.after(duration_s, lambda: self.clear_faults(id))

    def clear_faults(self, id: str) -> None:
        if id in self._disk_since:
            self.cluster.clear_faults(id)
            self.outages.append(Outage(id, self._disk_since.pop(id), time.monotonic() + AFTER_S))

    def copy_disks(self, ids: Iterable[str]) -> dict[str, Path]:
        """Copy each running node's data directory atomically, like a volume snapshot."""
        copies = {}
        for id in ids:
            self.pause(id, 0.0)
            copies[id] = self.cluster.directory / f"{id} copy"
            shutil.copytree(self.cluster.data(id), copies[id])
            self._wake(id)
        return copies

    def roll_back(self, copies: Mapping[str, Path], random: Random) -> float:
        """Kill all nodes, restore the copies and schedule the restarts. Return a time at which no node was running.

        The restored nodes lose acknowledged records and votes.
        """
        self.kill(*self.cluster.ids, restart_s=None)
        for id, copy in copies.items():
            self.cluster.wipe(id)
            copy.rename(self.cluster.data(id))
            self.log(f"{id} is rolled back to an old copy")
        for id in self.cluster.ids:
            self.start_later(id, random.uniform(0, STAGGER_S))
        return time.monotonic()

    def may_corrupt(self, id: str) -> bool:
        return id not in self._disk_since and self.can_be_spared(id)

    def can_be_spared(self, id: str) -> bool:
        """Whether the others can elect a leader without this node. A non-voter needs a leader to rejoin."""
        others = [other for other in self.cluster.ids if other != id and other not in self.lossy]
        voters = [other for other in others if random_corruption.may_vote(self.cluster.data(other))]
        return len(voters) > len(self.cluster.ids) // 2

    # Recovery

    def heal(self) -> None:
        """Clear all faults, and wait until all nodes run and answer."""
        self.log("-- all faults are cleared")
        self._due.clear()
        self.corrupted.clear()
        self.cluster.links.heal()
        for id in self.cluster.ids:
            self._wake(id)
            self.clear_faults(id)
        for id, pid in self._terminated.items():
            eventually(lambda id=id, pid=pid: self._has_exited(id, pid), f"{id} ends after SIGTERM", EXIT_S)  # type: ignore[misc]
        self._terminated.clear()
        eventually(self._ensure_all_running, "all nodes answer", LIVE_S)

    def _ensure_all_running(self) -> bool:
        """Visit every node, because one with a damaged log answers only after a peer has repaired it."""
        answers = [self._ensure_running(id) for id in self.cluster.ids]
        return all(answers)

    def _has_exited(self, id: str, pid: int) -> bool:
        return id not in self.cluster.running or self.cluster.pid(id) != pid

    def _ensure_running(self, id: str) -> bool:
        if id not in self.cluster.running:
            if id not in self._down:
                self._record_exit(id)
            self.start(id)
        return self.cluster.maybe_info(id) is not None
