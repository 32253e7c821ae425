"""Runs Redis or Valkey with an AOF that is fsynced on every write and never rewritten automatically.

Both reply once the master has fsynced a write, which is a weaker guarantee than kvnode's. After `WAIT 1`, one
replica has also received the write, but may not have fsynced it.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from benchmarks.ask import KVError, ask
from benchmarks.systems.processes import HOST, Servers, ask_line, free_ports, parse_fields


class Redis(Servers):
    """A Redis master and its replicas."""

    label = "redis"
    program = "redis-server"
    write = "set-wait"

    def __init__(self, home: Path, tools: Path, replicas: int = 2) -> None:
        super().__init__(home, tools)
        self.names = ("master", *(f"replica{number}" for number in range(1, replicas + 1)))
        self.ports = dict(zip(self.names, free_ports(len(self.names)), strict=True))
        self.peer_ports = {"master": self.ports["master"]}

    def command(self, name: str) -> list[str]:
        home = self.home / name
        home.mkdir(exist_ok=True)
        command = [self.program, "--port", str(self.ports[name]), "--bind", HOST, "--dir", str(home), "--save", ""]
        command += ["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"]
        command += ["--repl-diskless-sync-delay", "0"]
        return command if name == "master" else [*command, "--replicaof", self.dialed_host, str(self.ports["master"])]

    def start(self) -> None:
        for name in self.names:
            self.launch(name)
        self.wait_for("the master", lambda: ask_line(self.ports["master"], "PING") == b"+PONG\r\n")
        self.settle()

    def settle(self) -> None:
        """Wait until the running replicas have caught up and finished the AOF rewrite that follows a full resync."""
        self.wait_for("the replicas to catch up", lambda: all(self._is_settled(name) for name in self.processes))

    def _is_settled(self, name: str) -> bool:
        fields = self.info(name, "persistence")
        is_idle = fields.get("aof_rewrite_in_progress") == fields.get("aof_rewrite_scheduled") == "0"
        return is_idle and (name == "master" or self.is_current(name))

    def leader(self) -> str:
        return "master"

    def info(self, name: str, section: str = "replication") -> Mapping[str, str]:
        """Return a section of INFO. The result is empty if the server is unreachable."""
        try:
            return parse_fields(ask(self.ports[name], f"INFO {section}"))
        except KVError:
            return {}

    def is_current(self, replica: str) -> bool:
        """Return whether a replica has caught up with the master."""
        fields, master = self.info(replica), self.info("master")
        is_linked = fields.get("master_link_status") == "up" and fields.get("loading", "0") == "0"
        return is_linked and fields.get("slave_repl_offset") == master.get("master_repl_offset")

    def rewrite(self) -> None:
        """Rewrite the master's AOF. Its base becomes an RDB file, which loads faster than commands."""
        ask(self.ports["master"], "BGREWRITEAOF")
        self.settle()


class Valkey(Redis):
    """A Valkey primary and its replicas, with the same settings as Redis."""

    label = "valkey"
    program = "valkey-server"
