"""Runs the installed kvnode package, which is compiled if a C compiler was available.

The settings are the defaults, except that the whole log is retained so that the durability check can search it.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from benchmarks.ask import KVError, ask
from benchmarks.proof import Proof, prove
from benchmarks.systems.processes import HOST, Servers, free_ports, parse_fields

CHECKPOINT_SECONDS_MAX = 600.0
CHECKPOINT_POLL_SECONDS = 0.5
"""Each poll takes milliseconds of CPU time. Polling more often would raise the p99 latency being measured."""
WHOLE_LOG = "--retain-bytes", "1000GiB"
NO_CHECKPOINT = "--checkpoint-min-bytes", "4GiB"


class Kvnode(Servers):
    """A three-node kvnode cluster."""

    label = "kvnode"

    def __init__(self, home: Path, tools: Path, options: Sequence[str] = WHOLE_LOG) -> None:
        super().__init__(home, tools)
        self._options = options
        ports = free_ports(2 * len(self.names))
        self.ports = dict(zip(self.names, ports, strict=False))
        self.peer_ports = dict(zip(self.names, ports[len(self.names) :], strict=True))
        self._join_options: dict[str, Sequence[str]] = {}

    def peer_host(self, dialer: str, target: str) -> str:
        """Return the host at which one node reaches the peer port of another."""
        return HOST if dialer == target else self.dialed_host

    def command(self, name: str) -> list[str]:
        cluster = ",".join(
            f"{member}={HOST}:{self.ports[member]}/{self.peer_host(name, member)}:{self.peer_ports[member]}"
            for member in dict.fromkeys((*self.names, name))
        )
        # The working directory is not the repository, so that this is the installed package, not its source.
        run = [sys.executable, "-m", "kvnode", "start", "--id", name, "--cluster", cluster]
        run += self._join_options.get(name, ())
        return [*run, "--data", str(self.data(name)), "--log-level", "warning", *self._options]

    def data(self, name: str) -> Path:
        """A node's data directory."""
        return self.home / name

    def start(self) -> None:
        for name in self.names:
            self.launch(name)
        self.settle()

    def add_member(self, name: str) -> None:
        """Add a fourth node as a learner and start it, without waiting for it."""
        leader = self.leader()
        self.ports[name], self.peer_ports[name] = free_ports(2)
        self._join_options[name] = "--join", self.info(leader)["cluster_id"]
        ask(self.ports[leader], f"MEMBER ADD {name}={HOST}:{self.ports[name]}/{self.peer_ports[name]}")
        self.launch(name)

    def remove_member(self, name: str) -> None:
        """Stop and remove a node that `add_member` has added."""
        self.end(name)
        ask(self.ports[self.leader()], f"MEMBER REMOVE {name}")
        del self.ports[name], self.peer_ports[name]

    def settle(self) -> None:
        """Wait until every running node is a voter and has applied the leader's whole log."""
        self.wait_for("all nodes to catch up", self._is_settled)

    def _is_settled(self) -> bool:
        infos = [self.info(name) for name in self.processes]
        ends = {fields.get("applied_seq") for fields in infos} | {fields.get("last_seq") for fields in infos}
        return len(ends) == 1 and None not in ends and all(fields["may_vote"] == "1" for fields in infos)

    def info(self, name: str, section: str = "raft") -> Mapping[str, str]:
        """Return a section of INFO. The result is empty if the node is unreachable or still loading."""
        try:
            return parse_fields(ask(self.ports[name], f"INFO {section}"))
        except KVError:
            return {}

    def use_leases(self, is_on: bool) -> None:
        """Turn `lease_reads` on or off, and wait until the leader's lease has followed."""
        leader = self.leader()
        ask(self.ports[leader], f"CONFIG CLUSTERSET lease_reads {is_on:d}")
        self.wait_for("the lease", lambda: (self.info(leader)["lease_remaining_ms"] != "0") == is_on)

    def checkpoint(self) -> None:
        """Request a checkpoint and wait until every running node has written it."""
        wanted = int(self.info(self.leader())["last_seq"])
        ask(self.ports[self.leader()], "BGSAVE")
        self.wait_for("a checkpoint", lambda: self._is_made(wanted), CHECKPOINT_POLL_SECONDS, CHECKPOINT_SECONDS_MAX)

    def finish_checkpoints(self) -> None:
        """Wait for the checkpoints in progress. On an idle cluster they run at full speed, and slow other systems."""
        self.wait_for("the checkpoints", self._has_no_checkpoint_process, seconds_max=CHECKPOINT_SECONDS_MAX)

    def _has_no_checkpoint_process(self) -> bool:
        return all(self.info(name, "persistence").get("checkpoint_in_progress") != "1" for name in self.processes)

    def _is_at_rest(self) -> bool:
        return super()._is_at_rest() and self._has_no_checkpoint_process()

    def _is_made(self, seq: int) -> bool:
        infos = [self.info(name, "persistence") for name in self.processes]
        return all(int(fields.get("checkpoint_seq", 0)) >= seq for fields in infos)

    def primaries(self) -> list[str]:
        """Return the running nodes that consider themselves the leader."""
        return [name for name in self.processes if self.info(name).get("role") == "leader"]

    def leader(self) -> str:
        found: list[str] = []

        def is_found() -> bool:
            found[:] = self.primaries()
            return bool(found)

        self.wait_for("a leader", is_found)
        return found[0]

    def prove(self) -> Proof:
        """Kill all nodes and search their logs for every acknowledged write. Raises LostWrites."""
        self.end(*list(self.processes), number=signal.SIGKILL)
        return prove([self.data(name) for name in self.names], self.acknowledged)
