"""Runs `kvclient import --follow`, as a process or round by round."""

from __future__ import annotations

import json
import subprocess
from contextlib import contextmanager

import pytest

from kvclient.migration.follow.following import Follower
from kvclient.migration.follow.other_writers import other_writers
from kvclient.migration.follow.tracking import Tracker
from kvclient.migration.pieces import Report
from kvclient.migration.reading.server_source import ServerSource
from kvclient.migration.servers.connection import Endpoint
from kvclient.migration.servers.server import Server
from kvclient.nodes import Node
from tests.support.cluster.harness import HOST
from tests.support.cluster.migration import raw, snapshot, start


@contextmanager
def following(url, *options, stdin=subprocess.DEVNULL):
    with start("import", url, "--follow", *options, stdin=stdin) as process:
        try:
            yield process
        finally:
            process.kill()


def await_event(process, name):
    """The summary's name is None. Only rounds may come before the event."""
    for line in process.stdout:
        if (event := json.loads(line)).get("event") == name:
            return event
        assert event.get("event") == "round", event
    pytest.fail(process.stderr.read().decode())


class Move:
    """One migration with --follow, from a Redis server to a cluster.

    `old` and `new` run a command in the source and in the target."""

    def __init__(self, redis, address, stack):
        self.redis, self._address, self._stack = redis, address, stack
        self.old, self.new = redis.client().execute_command, self.client().execute_command
        self.source = ServerSource(stack.enter_context(Server(Endpoint("Redis", (Node(HOST, redis.port),)))))
        self.target = stack.enter_context(Server(Endpoint("the cluster", (Node(*address),), is_remote=False)))
        self.foreseen = []

    def client(self, db=0):
        return raw(*self._address, db=db)

    def start(self, databases=None, through=iter):
        self.tracker = self._stack.enter_context(Tracker(self.source.server))
        others = self._stack.enter_context(other_writers(self.target, databases, Report(print)))
        self.follower = Follower(
            self.source, self.target, self.tracker, others, databases, Report(print), self.foreseen.append
        )
        self.follower.copy(through(self.source.read(databases, self.follower.attempts)))
        return self.follower

    def finish(self):
        """Return the problems."""
        self.follower.last_round()
        assert self.follower.writes() is None
        self.follower.finish(Report((problems := []).append))
        return problems

    def assert_finishes_equal(self):
        assert self.finish() == []
        assert snapshot(self.client) == snapshot(self.redis.client)
