"""RELAY and BACKUP, with which the tools need only one client port. access/permissions.py says who may run them."""

from __future__ import annotations

from collections.abc import Callable

from kvnode.node.commands.archive_claims import claim
from kvnode.node.commands.cluster_config import expect_archive
from kvnode.node.commands.connection import LATER
from kvnode.node.commands.host import NodeHost
from kvnode.node.protocol.checkpoints import CheckpointPiece, FetchCheckpoint
from kvnode.node.protocol.repair import Fetch, Fetched
from kvnode.node.protocol.reports import ARCHIVE_INTERVAL_MS_MAX, ARCHIVE_OK, ARCHIVE_STATES
from kvnode.node.repair.record_fetcher import FETCH_BYTES_MAX
from kvnode.node.sessions.session import Session
from kvnode.reply import OK, CommandError, Encoded, Reply
from kvnode.store.execution.arguments import keyword, parse_int64, printable, syntax_error
from kvnode.store.execution.spec import Command, command


def _later(host: NodeHost, session: Session) -> Callable[[Reply], None]:
    """Return a function that answers the session's current command, unless it was requeued or its client has left."""
    pending = session.pending_replies[-1]
    return lambda reply: host.sessions.answer(pending, reply) if pending.is_wanted else None


@command(
    "RELAY id command [arg [arg ...]]",
    "session sets_mode",
    "Return another member's reply to INFO, CONFIG GET, CONFIG ORIGINS, ACL LIST, ACL OLDLOGINS or ACL ORIGINS",
)
def relay(host: NodeHost, session: Session, args: Command) -> Reply:
    answer, login = _later(host, session), (session.login.username, session.login.password_hash)
    host.relay.ask(printable(args[1], 80), args[2:], lambda data: answer(Encoded(data)), login, session.protocol)
    return LATER


@command(
    "BACKUP <LOG|CHECKPOINT|ARCHIVED|CLAIM> seq:int position:int [state interval:int]",
    "session sets_mode",
    "Return a piece of this node's log or checkpoint, or note what has been archived",
)
def backup(host: NodeHost, session: Session, args: Command) -> Reply:
    """LOG and CHECKPOINT are the peer port's Fetch and FetchCheckpoint, whose `position` is a checksum or an offset.

    Their reply has the fields of Fetched or CheckpointPiece after the token. ARCHIVED reports that the archive ends at
    `seq`. Its `position` is 1 if the archiver keeps running, and otherwise 0. Only it takes the archive's `state`
    and the `interval` of its uploads in milliseconds. CLAIM takes a term and a checksum (archive_claims.py)."""
    if keyword(args[1]) not in (b"LOG", b"CHECKPOINT", b"ARCHIVED", b"CLAIM"):
        raise syntax_error()
    seq, position = parse_int64(args[2]), parse_int64(args[3])
    if seq < 0 or position < 0:
        raise CommandError("ERR the seq and the position must not be negative")
    if keyword(args[1]) == b"ARCHIVED":
        if position > 1:
            raise CommandError(f"ERR the position of BACKUP ARCHIVED must be 0 or 1, not {position}")
        host.status.archive.on_report(seq, *_state_and_interval(args[4:]))
        if position:
            expect_archive(host)
        return OK
    if len(args) > 4:
        raise syntax_error()
    answer = _later(host, session)
    if keyword(args[1]) == b"CLAIM":
        claim(host, seq, position, answer)
        return LATER

    def on_piece(piece: Fetched | CheckpointPiece) -> None:
        place = [piece.seq, piece.size] if isinstance(piece, CheckpointPiece) else []
        answer([piece.records, piece.why, int(piece.leads), *place])

    kind = Fetch if keyword(args[1]) == b"LOG" else FetchCheckpoint
    host.record_server.read_for_client(kind(0, seq, position, FETCH_BYTES_MAX), on_piece)
    return LATER


def _state_and_interval(args: Command) -> tuple[str, int]:
    if not args:
        return ARCHIVE_OK, 0
    if len(args) != 2:
        raise syntax_error()
    state, interval_ms = printable(args[0], 20).lower(), parse_int64(args[1])
    if state not in ARCHIVE_STATES or not 0 <= interval_ms <= ARCHIVE_INTERVAL_MS_MAX:
        raise CommandError("ERR the state must be ok, lost or conflict, and the interval at most a day")
    return state, interval_ms
