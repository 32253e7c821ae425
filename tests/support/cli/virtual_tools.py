"""Runs the tools against a small_cluster. Their connections, threads and clocks are replaced; the rest is real."""

from concurrent.futures import Executor, Future
from contextlib import closing

from kvclient.replies import ErrorReply
from kvnode.admin import connection, current_members
from kvnode.admin.archive import folder, service, upstream
from kvnode.admin.connector import Connector
from tests.simulation.machine import EPOCH_MS


class InlineExecutor(Executor):
    def __init__(self, workers=1):
        pass

    def submit(self, function, /, *args):
        future = Future()
        try:
            future.set_result(function(*args))
        except Exception as error:
            future.set_exception(error)
        return future


class VirtualTools:
    """`cluster` may be replaced. The tools cannot reach the ids in `hidden`. `on_sleep` runs after each pause."""

    def __init__(self, monkeypatch, cluster):
        self.cluster, self.hidden, self.on_sleep = cluster, set(), lambda: None
        monkeypatch.setenv("KVCLIENT_NODES", ",".join(member.client_address for member in cluster.members))
        monkeypatch.setattr(connection, "Link", lambda node, _, credentials, __: _Link(self, node, credentials))
        monkeypatch.setattr(Connector, "_execute_at", _execute_at)
        monkeypatch.setattr(current_members, "ThreadPoolExecutor", InlineExecutor)
        for module in (service, folder):
            monkeypatch.setattr(module, "in_background", InlineExecutor().submit)
        for module in (service, upstream):
            monkeypatch.setattr(module, "time", self)

    def monotonic(self):
        return self.cluster.now_ms / 1000

    def time_ns(self):
        return int(EPOCH_MS + self.cluster.now_ms) * 1_000_000

    def sleep(self, seconds):
        self.cluster.run(seconds * 1000)
        if seconds != upstream.PIECE_PAUSE_MS / 1000:
            self.on_sleep()


def _execute_at(connector, address, request, timeout):
    with (
        connector._denials(address),
        closing(connection.Connection(address, connector.credentials, None, timeout)) as at,
    ):
        return at.execute(request, timeout)


class _Link:
    def __init__(self, tools, node, credentials):
        self._cluster = cluster = tools.cluster
        up = [id for id, host in cluster.hosts.items() if host.machine and id not in tools.hidden]
        self._client = next((cluster.client(id) for id in up if cluster.member(id).client_address == str(node)), None)
        if self._client and credentials.password:
            assert self._client.wait_for([b"AUTH", credentials.username, credentials.password]) == b"OK"

    def open(self):
        return InlineExecutor().submit(lambda: "" if self._client else "connection refused")

    def ask(self, data, timeout):
        client, deadline_ms = self._client, self._cluster.now_ms + timeout * 1000
        if not client.is_closed:
            client.send_bytes(data)
        self._cluster.run_until(lambda: client.replies or client.is_closed or self._cluster.now_ms > deadline_ms)
        if not client.replies:
            raise ConnectionResetError if client.is_closed else TimeoutError
        reply = client.replies.pop()
        return ErrorReply(reply[1:]) if isinstance(reply, str) else reply

    def close(self):
        if self._client and not self._client.is_closed:
            self._client.close()
