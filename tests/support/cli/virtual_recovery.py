"""Runs `kvnode recover`, `backup` and `branch` beside an application, in virtual time and in one thread.

    with RecoveryTools(monkeypatch, tmp_path, seed=7) as tools:    one node; `tools.cluster` is a small_cluster
        client = tools.client(db=0)                redis-py's own client, with pipelines, transactions and scripts
        client.flushall()
        tools.sleep(60)                            no time passes otherwise, unless somebody waits for a reply
        tools.run("recover --undo flush --yes")    or recovering.py's `recover`, which takes separate words
        tools.before_send = step                   `step()` runs before each request of a tool, and may use `client`
        with tools.branch(*words) as worker:       the words after `kvnode branch`; `worker` is a client of the branch
            worker.rpop("queue")

To act in place of one transaction, or to interrupt the command there, use `at_transaction` of recovering.py.

`recover` talks through kvclient, which has no System, so its `dial`, `select` and `time` are replaced. Work for other
threads is done at once. The working directory is `tmp_path`, and the recovery's files are under `state`. Their ages
follow the real clock, so a test that needs an old job patches `REPEAT_S`.
"""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from random import Random
from select import POLLIN, POLLOUT
from types import SimpleNamespace
from unittest.mock import patch

import redis
from redis.backoff import NoBackoff
from redis.maint_notifications import MaintNotificationsConfig
from redis.retry import Retry

from kvclient import wire
from kvclient.migration.servers import connection, server
from kvnode.admin.branch.folder import DATA
from kvnode.config import single_node
from tests.support.cli.running import output_of
from tests.support.cli.virtual_tools import Stream, ToolSocket, VirtualTools, detach_from_machine, finished
from tests.support.small_cluster import Cluster


class RecoveryTools(VirtualTools):
    """`settings` go to the small_cluster. The same `seed` gives the same random names."""

    def __init__(self, monkeypatch, directory, ids="A", *, seed=0, **settings):
        for name in [name for name in os.environ if name.startswith(("KVNODE_", "KVCLIENT_"))]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("XDG_STATE_HOME", str(directory / "state"))
        monkeypatch.chdir(directory)
        detach_from_machine(monkeypatch, Random(seed))
        super().__init__(monkeypatch, Cluster(ids, **settings))
        self._sockets, self._branches = [], 0
        self._replace_network_and_clock(monkeypatch)
        wait_until_ready(self.cluster)

    def _replace_network_and_clock(self, monkeypatch):
        select = SimpleNamespace(poll=partial(_Poller, self._sockets), POLLIN=POLLIN, POLLOUT=POLLOUT)
        clock = SimpleNamespace(time=lambda: self.wall_ms() / 1000, monotonic=self.now_s, sleep=self.sleep)
        for module in wire, connection:
            monkeypatch.setattr(module, "dial", self._dial)
            monkeypatch.setattr(module, "select", select)
        monkeypatch.setattr(server, "time", clock)
        monkeypatch.setattr(wire, "in_background", finished)
        monkeypatch.setattr(ThreadPoolExecutor, "submit", lambda _, *call, **named: finished(partial(*call, **named)))

    def _dial(self, node, timeout_s):
        self._sockets.append(opened := _PolledSocket(self, node, len(self._sockets)))
        opened.settimeout(timeout_s)
        return opened

    def __enter__(self):
        return self

    def __exit__(self, *error):
        if self.cluster.data is not None:
            self.cluster.crash(*self.cluster.hosts)

    def client(self, id="A", **options):
        """Return a redis-py client for one node, without retries. `options` are those of its connections."""
        return _client(self.cluster.hosts[id], **options)

    def digest(self, id="A"):
        return self.client(id).execute_command("DEBUG", "DIGEST")

    def lose_replies(self):
        """Let the nodes handle what they have received, and hang up on the tools that they answer."""
        self.cluster.settle()
        for each in self._sockets:
            if each.received:
                each.received.clear()
                each.close()

    @contextmanager
    def branch(self, *words, **options):
        """Run `kvnode branch`, and yield a client of its node. That has a clock of its own, which starts at ours."""
        self._branches += 1
        data = () if "--data" in words else ("--data", f"branch-{self._branches}")
        cluster = Cluster([single_node.ID], down=[single_node.ID], data=Path())
        with (
            patch("kvnode.local.branch.choose_ports", return_value=cluster.members[0]),
            patch("kvnode.cli.data.branch.serve", return_value=0) as serve,
        ):
            output_of("branch", *words, *data)
        made, host = serve.call_args.args[0], cluster.hosts[single_node.ID]
        cluster.now_ms = self.cluster.now_ms
        start_from(host, made.folder / DATA, made.cluster_name)
        try:
            yield _client(host, **options)
        finally:
            host.crash()


def start_from(host, directory, cluster_name):
    """Start the only node of a cluster with real files from a data directory that a tool has made."""
    host.directory, host.cluster_name = directory.absolute(), cluster_name
    host.settings["cluster_name"] = cluster_name
    host.life += 1  # In its first life, it would draw the same random identity as the cluster that the data is from.
    host.cluster.start(host.id)
    wait_until_ready(host.cluster)


def wait_until_ready(cluster):
    cluster.run_until(lambda: cluster.leaders and all(cluster[id].compatibility.identity for id in cluster.hosts))


class _PolledSocket(ToolSocket):
    """A connection of kvclient. Its descriptor is its index in the list that a _Poller gets."""

    def __init__(self, tools, node, descriptor):
        super().__init__(tools, str(node))
        self._node, self._descriptor = node, descriptor

    def fileno(self):
        return self._descriptor

    def getsockname(self):
        return "client", self.id

    def getpeername(self):
        return self._node.host, self._node.port

    def setblocking(self, is_blocking):
        pass

    def send(self, data):
        self.sendall(bytes(data))
        return len(data)


class _Poller:
    """A `select.poll` for one socket, which can always be written."""

    def __init__(self, sockets):
        self._sockets = sockets

    def register(self, polled, events):
        self._socket, self._events = self._sockets[polled] if isinstance(polled, int) else polled, events

    def poll(self, timeout_ms):
        if self._events & POLLOUT:
            return [(self._socket.fileno(), POLLOUT)]
        return [(self._socket.fileno(), POLLIN)] if self._socket.wait(timeout_ms / 1000) else []


def _client(host, **options):
    pool = redis.ConnectionPool(
        _ApplicationConnection,
        node=host,
        retry=Retry(NoBackoff(), 0),
        driver_info=None,
        maint_notifications_config=MaintNotificationsConfig(enabled=False),
        **options,
    )
    return redis.Redis(connection_pool=pool)


class _ApplicationConnection(redis.Connection):
    def __init__(self, node, **options):
        super().__init__(**options)
        self._node = node

    def _connect(self):
        return _ApplicationSocket(self._node)

    def can_read(self, timeout=0):
        return False


class _ApplicationSocket(Stream):
    def recv_into(self, buffer):
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def shutdown(self, how):
        pass
