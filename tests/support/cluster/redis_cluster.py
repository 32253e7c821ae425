"""A Redis Cluster of real servers, as the source of an import."""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from itertools import combinations

from tests.support.cluster.harness import HOST, eventually, free_ports
from tests.support.cluster.migration import redis_server, snapshot


class Shards:
    """A Redis Cluster of real servers.

    `servers` starts with the primaries, which own equal ranges of slots. `do[N]` runs a command at server N."""

    def __init__(self, servers, primaries):
        self.servers, self.url, self._primaries = servers, servers[-1].url, primaries
        self.do = [server.client().execute_command for server in servers]
        self.ids = [do("CLUSTER", "MYID") for do in self.do]

    def slot(self, key):
        return self.do[0]("CLUSTER", "KEYSLOT", key)

    def owner(self, key):
        slot, ranges = self.slot(key), self.do[0]("CLUSTER", "SLOTS")
        return next(self.ids.index(primary[2]) for first, last, primary, *_ in ranges if first <= slot <= last)

    def run(self, name, key, *arguments):
        return self.do[self.owner(key)](name, key, *arguments)

    def await_agreement(self):
        def agree():
            views = [sorted(do("CLUSTER", "NODES").splitlines()) for do in self.do]
            views = [[(row[0], row[6], row[8:]) for row in map(bytes.split, view) if row[8:]] for view in views]
            is_up = all(b"cluster_state:ok" in do("CLUSTER", "INFO") for do in self.do)
            return is_up and all(view == views[0] for view in views)

        eventually(agree, "the nodes agree on slots and epochs")

    def begin_move(self, key, old, new):
        """Open the key's slot, and move only that key."""
        self.do[new]("CLUSTER", "SETSLOT", self.slot(key), "IMPORTING", self.ids[old])
        self.do[old]("CLUSTER", "SETSLOT", self.slot(key), "MIGRATING", self.ids[new])
        self.migrate(key, old, new)

    def migrate(self, key, old, new):
        assert self.do[old]("MIGRATE", HOST, self.servers[new].port, key, 0, 60_000) == b"OK"

    def abandon_move(self, key):
        for do in self.do[: self._primaries]:
            do("CLUSTER", "SETSLOT", self.slot(key), "STABLE")

    def end_move(self, key, old, new):
        for index in (new, old):
            self.do[index]("CLUSTER", "SETSLOT", self.slot(key), "NODE", self.ids[new])
        self.await_agreement()

    def move(self, key, old, new):
        self.begin_move(key, old, new)
        self.end_move(key, old, new)

    def promote(self, index):
        eventually(lambda: b"link_status:up" in self.do[index]("INFO"), "the replica is in sync")
        self.do[index]("CLUSTER", "FAILOVER", "TAKEOVER")
        self.await_agreement()

    def snapshot(self):
        primaries = [each for each, do in zip(self.servers, self.do, strict=True) if do("ROLE")[0] == b"master"]
        return {key: value for each in primaries for key, value in snapshot(each.client, [0]).items()}


@contextmanager
def redis_cluster(directory, *arguments, primaries=3, has_replica=False, **options):
    """The replica follows the first primary. "PORT" in `arguments` stands for each server's own."""
    ports = free_ports(2 * (count := primaries + has_replica))
    with ExitStack() as stack:
        servers = []
        for port, bus in zip(ports[:count], ports[count:], strict=True):
            (own := directory / f"redis-{port}").mkdir()
            settings = ["--cluster-enabled", "yes", "--cluster-port", str(bus), "--repl-diskless-sync-delay", "0"]
            settings += [str(port) if each == "PORT" else each for each in arguments]
            servers.append(stack.enter_context(redis_server(own, *settings, port=port, **options)))
        shards = Shards(servers, primaries)
        for index, do in enumerate(shards.do[:primaries]):
            do("CLUSTER", "SET-CONFIG-EPOCH", index + 1)
            do("CLUSTER", "ADDSLOTSRANGE", 16384 * index // primaries, 16384 * (index + 1) // primaries - 1)
        for one, other in combinations(range(count), 2):
            shards.do[one]("CLUSTER", "MEET", HOST, ports[other], ports[count + other])
        shards.await_agreement()
        if has_replica:
            shards.do[-1]("CLUSTER", "REPLICATE", shards.ids[0])
        yield shards
