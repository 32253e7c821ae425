"""Finds the recovered jobs of RQ that no worker will take.

A worker that pops an id while the job's hash is missing drops the id. Recovering the hash does not bring that back.
"""

from __future__ import annotations

from collections import defaultdict

from kvclient.job_libraries import RQ
from kvclient.migration.pieces import HASH, LIST
from kvclient.migration.servers.server import Server
from kvnode.admin.recover.finding.selection import Name, Scope, Tally
from kvnode.admin.recover.lost.loss import elements_of
from kvnode.admin.recover.values import StoredKey

_JOB, _QUEUE, _INTERMEDIATE = RQ.prefix + RQ.part("job"), RQ.prefix + RQ.part("queue"), RQ.part("intermediate")


class WaitingJobs:
    """The ids of the lost jobs with the status `queued`, by their queue, unless the queue has lost them too."""

    def __init__(self) -> None:
        self._ids: defaultdict[Name, set[bytes]] = defaultdict(set)

    def examine(self, row: StoredKey) -> StoredKey:
        """Call this for the lost keys in order. It returns its argument."""
        if row.name.startswith(_JOB) and row.type == HASH:
            fields = {name: value for name, (value, _) in elements_of(row.effects).items()}
            if fields.get(b"status") == b"queued" and b"origin" in fields:
                self._ids[row.db, _QUEUE + fields[b"origin"]].add(row.name.removeprefix(_JOB))
        elif self._ids and row.type == LIST and (ids := self._ids.get((row.db, row.name.removesuffix(_INTERMEDIATE)))):
            ids.difference_update(*(effect[2:] for effect in row.effects))
        return row

    def in_no_queue(self, server: Server, scope: Scope) -> Tally:
        """A queue outside `scope` may still be recovered by another run."""
        found = Tally()
        for (db, queue), ids in self._ids.items():
            if ids and scope.has(db, queue) and isinstance(live := server.ask(db, b"LRANGE", queue, 0, -1), list):
                found.add(db, [_JOB + id for id in sorted(ids.difference(live))])
        return found
