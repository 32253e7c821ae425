"""Remembers the terms in which this cluster was archived, so that it can tell its uploads from a clone's.

A *claim* is a term, with the checksum that the log had at some point in it. An archiver has the cluster log one, and
then copies it to its folder (admin/archive/guard.py). A clone that boots from snapshots begins its own term, so
production lacks its claim. The claims are one setting, which survives compaction: `TERM:CHECKSUM TERM:CHECKSUM …`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode import versions
from kvnode.node.commands.host import NodeHost
from kvnode.node.sessions.session import Attempt
from kvnode.reply import CommandError, Encoded, Reply
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import parse_int64
from kvnode.store.execution.spec import Command, command
from kvnode.store.setting_names import CLAIMS, CLAIMS_MAX, format_claims, parse_claims

CLAIM: Final = b"\0ARCHIVECLAIM"
TIMEOUT_MS: Final = 1000.0
"""An archiver waits twice as long for the reply."""


def claim(host: NodeHost, term: int, checksum: int, answer: Callable[[Reply], None]) -> None:
    """Try to log a claim, and answer with the committed ones.

    Only the current term can be claimed, and only once, so a user who may not write cannot fill the log."""
    node = host.node
    if checksum >= 2**32:
        raise CommandError("ERR the position of BACKUP CLAIM must be a 32-bit checksum")
    known = node.settings.values.get(CLAIMS, b"")

    def on_done(attempt: Attempt) -> None:
        answer(Encoded(attempt.reply) if attempt.reply.startswith(b"$") else known)

    if term != node.raft.term or node.keyspace.version < versions.ARCHIVE_CLAIMS:
        answer(known)
    else:
        words = [CLAIM, b"%d" % term, b"%d" % checksum]
        host.sessions.run_own("archive", 0, [words], node.turn.now_ms + TIMEOUT_MS, on_done)


@command(
    "BACKUP term:int checksum:int",
    "write frees @admin @dangerous",
    "Log an archiver's claim",
    internal_name=CLAIM,
    version=versions.ARCHIVE_CLAIMS,
)
def _claim(store: Evaluation, args: Command) -> Reply:
    """Safety: A term keeps its first claim, because some folder may have that already."""
    store.require_version(versions.ARCHIVE_CLAIMS)
    claims, term = parse_claims(store.setting(CLAIMS)), parse_int64(args[1])
    if term not in claims:
        claims[term] = parse_int64(args[2])
        store.apply(("SETTING", CLAIMS, format_claims(dict(sorted(claims.items())[-CLAIMS_MAX:]))))
    return store.setting(CLAIMS)
