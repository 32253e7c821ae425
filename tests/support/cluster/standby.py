"""Runs `kvclient export --follow`, as a process or round by round, and reads a standby independently."""

from __future__ import annotations

import json
import subprocess
from contextlib import contextmanager
from threading import Timer

import pytest

from kvclient import KVClient
from kvclient.migration.pieces import STANDBY_MARKER, Report
from kvclient.migration.servers.connection import Endpoint
from kvclient.migration.servers.server import Server
from kvclient.migration.standby.exporter import Exporter
from kvclient.migration.standby.finishing import finish
from kvclient.nodes import Node
from tests.support.cluster.harness import HANG_S, HOST, eventually
from tests.support.cluster.migration import libraries, nodes, raw, snapshot, start
from tests.support.kvclient.feed import addresses

DATABASES = (0, 1, 2, 15)
PARKING_MS = 60_000_000_000_000


@contextmanager
def exporting(cluster, url, *options, through=(), **variables):
    arguments = "export", url, "--follow", "--json", *nodes(cluster, *through), *options
    with start(*arguments, stdin=subprocess.PIPE, **variables) as process:
        (watchdog := Timer(2 * HANG_S, process.kill)).start()
        try:
            yield process
        finally:
            watchdog.cancel()
            process.kill()


def await_event(process, name="progress", **wanted):
    """Return the next event with these fields. The summary's name is None."""
    for line in process.stdout:
        if (event := json.loads(line)).get("event") == name and wanted.items() <= event.items():
            return event
    pytest.fail(process.stderr.read().decode())


def confirm(process):
    process.stdin.write(b"done\n")
    process.stdin.flush()


def ending(process):
    """Return the exit code, the last line of --json and standard error."""
    output, errors = process.stdout.read(), process.stderr.read().decode()
    assert "Traceback" not in errors, errors
    return process.wait(), json.loads([b"{}", *output.splitlines()][-1]), errors


def contents(client_of):
    return snapshot(client_of, DATABASES), libraries(client_of(0))


def cluster_contents(cluster):
    address = cluster.address(cluster.wait_for_leader())
    return contents(lambda db: raw(*address, db=db))


def standby_contents(server):
    """Return what an unfinished standby should have once it is finished."""

    def real(ms):
        return ms - PARKING_MS if PARKING_MS <= ms < 70_000_000_000_000 else ms

    keys, functions = contents(server.client)
    del keys[0, STANDBY_MARKER]
    for name, (type, ms, value) in keys.items():
        if type == b"hash":
            value.update({field: (each[0], real(each[1])) for field, each in value.items() if isinstance(each, tuple)})
        keys[name] = type, real(ms), value
    return keys, functions


class Export:
    """An exporter in this process. `ours` runs a command in the cluster, and `theirs` in the standby."""

    def __init__(self, cluster, server, stack, port=None):
        self.cluster, self.server = cluster, server
        leader = cluster.wait_for_leader()
        self.ours, self.theirs = raw(*cluster.address(leader)).execute_command, server.client().execute_command
        self.said, self.foreseen = [], []
        self._endpoint = Endpoint("the standby", (Node(HOST, port or server.port),))
        identity = eventually(lambda: cluster.info(leader).get("cluster_identity"), "the cluster has an identity")
        client = stack.enter_context(KVClient(addresses(cluster)))
        self.exporter = Exporter(client, identity, self._endpoint, self.said.append, self.foreseen.append)
        stack.enter_context(self.exporter)

    def catch_up(self):
        eventually(lambda: [*self.exporter.round(lambda *_: None)][-1].phase == "following", "a round is complete")
        return self

    def assert_in_step(self):
        self.catch_up()
        (found, functions), (keys, wanted) = standby_contents(self.server), cluster_contents(self.cluster)
        for key in found.keys() | keys.keys():
            assert found.get(key) == keys.get(key), f"{key}:\n{found.get(key)!r:.2000}\n{keys.get(key)!r:.2000}"
        assert functions == wanted

    def finish(self):
        """Return the number of jobs that went back, and the problems."""
        with Server(self._endpoint) as server:
            return finish(server, Report((problems := []).append)).returned, problems
