"""The events that a turn receives. Each kind declares the types of its arguments, which mypy checks at both ends.

APPENDED(seq, term)                 makes an event, as does `Hub.post(APPENDED, seq, term)`
APPENDED.to(storage.on_appended)    makes an entry for the table of handlers in Node or RepairMode
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Generic, TypeVarTuple

from kvnode.log.checkpoint import Checkpoint
from kvnode.log.damage import Gap
from kvnode.log.mark import RecordEnd
from kvnode.log.repair.runs import Run
from kvnode.log.repair.scrub import BadRange
from kvnode.log.retention import RestorePoint
from kvnode.log.space import Space
from kvnode.node.protocol.reports import StatusQuery

Arguments = TypeVarTuple("Arguments")
Event = tuple["Kind[*tuple[Any, ...]]", tuple[Any, ...]]
Route = tuple["Kind[*tuple[Any, ...]]", Callable[..., object]]


class Kind(Generic[*Arguments]):
    """A kind of event, with the types of its arguments."""

    def __call__(self, *arguments: *Arguments) -> Event:
        return self, arguments

    def to(self, handler: Callable[[*Arguments], object]) -> Route:
        return self, handler

    def __repr__(self) -> str:
        return next((name for name, kind in globals().items() if kind is self), "Kind()")


# Client connections. The first argument is the client id. CLIENT_CONNECTED can carry a session, so it is declared in
# sessions/clients.py.
CLIENT_BYTES: Final[Kind[int, bytes]] = Kind()
CLIENT_TAKEN: Final[Kind[int]] = Kind()  # follows a large read, after which the runtime has paused the connection
CLIENT_EOF: Final[Kind[int]] = Kind()
CLIENT_BACKED_UP: Final[Kind[int, bool]] = Kind()  # whether it has too many unread replies
CLIENT_GONE: Final[Kind[int]] = Kind()

# Peer connections. The first argument is the link id. The URIs are those of the certificate, or None without TLS.
LINK_DIALED: Final[Kind[int, str, str, str, tuple[str, ...] | None]] = Kind()  # peer, channel, address, URIs
LINK_ACCEPTED: Final[Kind[int, str, tuple[str, ...] | None]] = Kind()  # address, URIs
LINK_BYTES: Final[Kind[int, bytes]] = Kind()
LINK_CLOSED: Final[Kind[int]] = Kind()

# The process
USERS_CHANGED: Final[Kind[()]] = Kind()
STATUS_WANTED: Final[Kind[str, StatusQuery]] = Kind()  # the peer to ask
RELAY_WANTED: Final[Kind[str, list[bytes], Callable[[bytes], None], tuple[bytes, str]]] = Kind()  # see `Relay.ask`
SHUTDOWN: Final[Kind[()]] = Kind()

# Disk space (runtime/disk/log_writer.py)
SPACE_MEASURED: Final[Kind[Space]] = Kind()
DISK_FULL: Final[Kind[str]] = Kind()  # reason
DISK_HAS_SPACE: Final[Kind[()]] = Kind()

# The log. These events and all that follow are the results of the operations in disk_ops.py.
APPENDED: Final[Kind[int, int]] = Kind()  # last seq, term
TRUNCATED: Final[Kind[int]] = Kind()  # after seq
HARD_STATE_SAVED: Final[Kind[int, str | None, int]] = Kind()  # term, vote, length of the promise
IDENTITY_SAVED: Final[Kind[()]] = Kind()
VOTER_SAVED: Final[Kind[()]] = Kind()
RECORDS_READ: Final[Kind[str, int, bytes]] = Kind()  # peer, token, records
FEED_READ: Final[Kind[int, object]] = Kind()  # token, the result with which feed/source.py resumes

# Checkpoints and log compaction
SEALED: Final[Kind[()]] = Kind()
CHECKPOINT_MADE: Final[Kind[Checkpoint, list[int], list[str], list[str]]] = Kind()  # verified seqs, repaired, lost
CHECKPOINT_FAILED: Final[Kind[int, str, str, int, int | None]] = Kind()  # the arguments of job.failure
COMPACTED: Final[Kind[RecordEnd, list[RestorePoint]]] = Kind()  # the log's new base
FIRST_RESTORE_POINT_READ: Final[Kind[list[RestorePoint]]] = Kind()
HISTORY_READ: Final[Kind[Run | bool, RecordEnd, str]] = Kind()  # what was found, the log's base, error

# Checkpoint transfers
CHECKPOINT_READ: Final[Kind[int, int, int, int, bytes]] = Kind()  # link id, token, seq, size, chunk
PART_FOUND: Final[Kind[int, int]] = Kind()  # seq, the bytes saved so far
PIECE_SAVED: Final[Kind[str]] = Kind()  # why the complete checkpoint is invalid, or ""
CHECKPOINT_RECEIVED: Final[Kind[int]] = Kind()  # seq

# Repair. Only RepairMode receives the events about gaps.
SCRUBBED: Final[Kind[int, list[tuple[int, int]], list[BadRange], int]] = Kind()  # after seq, expected, corrupt, size
SCRUB_FAILED: Final[Kind[int, str]] = Kind()  # after seq, reason
REPAIRED: Final[Kind[int, int]] = Kind()  # after seq, to seq
REPAIR_FAILED: Final[Kind[int, int, str]] = Kind()  # after seq, to seq, reason
FETCHED: Final[Kind[int, int, int, bytes, str]] = Kind()  # link id, token, after seq, records, why there are none
DIVERGED_LOG_TRUNCATED: Final[Kind[int]] = Kind()  # after seq
GAP_WRITTEN: Final[Kind[bool, tuple[Gap, ...]]] = Kind()  # whether the gap is closed, the remaining gaps
GAP_WRITE_REJECTED: Final[Kind[str, tuple[Gap, ...]]] = Kind()  # reason, the remaining gaps
TRUNCATED_AT_GAP: Final[Kind[str]] = Kind()  # what was discarded
