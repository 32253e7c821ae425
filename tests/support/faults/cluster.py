"""A cluster of real nodes whose disk calls go through shim.c, which injects faults and documents the rule syntax.

cluster.inject_faults("A", "fdatasync .log n=3 EIO")  fail the third matching call from now
cluster.clear_faults("A")                             stop injecting faults
"""

from __future__ import annotations

import shutil
import signal
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path

import redis

from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.load import Load, code_of

EXIT_DISK_FAILED = 3
EXIT_LOST = 4
EXIT_REFUSED = 2
KILLED = -9
SHORT_TIMEOUTS = {"heartbeat_ms": 50, "election_timeout_ms": 250, "election_timeout_max_ms": 500}
"""Short timeouts for tests that tolerate an election at any moment. On a busy machine, they cause elections."""
WRITERS = {"clients": 1, "pause_ms": 5}
"""Options for a light load, which leaves enough CPU time for starting nodes."""


def build_shim(directory: Path) -> Path:
    """Compile shim.c into `directory`. Raise FileNotFoundError if there is no compiler."""
    compiler = shutil.which("cc")
    if compiler is None:
        raise FileNotFoundError("there is no C compiler (cc) to build tests/support/faults/shim.c with")
    library = directory / "shim.so"
    source = Path(__file__).with_name("shim.c")
    flags = ["-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-Werror", "-pthread"]
    subprocess.run([compiler, *flags, "-o", library, source, "-ldl"], check=True)
    return library


class FaultyCluster(Cluster):
    """A cluster whose nodes preload `library`, the compiled shim.c."""

    def __init__(
        self, directory: Path, ids: Iterable[str], options: Mapping[str, object] | None, library: Path
    ) -> None:
        super().__init__(directory, ids, options)
        self._ask_clients: dict[str, redis.Redis] = {}
        for id in self.ids:
            self.environments[id] = {
                "LD_PRELOAD": str(library),
                "SHIM_ROOT": str(self.data(id).resolve()),
                "SHIM_RULES": str(self._rules(id)),
                "SHIM_CLIENT_PORT": str(self.client_ports[id]),
            }

    def _rules(self, id: str) -> Path:
        return self.directory / f"{id}.rules"

    def inject_faults(self, id: str, rules: str) -> None:
        """Replace the fault rules of a running or stopped node, and reset their counters. `|` separates rules."""
        written = self._rules(id).with_suffix(".new")
        written.write_text(rules.replace("|", "\n") + "\n")
        self._rules(id).with_name(f"{id}.rules.fired").unlink(missing_ok=True)
        written.replace(self._rules(id))

    def clear_faults(self, id: str) -> None:
        self._rules(id).unlink(missing_ok=True)

    def recover(self) -> None:
        for id in self.ids:
            self.clear_faults(id)
        super().recover()

    def cut_power(self, *ids: str) -> None:
        """Simulate a power failure: kill the nodes almost simultaneously and discard their unsynced writes."""
        for id in ids:
            self.send_signal(id, signal.SIGUSR2)
        for id in ids:
            assert self.wait_for_exit(id) == KILLED

    def ask(self, id: str, *command: str) -> object:
        """Run a command and return its reply or its error code."""
        if id not in self._ask_clients:
            self._ask_clients[id] = self.client(id)
        try:
            return self._ask_clients[id].execute_command(*command)
        except redis.ResponseError as error:
            return code_of(error)

    def faults(self, id: str) -> list[str]:
        """Return the calls that have triggered a rule since the rules were set."""
        fired = self._rules(id).with_name(f"{id}.rules.fired")
        return fired.read_text().splitlines() if fired.exists() else []


def current_leader(cluster: Cluster) -> str | None:
    """Return the leader with the highest term.

    This works under load, and while a deposed leader still claims to lead.
    """
    infos = [info for id in cluster.running if (info := cluster.maybe_info(id)) and info["role"] == "leader"]
    return max(infos, key=lambda info: info["term"])["node"] if infos else None


def wait_for_a_leader(cluster: Cluster) -> str:
    return eventually(lambda: current_leader(cluster), "there is a leader")


def leader_and_follower(cluster: Cluster, turn: int) -> tuple[str, str]:
    """Return the leader and a follower. Successive values of `turn` rotate through the followers."""
    leader = wait_for_a_leader(cluster)
    others = [id for id in cluster.ids if id != leader]
    return leader, others[turn % len(others)]


def fail_and_restart(
    cluster: FaultyCluster, writers: Load, rules: Mapping[str, str], code: int, *, restart_at_once: bool = False
) -> dict[str, str]:
    """Inject faults that make nodes exit with `code`, check that writes continue, and restart the nodes.

    Return what each node logged before it exited. With `restart_at_once`, restart without waiting for writes first.
    """
    lengths = {id: len(cluster.log_text(id)) for id in rules}
    for id in rules:
        cluster.inject_faults(id, rules[id])
    output = {}
    for id in rules:
        exit_code = cluster.wait_for_exit(id)
        output[id] = cluster.log_text(id)[lengths[id] :]
        assert cluster.faults(id), f"{id}, {rules[id]}: exited before any fault, with code {exit_code}:\n{output[id]}"
        assert exit_code == code, f"{id}, {rules[id]}: exit code {exit_code}:\n{output[id]}"
        cluster.clear_faults(id)
    if restart_at_once:
        cluster.start(*rules)
    wait_for_a_leader(cluster)
    writers.wait_for(5)
    if not restart_at_once:
        cluster.start(*rules)
    return output


def check_fatal_error(cluster: FaultyCluster, id: str, output: str, reason: str) -> None:
    """Check that the node logged one fatal error, which names the directory and the reason, and no traceback.

    It must be the last error. Corruption errors may precede it if a peer requested records that the fault made
    unreadable.
    """
    errors = [line for line in output.splitlines() if "level=error" in line]
    fatal = [line for line in errors if "this node has stopped itself" in line]
    assert len(fatal) == 1, output
    assert errors[-1] == fatal[0], output
    assert reason in fatal[0]
    assert str(cluster.data(id)) in fatal[0]
    assert "Traceback" not in output
