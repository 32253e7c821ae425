"""Clusters whose primary can be found with the Sentinel protocol and partitioned from the other servers.

The other servers reach the primary through proxies on 127.0.0.2 and above. Clients connect directly to 127.0.0.1, so
a partition does not affect their connections.
"""

from __future__ import annotations

from itertools import permutations
from pathlib import Path

import redis

from benchmarks.systems.kvnode import Kvnode
from benchmarks.systems.processes import HOST, ask_line, free_ports
from benchmarks.systems.redis import Redis
from tests.support.cluster.proxy import Proxy

SERVICE = "mymaster"
PROXY_HOSTS = ("127.0.0.2", "127.0.0.3", "127.0.0.4")
SENTINELS = ("sentinel1", "sentinel2", "sentinel3")


class ProxiedKvnode(Kvnode):
    """A kvnode cluster in which each node dials its peers through its own proxies."""

    def __init__(self, home: Path, tools: Path) -> None:
        super().__init__(home, tools)
        self.sentinel_ports = list(self.ports.values())
        self._proxy_hosts = dict(zip(self.names, PROXY_HOSTS, strict=True))
        self._proxies: dict[tuple[str, str], Proxy] = {}

    def peer_host(self, dialer: str, target: str) -> str:
        return HOST if dialer == target else self._proxy_hosts[dialer]

    def start(self) -> None:
        for dialer, target in permutations(self.names, 2):
            port = self.peer_ports[target]
            self._proxies[dialer, target] = Proxy((HOST, port), at=(self.peer_host(dialer, target), port))
        super().start()

    def stop(self) -> None:
        super().stop()
        for proxy in self._proxies.values():
            proxy.close()

    def proxies(self, name: str) -> list[Proxy]:
        """Return the proxies between a node and its peers."""
        return [proxy for link, proxy in self._proxies.items() if name in link]


class RedisWithSentinels(Redis):
    """A Redis primary, two replicas and three Sentinels. Only the first primary can be partitioned."""

    dialed_host = PROXY_HOSTS[0]
    """With HOST, there is no proxy."""
    down_after_ms = 500
    """This equals kvnode's shortest election timeout. Redis's default is 30,000."""
    failover_timeout_ms = 2000
    """After a split vote, the Sentinels wait twice this long before they vote again. Redis's default is 180,000."""

    def __init__(self, home: Path, tools: Path) -> None:
        super().__init__(home, tools)
        names = (*self.names, *SENTINELS)
        self.ports = dict(zip(names, free_ports(len(names)), strict=True))
        self.sentinel_ports = [self.ports[name] for name in SENTINELS]
        self._proxies: list[Proxy] = []

    def command(self, name: str) -> list[str]:
        """Each process has a config file, in which it keeps the current primary across restarts."""
        config = self.home / f"{name}.conf"
        if not config.exists():
            config.write_text(self._settings(name))
        return [self.program, str(config), *(["--sentinel"] if name in SENTINELS else [])]

    def _settings(self, name: str) -> str:
        if name not in SENTINELS:
            words = super().command(name)[1:]
            return "".join(f"\n{word[2:]}" if word.startswith("--") else f' "{word}"' for word in words)
        return (
            f"bind {HOST}\n"
            f"port {self.ports[name]}\n"
            f"sentinel announce-ip {HOST}\n"
            f"sentinel monitor {SERVICE} {self.dialed_host} {self.ports['master']} 2\n"
            f"sentinel down-after-milliseconds {SERVICE} {self.down_after_ms}\n"
            f"sentinel failover-timeout {SERVICE} {self.failover_timeout_ms}\n"
        )

    def start(self) -> None:
        """Start the Sentinels last, because they look for new replicas only every 10 seconds."""
        if self.dialed_host != HOST:
            port = self.ports["master"]
            self._proxies.append(Proxy((HOST, port), at=(self.dialed_host, port)))
        super().start()
        for name in SENTINELS:
            self.launch(name)
        self.wait_for("the Sentinels to find all servers", lambda: all(map(_knows_all_servers, self.sentinel_ports)))

    def stop(self) -> None:
        super().stop()
        for proxy in self._proxies:
            proxy.close()

    def primaries(self) -> list[str]:
        """Return the running servers that consider themselves the primary."""
        return [name for name in self.names if name in self.processes and self.info(name).get("role") == "master"]

    def leader(self) -> str:
        self.wait_for("a primary", self.primaries)
        return self.primaries()[0]

    def proxies(self, name: str) -> list[Proxy]:
        """Return the proxy through which the replicas and the Sentinels reach the first primary."""
        if name != "master":
            raise ValueError(f"{name} has no proxy")
        return self._proxies


def _knows_all_servers(port: int) -> bool:
    """Return whether a Sentinel is connected to both replicas and both other Sentinels."""
    if ask_line(port, "PING") != b"+PONG\r\n":
        return False
    with redis.Redis(HOST, port) as sentinel:
        servers = [*sentinel.sentinel_slaves(SERVICE), *sentinel.sentinel_sentinels(SERVICE)]
    return sum(not server["is_disconnected"] and not server["is_sdown"] for server in servers) == 4


Cluster = ProxiedKvnode | RedisWithSentinels
