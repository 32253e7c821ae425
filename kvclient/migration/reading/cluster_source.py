"""Reads the primaries of a Redis Cluster as one source."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator

from kvclient.migration.exclusion import Exclusion
from kvclient.migration.pieces import Batch, Large, Libraries, MigrationError, Report
from kvclient.migration.reading.server_source import ServerSource, Unread
from kvclient.migration.servers.redis_cluster import RedisCluster, slot_of
from kvclient.migration.servers.server import Server


class ClusterSource(ServerSource):
    """A Source that is a Redis Cluster. `server` is the first primary."""

    def __init__(self, cluster: RedisCluster, exclusion: Exclusion | None = None) -> None:
        self._cluster = cluster
        self._shards = {server: ServerSource(server) for server in cluster.primaries.values()}
        super().__init__(next(iter(self._shards)), exclusion)
        self.servers, self.name = list(self._shards), "the Redis Cluster"

    def check(self) -> None:
        self._cluster.check()

    def by_server(self, keys: list[bytes]) -> dict[Server, list[bytes]]:
        parts = defaultdict(list)
        for key in keys:
            parts[self._cluster.owner(key)].append(key)
        return parts

    def sizes(self, report: Report | None = None) -> dict[int, int | None]:
        parts = [shard.sizes(report) for shard in self._shards.values()]
        # Database 0 is always scanned, because a service's proxy may count no keys in its INFO.
        sizes = {db: [part.get(db, 0) for part in parts] for db in {0}.union(*parts)}
        return {db: None if None in each else sum(filter(None, each)) for db, each in sizes.items()}

    def read(self, databases: Collection[int] | None, report: Report) -> Iterator[Batch | Large]:
        self._cluster.report_unchecked(report)
        yield from super().read(databases, report)
        self.check()  # Safety: no scan notices a key that has moved to a primary that was already scanned.

    def scan(self, db: int, *options: bytes) -> Iterator[list[bytes]]:
        for server, shard in self._shards.items():
            for keys in shard.scan(db, *options):
                for key in keys:
                    # Safety: the slot's owner lacks such a key, so it would count as deleted.
                    if self._cluster.owner(key) is not server and not self.exclusion.matches(key):
                        self.check()
                        raise MigrationError(
                            f"{server.name} holds keys of slot {slot_of(key)}, which it does not own; run `redis-cli "
                            "--cluster fix HOST:PORT --cluster-search-multiple-owners`, then repeat the command"
                        )
                yield keys

    def fetch(self, db: int, keys: list[bytes], unread: Unread, *, in_pieces: bool = False) -> Iterator[Batch | Large]:
        for server, part in self.by_server(keys).items():
            yield from self._shards[server].fetch(db, part, unread, in_pieces=in_pieces)
            self.uses_idmp |= self._shards[server].uses_idmp

    def libraries(self, report: Report) -> Libraries | None:
        """Each primary has its own libraries. They are merged, unless two of one name differ."""
        merged: Libraries = {}
        for server, shard in self._shards.items():
            if (libraries := shard.libraries(report)) is None:
                return None
            for name, code in libraries.items():
                if merged.setdefault(name, code) != code:
                    report.problem(
                        f"the libraries cannot be copied, because {server.name} has other code for {name} than "
                        "another primary; load the same code at each with FUNCTION LOAD REPLACE"
                    )
                    return None
        return merged
