"""The node behind the fixture `kvnode_url`. It is reset with commands, because a restart would slow every test."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from typing import Any

from kvclient.migration.servers.connection import Connection, Endpoint
from kvclient.nodes import parse_nodes
from kvclient.replies import ErrorReply
from kvclient.requests import parse_info
from kvclient.wire import FAILURES, Timeouts, pack
from kvnode.local.cluster import LocalClusterError, local_cluster

TIMEOUTS = Timeouts(60, 60, 60)
KILL_AFTER_S = 0.1
KILL_TIMEOUTS = Timeouts(0.5, 0.5, 0.5)
"""A kill that arrives together with its script waits for it, and must be repeated on a new connection."""
DATA_RESETS = ("FLUSHALL", "FUNCTION FLUSH", "SCRIPT FLUSH")
STATISTICS_RESETS = ("ACL LOG RESET", "LATENCY RESET", "SLOWLOG RESET", "CONFIG RESETSTAT")


class SharedNode:
    """A single node that the tests of one session use in turn."""

    def __init__(self) -> None:
        self._start()

    def _start(self) -> None:
        self._cluster = local_cluster(nodes=1)
        with closing(self._connect()) as node:
            self._settings = _settings(node)

    def close(self) -> None:
        self._cluster.close()

    def fresh_url(self) -> str:
        """Undo what earlier tests have done. A node that has exited or cannot be reset is replaced."""
        try:
            with closing(self._connect()) as node, ThreadPoolExecutor(1) as pool:
                reset = pool.submit(self._reset, node)
                while wait([reset], KILL_AFTER_S).not_done:  # A test may have left scripts running or queued.
                    self._kill_script()
                reset.result()
                for line in STATISTICS_RESETS:
                    _ask(node, *line.split())
        except (*FAILURES, LocalClusterError):
            self.close()
            self._start()
        return self._cluster.url

    def _connect(self, timeouts: Timeouts = TIMEOUTS) -> Connection:
        """Unlike a KVClient, this ignores the variables that are meant for a real cluster."""
        return Connection(parse_nodes(self._cluster.url)[0], Endpoint("the node", (), timeouts=timeouts))

    def _kill_script(self) -> None:
        with suppress(*FAILURES), closing(self._connect(KILL_TIMEOUTS)) as node:
            node.exchange(pack(("SCRIPT", "KILL")) + pack(("FUNCTION", "KILL")), 2)

    def _reset(self, node: Connection) -> None:
        # A client that waits would take the next test's jobs or messages, or write after the flush. Idle ones may
        # belong to a pool, and stay. During a pause, CLIENT LIST does not show which ones wait.
        is_paused = parse_info(_ask(node, "INFO", "clients"))["paused_timeout_milliseconds"]
        for id, flags in re.findall(rb"(?m)^id=(\d+) .*? flags=(\w+)", _ask(node, "CLIENT", "LIST")):
            if is_paused or set(flags) & set(b"bPOx"):
                _ask(node, "CLIENT", "KILL", "ID", id, "SKIPME", "YES")
        _ask(node, "CLIENT", "UNPAUSE")
        if names := parse_info(_ask(node, "INFO", "raft"))["cluster_settings"]:
            _ask(node, "CONFIG", "CLUSTERUNSET", *str(names).split(","))
        for name in set(_ask(node, "ACL", "USERS")) - {b"default"}:
            _ask(node, "ACL", "DELUSER", name)
        for name, value in sorted(self._settings - _settings(node)):
            _ask(node, "CONFIG", "SET", name, value)
        for line in DATA_RESETS:
            _ask(node, *line.split())


def _settings(node: Connection) -> set[tuple[bytes, bytes]]:
    flat = _ask(node, "CONFIG", "GET", "*")
    return set(zip(flat[::2], flat[1::2], strict=True))


def _ask(node: Connection, *words: str | bytes) -> Any:
    [reply] = node.exchange(pack(words), 1)
    if isinstance(reply, ErrorReply):
        raise LocalClusterError(reply)
    return reply
