"""More kinds of client for the in-process cluster: raw bytes, redis-py, and writers that keep it under load."""

from __future__ import annotations

from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.cluster.harness import parse_info
from tests.support.small_cluster import Client, Cluster


class RawClient(Client):
    """Collects the bytes of the replies in `received`, without parsing them."""

    def __init__(self, cluster: Cluster, at: str) -> None:
        super().__init__(cluster.hosts[at])
        self.received = b""

    def receive(self, data: bytes) -> None:
        self.received += data

    def last_replies(self, data: bytes) -> bytes:
        """Send requests that make the node close the connection, and return all that it replied."""
        self.send_bytes(data)
        self.host.cluster.run(10)
        assert self.is_closed
        return self.received


class _Socket(RawClient):
    """The methods of a socket that redis-py calls. Virtual time passes while it waits for a reply."""

    def sendall(self, data: bytes) -> None:
        self.send_bytes(bytes(data))

    def recv_into(self, buffer: bytearray) -> int:
        cluster = self.host.cluster
        deadline_ms = cluster.now_ms + 10_000
        cluster.settle()
        while not self.received and not self.is_closed:
            assert cluster.now_ms < deadline_ms, "no reply"
            cluster.run(10)
        data, self.received = self.received[: len(buffer)], self.received[len(buffer) :]
        buffer[: len(data)] = data
        return len(data)

    def settimeout(self, seconds: float | None) -> None:
        pass

    def shutdown(self, how: int) -> None:
        pass


class _Connection(redis.Connection):
    def __init__(self, cluster: Cluster, at: str, **options: Any) -> None:
        super().__init__(**options)
        self._cluster, self._at = cluster, at

    def _connect(self) -> _Socket:
        return _Socket(self._cluster, self._at)

    def can_read(self, timeout: float = 0) -> bool:
        return bool(self._sock.received)


def redis_client(cluster: Cluster, at: str, protocol: int = 3) -> redis.Redis:
    """Return a redis-py client of one node, without retries."""
    pool = redis.ConnectionPool(_Connection, cluster=cluster, at=at, protocol=protocol, retry=Retry(NoBackoff(), 0))
    return redis.Redis(connection_pool=pool)


class Writers:
    """One client for each letter of `ids`. Each sets a new key as soon as its previous write has a reply."""

    STEP_MS = 10

    def __init__(self, cluster: Cluster, ids: str, value: str = "value") -> None:
        self.cluster, self.value = cluster, value
        self.acknowledged: list[str] = []
        self.unknown: list[str] = []
        self.refused: list[str] = []
        self.longest_ms = 0.0
        """The longest wait for a reply, rounded up to a step."""
        self._clients = [cluster.client(id) for id in ids]
        self._pending: dict[Client, tuple[str, float]] = {}

    def send(self) -> None:
        """Send a write on each idle connection. The nodes do not process it yet."""
        for client in self._clients:
            if client not in self._pending and not client.is_closed:
                key = f"{client.host.id}:{client.id}:{self.cluster.now_ms}"
                self._pending[client.send(f"SET {key} {self.value}")] = key, self.cluster.now_ms

    def write(self, count: int) -> None:
        """Continue until `count` more writes are acknowledged."""
        wanted, deadline_ms = len(self.acknowledged) + count, self.cluster.now_ms + 10_000
        while len(self.acknowledged) < wanted:
            assert self.cluster.now_ms < deadline_ms, "writes are not acknowledged"
            self.send()
            self._step()

    def finish(self) -> None:
        """Wait for the outcome of every pending write."""
        while self._pending:
            self._step()

    def _step(self) -> None:
        self.cluster.run(self.STEP_MS)
        outcomes = {b"OK": self.acknowledged, "-UNKNOWN": self.unknown, "-CLUSTERDOWN": self.refused}
        for client, (key, sent_ms) in list(self._pending.items()):
            self.longest_ms = max(self.longest_ms, self.cluster.now_ms - sent_ms)
            assert self.longest_ms < 10_000, "a write hangs"
            if client.replies or client.is_closed:
                (reply,) = client.take() or ["-UNKNOWN"]
                outcomes[reply.split()[0]].append(key)
                del self._pending[client]

    def check(self, at: str, *, local: bool = False) -> None:
        """Check that every acknowledged write was applied, and no refused one."""
        client = self.cluster.client(at)
        if local:
            client.ask("READONLY")
        expected = [self.value.encode()] * len(self.acknowledged) + [None] * len(self.refused)
        assert client.ask(" ".join(["MGET", *self.acknowledged, *self.refused])) == expected


def info(cluster: Cluster, at: str) -> dict[str, Any]:
    return parse_info(cluster.client(at).ask("INFO raft").decode())


def info_fields(client: Client, section: str = "") -> dict[str, str]:
    """Return the fields of an INFO reply as unparsed strings."""
    lines = client.ask(f"INFO {section}").decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def codes(replies: list[Any]) -> list[Any]:
    """Shorten each error reply to its code, such as "-UNKNOWN"."""
    return [reply.split()[0] if isinstance(reply, str) else reply for reply in replies]


def script(source: str) -> list[bytes]:
    """Return an EVAL request without keys."""
    return [b"EVAL", source.encode(), b"0"]


def check_converged(cluster: Cluster, within_ms: float = 300) -> None:
    """Let time pass, and check that all running nodes have applied the same log to its end and have the same data."""
    cluster.run(within_ms)
    states = set()
    for id, host in cluster.hosts.items():
        if host.machine is not None:
            fields = info(cluster, id)
            assert fields["applied_seq"] == fields["last_seq"], id
            states.add((fields["last_seq"], fields["log_checksum"], cluster.client(id).ask("DEBUG DIGEST")))
    assert len(states) == 1, states
