"""Runs the tools against a small_cluster, in virtual time. Only their System is replaced; the rest is real.

tools = VirtualTools(monkeypatch, led_by("A"))
tools.cluster.crash("B")
assert "2 of 3 members up" in tools.run("status")
"""

import errno
import shlex
import socket
from concurrent.futures import Future
from itertools import cycle
from math import inf

from kvclient.nodes import parse_node
from kvclient.replies import Reader
from kvclient.wire import FAILURES, Link, Timeouts, reason_of
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.fetching.fetcher import PIECE_PAUSE_S
from kvnode.admin.system import System
from kvnode.cli import main
from kvnode.cli.common import warn
from tests.simulation.machine import EPOCH_MS
from tests.support.cli.running import output_of
from tests.support.small_cluster import Client


def finished(work):
    future = Future()
    try:
        future.set_result(work())
    except Exception as error:
        future.set_exception(error)
    return future


class SkippingClock(System):
    """A System whose clock jumps over each pause, for code that needs no cluster."""

    def __init__(self):
        self._now_s = 0.0

    def now_s(self):
        return self._now_s

    def sleep(self, seconds):
        self._now_s += seconds


class VirtualTools(System):
    """The clock and the client ports of a small_cluster. Commands that run in the test's process use them.

    `cluster` may be replaced. Peer ports refuse connections, and names under `.invalid` do not resolve."""

    def __init__(self, monkeypatch, cluster):
        self.cluster = cluster
        self.hidden = set()  # the ids whose own addresses refuse the tools' connections
        self.frozen = set()  # the ids that accept the tools' connections, and never reply
        self.on_sleep = lambda: None  # runs after each pause
        self.on_send = lambda id, data: None  # runs when a request has reached a node, which has not handled it yet
        self.waited_s = 0.0  # the virtual time that the last `run` took
        self.timeout_s_max = inf  # shortens the tools' timeouts
        self._tunnels = {}
        monkeypatch.setenv("KVCLIENT_NODES", ",".join(member.client_address for member in cluster.members))
        monkeypatch.setitem(main.context_settings, "obj", self)

    def connector(self):
        return Connector(system=self)

    def address(self, id):
        return self.cluster.member(id).client_address

    def tunnel(self, address, ids, cluster=None):
        """Make an address lead to each of these nodes in turn, and return it. They may be of another cluster."""
        self._tunnels[address] = cycle((cluster or self.cluster).hosts[id] for id in ids)
        return address

    def host_at(self, address):
        if address in self._tunnels:
            return next(self._tunnels[address])
        hosts = [host for id, host in self.cluster.hosts.items() if id not in self.hidden]
        return next((host for host in hosts if self.address(host.id) == address), None)

    def when_sent(self, word, action):
        """Call `action` once, when a request that contains `word` has reached a node."""

        def on_send(id, data):
            if word.encode() in data:
                self.on_send = lambda id, data: None
                action()

        self.on_send = on_send

    def after_first_pause(self, action):
        """Call `action` once, when a tool has had to wait."""

        def on_sleep():
            self.on_sleep = lambda: None
            action()

        self.on_sleep = on_sleep

    # Commands

    def run(self, command, code=0):
        """Run `kvnode COMMAND`, check its exit code, and return all that it printed."""
        warn.cache_clear()
        started_s = self.now_s()
        output = output_of(*shlex.split(command), code=code)
        self.waited_s = self.now_s() - started_s
        return output

    def refused(self, command, code=2):
        """Like `run`, and check that no node's log or member list has changed."""
        before = self._logs_and_members()
        output = self.run(command, code)
        self.cluster.settle()
        assert self._logs_and_members() == before, output
        return output

    def follow(self, advice, command):
        """Check that a message advises `kvnode COMMAND`, and run that."""
        assert f"`kvnode {command}`" in advice, advice
        return self.run(command)

    def _logs_and_members(self):
        return {
            id: (host.log.last_seq, host.node.config.members) for id, host in self.cluster.hosts.items() if host.node
        }

    # System

    def now_s(self):
        return self.cluster.now_ms / 1000

    def wall_ms(self):
        return int(EPOCH_MS + self.cluster.now_ms)

    def sleep(self, seconds):
        self.cluster.run(seconds * 1000)
        if seconds != PIECE_PAUSE_S:
            self.on_sleep()

    def in_background(self, work):
        return finished(work)

    def client_link(self, address, credentials, tls, timeout):
        return _Link(self, address, credentials, timeout)

    def peer_socket(self, ip, port, timeout):
        raise _refusal()

    def look_up(self, host):
        def resolve():
            if host.endswith(".invalid"):
                raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
            return (host,)

        return finished(resolve)


def _refusal():
    return ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")


class _Link(Link):
    """The client's own connection, with its login and its parser, on a virtual socket."""

    def __init__(self, tools, address, credentials, timeout):
        super().__init__(parse_node(address), Timeouts(timeout, timeout, timeout), credentials)
        self._tools = tools

    def open(self):
        self._opening = finished(self._open)
        return self._opening

    def _open(self):
        try:
            self._socket, self._reader = _Socket(self._tools, str(self.node)), Reader(None)
            return self._greet(None)
        except FAILURES as failure:
            return reason_of(failure)


class _Socket(Client):
    """A blocking socket. The cluster runs while it waits for a reply."""

    def __init__(self, tools, address):
        host = tools.host_at(address)
        if host is None or host.machine is None:
            raise _refusal()
        super().__init__(host)
        self._tools, self._received, self._timeout_s = tools, b"", 0

    def receive(self, data):
        self._received += data

    def settimeout(self, seconds):
        self._timeout_s = min(seconds, self._tools.timeout_s_max)

    def sendall(self, data):
        if not self.is_closed and self.host.id not in self._tools.frozen:
            self.send_bytes(data)
            self._tools.on_send(self.host.id, data)

    def recv(self, size):
        cluster = self.host.cluster
        deadline_ms = cluster.now_ms + 1000 * self._timeout_s
        cluster.run_until(lambda: self._received or self.is_closed or cluster.now_ms > deadline_ms)
        if not (self._received or self.is_closed):
            raise TimeoutError
        data, self._received = self._received, b""
        return data

    def close(self):
        if not self.is_closed:  # After a restart, another connection may have this one's id.
            super().close()
