"""Runs the tools against a small_cluster, in virtual time. Only their System is replaced; the rest is real.

tools = VirtualTools(monkeypatch, led_by("A"))
tools.cluster.crash("B")
assert "2 of 3 members up" in tools.run("status")

`kvnode recover` needs the subclass in virtual_recovery.py.
"""

import errno
import os
import secrets
import shlex
import socket
from concurrent.futures import Future
from itertools import cycle
from math import inf

from kvclient.nodes import parse_node
from kvclient.replies import Reader
from kvclient.wire import FAILURES, Link, Timeouts, reason_of
from kvnode import portability
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.fetching.fetcher import PIECE_PAUSE_S
from kvnode.admin.system import System
from kvnode.cli import main
from kvnode.cli.common import warn
from tests.simulation.machine import EPOCH_MS
from tests.support.cli.running import output_of
from tests.support.small_cluster import Client

HALF_EMPTY_DISK = os.statvfs_result((4096, 4096, 2**26, 2**25, 2**25, 2**20, 2**19, 2**19, 0, 255))


def detach_from_machine(monkeypatch, random):
    """Make names repeatable, and warnings independent of this machine's disk. No test here cuts the power."""
    monkeypatch.setattr(secrets, "token_hex", lambda size: random.randbytes(size).hex())
    monkeypatch.setattr(os, "statvfs", lambda path: HALF_EMPTY_DISK)
    for name in "connect", "connect_ex":
        monkeypatch.setattr(socket.socket, name, _refuse_real_connection)
    monkeypatch.setattr(os, "nice", lambda increment: 0)
    for owner, name in (portability, "fsync"), (portability, "fdatasync"), (portability, "drop_cache"), (os, "fsync"):
        monkeypatch.setattr(owner, name, lambda fd: None)


def _refuse_real_connection(sock, address):
    """A command may bypass the System, and the nodes' addresses may belong to somebody on the real network."""
    raise AssertionError(f"a command in virtual time has tried to open a real connection to {address}")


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
        self.before_send = lambda: None  # runs before each request of a tool
        self.on_send = lambda id, data: None  # runs when a request has reached a node, which has not handled it yet
        self.waited_s = 0.0  # the virtual time that the last `run` took
        self.timeout_s_max = inf  # shortens the tools' timeouts
        self.reply_s = 0.0  # a request with a shorter timeout gets no reply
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
            self._socket, self._reader = ToolSocket(self._tools, str(self.node)), Reader(None)
            return self._greet(None)
        except FAILURES as failure:
            return reason_of(failure)


class Stream(Client):
    """A blocking socket. The cluster runs while it waits for a reply."""

    def __init__(self, host):
        if host is None or host.machine is None:
            raise _refusal()
        super().__init__(host)
        self.received, self._timeout_s = bytearray(), 60

    def receive(self, data):
        self.received += data

    def settimeout(self, seconds):
        self._timeout_s = seconds

    def sendall(self, data):
        if not self.is_closed:
            self.send_bytes(bytes(data))

    def wait(self, seconds):
        """Return whether `recv` has something to return within this time."""
        cluster = self.host.cluster
        deadline_ms = cluster.now_ms + 1000 * seconds
        cluster.run_until(lambda: self.received or self.is_closed or not seconds or cluster.now_ms > deadline_ms, inf)
        return bool(self.received or self.is_closed)

    def recv(self, size):
        if not self.wait(self._timeout_s):
            raise TimeoutError
        data = bytes(self.received[:size])
        del self.received[:size]
        return data

    def close(self):
        if not self.is_closed:  # After a restart, another connection may have this one's id.
            super().close()


class ToolSocket(Stream):
    """A tool's connection, to which the faults and hooks of VirtualTools apply."""

    def __init__(self, tools, address):
        super().__init__(tools.host_at(address))
        self._tools = tools

    def settimeout(self, seconds):
        super().settimeout(min(seconds, self._tools.timeout_s_max))

    def wait(self, seconds):
        return super().wait(seconds) and seconds >= self._tools.reply_s

    def sendall(self, data):
        self._tools.before_send()
        if not self.is_closed and self.host.id not in self._tools.frozen:
            super().sendall(data)
            self._tools.on_send(self.host.id, data)
