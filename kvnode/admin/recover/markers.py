"""The keys that record a recovery's progress.

A recovery has a marker in each database that it writes, and each of its transactions changes that marker. The value is
`STEP IDENTITY OPTION`: the last step of the plan that is done, the source's cluster identity, and the point. The log
therefore shows which writes are a recovery's, and what it has undone.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from kvclient.migration.pieces import STEP_SUFFIX, is_temporary, temporary_name
from kvclient.migration.servers.server import NoDatabase, Rejected, Server
from kvclient.replies import ErrorReply
from kvnode.admin.history.narrow import Name
from kvnode.admin.recover.folder import Job
from kvnode.store.effects import Entry
from kvnode.store.glob import literals_of
from kvnode.store.verbs import key_of

MARKER_S = 7 * 24 * 3600
"""How long a marker outlives a recovery that is never continued."""
STEM = b"kvnode-recover-"


def run_of(key: bytes) -> str:
    """Return the id of the run that a key is a marker of, or ""."""
    if STEM not in key or not is_temporary(key):
        return ""
    return key.rpartition(STEM)[2].partition(b":")[0].decode(errors="replace")


def is_marker(effect: tuple[int, Entry]) -> bool:
    """Return whether an effect, with its database, shows that its entry is a recovery's."""
    return bool(effect[1][0] == "SET" and run_of(key_of(effect[1])))


def step_in(value: bytes) -> int:
    return int(value.partition(b" ")[0])


def remove_markers(server: Server, names: Iterable[Name]) -> None:
    """Stop the recoveries of these markers. One that the user may not delete notices this one when it continues."""
    for db, key in names:
        with suppress(NoDatabase):
            server.ask(db, b"DEL", key.removesuffix(STEP_SUFFIX))


class Markers:
    """The markers of one job. If the user may write only the matching keys, their names start like those."""

    def __init__(self, server: Server, job: Job) -> None:
        self._server, self._job = server, job
        self.prefixes = [prefix + STEM for prefix in dict.fromkeys([b"", literals_of(bytes.fromhex(job.pattern))[0]])]
        self._names = [temporary_name(prefix + (job.run or job.id).encode()) for prefix in self.prefixes]

    def value(self, step: int) -> bytes:
        return f"{step} {self._job.identity} {self._job.option}".encode()

    def _find(self, db: int) -> bytes | None:
        with suppress(NoDatabase):
            return next((name for name in self._names if self._server.ask(db, b"EXISTS", name) == 1), None)
        return None

    def steps(self) -> dict[int, int]:
        """Return the last step that is done in each database that still has its marker."""
        values = {db: self._server.ask(db, b"GET", name) for db in self._job.databases if (name := self._find(db))}
        return {db: step_in(value) for db, value in values.items() if isinstance(value, bytes)}

    def names(self) -> dict[int, bytes]:
        """Return the name of the marker in each database.

        Safety: This creates no marker. A new one in place of a deleted one would repeat the steps."""
        return {db: self._find(db) or self._names[-1] for db in self._job.databases}

    def create(self) -> None:
        """Create the markers, under the first name that the user may write. Raises Rejected."""
        for db in self._job.databases:
            for name in self._names:
                reply = self._server.ask(db, b"SET", name, self.value(0), b"NX", b"EX", MARKER_S)
                if not isinstance(reply, ErrorReply):
                    break
            else:
                raise Rejected(self._server.refusal(reply), reply)

    def remove(self) -> None:
        remove_markers(self._server, [(db, name) for db in self._job.databases if (name := self._find(db))])
