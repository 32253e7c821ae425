"""How two histories are compared: `relate(a, b)`, which takes an Outline of each.

A cluster's id follows from its name and first members, and its identity is random. If either differs, the clusters do.
A clone, or a cluster that is rolled back from snapshots, keeps both, but logs other records at the same seqs. Three
things can show that:

1. **Checksums.** Each record's checksum covers the previous one's. A history that has the last record of another has
   all of it. Only this proves that one continues the other, and it needs a log that reaches back to that record.
2. **Terms.** They never fall within one log, and a clone begins a new term when it boots.
3. **Claims.** An archiver has its cluster log one in each term, and they survive compaction
   (node/commands/archive_claims.py). A history that lacks a claim of a shorter one does not continue it.

If the log is compacted and neither terms nor claims contradict, the relation is unknown. `backup` then keeps the
file that it replaces, and `recover` warns.

    To compare                                  Use
    a backup, a data directory or an archive    outline_of(source), with what history/places.py has read
    a running cluster                           outline_of_member(info, fetch)
    a source's whole retained log               directory_has or member_has, as an Outline's `in_log`
    one object of an archive                    outline_of_object(end, checksum_at)
    a history that is not at hand               Outline(end), perhaps with samples_of(source, end)

Safety: The members of one cluster may differ in their uncommitted records. DIVERGED therefore shows a clone only if the
caller has ended both outlines at records that it knows to be committed.

Two signs lie outside the logs: the origins in the metadata of restored directories (conflicts.py), and the times of the
objects in an archive's gap (archive/histories.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import cache, partial
from itertools import chain, product, takewhile
from math import log2
from pathlib import Path

from kvclient.cluster.node_info import NodeInfo
from kvnode.admin.history.history import History, end_of, identity_of, settings_in, split_preamble
from kvnode.log.errors import LogError
from kvnode.log.mark import BEGINNING, RecordEnd
from kvnode.log.record import SEQ_MAX
from kvnode.log.viewing.listing import list_log
from kvnode.log.viewing.reader import Found, Reader
from kvnode.node.disk_ops import DIFFERS
from kvnode.node.protocol.repair import Fetched
from kvnode.store.setting_names import CLAIMS, CLAIMS_MAX, parse_claims

LogProbe = Callable[[RecordEnd], bool | None]
"""Answers whether a log has a record, by its seq and checksum, or None if the log does not cover that seq."""


class Relation(Enum):
    """What one history is to another."""

    SAME = auto()
    AHEAD = auto()
    """The first continues the second."""
    BEHIND = auto()
    """The second continues the first."""
    DIVERGED = auto()
    OTHER_CLUSTER = auto()
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True)
class Outline:
    """What a comparison needs to know about a history. A term of 0, and an id or identity of "", are unknown."""

    end: RecordEnd
    cluster_id: str = ""
    identity: str = ""
    earlier: Sequence[RecordEnd] = ()
    """Some of its earlier positions, oldest first."""
    in_log: LogProbe = lambda _: None
    claims: Callable[[], Mapping[int, int] | None] = lambda: None
    """Reads the checksum of each claimed term, if it can."""

    @property
    def positions(self) -> list[RecordEnd]:
        return [*self.earlier, self.end]

    def has(self, position: RecordEnd) -> bool | None:
        """Return whether the history has this record, and so all before it, or None if that cannot be told.

        Its log answers for the uncommitted records after `end` too."""
        known = next((each for each in self.positions if each.seq == position.seq), None)
        return self.in_log(position) if known is None else known.checksum == position.checksum

    def until(self, seq: int) -> Outline:
        """Return the part that ends at the last known position by `seq`."""
        *earlier, end = [each for each in self.positions if each.seq <= seq] or [BEGINNING]
        return self if end == self.end else Outline(end, self.cluster_id, self.identity, earlier)


# Comparing


def relate(a: Outline, b: Outline) -> Relation:
    """Return what `a` is to `b`. It reads no more than it needs, and passes on the errors of those reads."""
    if not may_be_one_cluster(a, b):
        return Relation.OTHER_CLUSTER
    short, long = (a, b) if a.end.seq < b.end.seq else (b, a)
    is_continued = long.has(short.end)
    if is_continued:
        return Relation.SAME if a.end.seq == b.end.seq else Relation.AHEAD if a is long else Relation.BEHIND
    if is_continued is False or _terms_fall(a, b) or _lacks_claim(short, long):
        return Relation.DIVERGED
    return Relation.UNKNOWN  # Safety: A later state proves no ancestry, whatever its seq and its term.


def may_be_one_cluster(a: Outline, b: Outline) -> bool:
    """Compare the ids and the identities. Members that have all lost their disks found a cluster with the same id."""
    pairs = (a.cluster_id, b.cluster_id), (a.identity, b.identity)
    return all(one == other for one, other in pairs if one and other)


def _terms_fall(a: Outline, b: Outline) -> bool:
    """Whether the terms would fall somewhere if both were parts of one log."""
    pairs = chain(product(a.positions, b.positions), product(b.positions, a.positions))
    return any(first.seq <= later.seq and first.term > later.term > 0 for first, later in pairs)


def _lacks_claim(short: Outline, long: Outline) -> bool:
    made = [claim for claim in (short.claims() or {}).items() if claim[0] <= short.end.term]
    return bool(made) and (own := long.claims()) is not None and foreign_claim(made, own) is not None


def foreign_claim(claims: Iterable[tuple[int, int]], own: Mapping[int, int]) -> tuple[int, int] | None:
    """Return a (term, checksum) that a later state with the claims `own` has never made, rather than forgotten."""
    remembered = (claim for claim in claims if len(own) < CLAIMS_MAX or claim[0] >= min(own))
    return next(((term, checksum) for term, checksum in remembered if own.get(term) != checksum), None)


# Outlines


def outline_of(source: History, until_seq: int = SEQ_MAX) -> Outline:
    """Outline a source up to a seq, such as the last committed one. It and its reads raise BadRecord or OSError."""
    end = position_at(source, max(source.begin.seq, min(until_seq, source.end.seq)))
    claims = cache(partial(claims_of, source, end.seq))
    return Outline(end, source.cluster_id, identity_of(source), [source.begin], partial(source_has, source), claims)


def source_has(source: History, position: RecordEnd) -> bool | None:
    """The LogProbe of a source."""
    if not source.begin.seq <= position.seq <= source.end.seq:
        return None
    return position_at(source, position.seq).checksum == position.checksum


def directory_has(directory: Path, position: RecordEnd) -> bool | None:
    """The LogProbe of all that a data directory retains. It reads only the segment with that seq."""
    with suppress(LogError, OSError):
        for item in Reader(list_log(directory), position.seq, position.seq + 1):
            if isinstance(item, Found):
                is_next = item.record.first_seq > position.seq
                return position.checksum == (item.record.prev_checksum if is_next else item.record.checksum)
    return None


def position_at(source: History, seq: int) -> RecordEnd:
    """Return a seq of a source, with the term and the checksum of the record that contains it."""
    if seq == source.begin.seq:
        return source.begin
    if seq == source.end.seq and source.end.term:  # A streamed archive knows only the seq of its end.
        return source.end
    found = next(map(end_of, source.records_after(seq - 1)), source.end)
    return RecordEnd(seq, found.term, found.checksum)


def claims_of(source: History, until_seq: int = SEQ_MAX) -> dict[int, int]:
    """Return the claims that a source has made by a seq."""
    preamble, _ = split_preamble(chain.from_iterable(source.state.blocks() if source.state else ()))
    records = takewhile(lambda record: record.last_seq <= until_seq, source.records())
    logged = (entry for record in records for entry in record.entries)
    return parse_claims(settings_in(chain(preamble, logged)).get(CLAIMS, b""))


def samples_of(source: History, last: RecordEnd) -> list[RecordEnd]:
    """Choose the positions by which a source can be compared once it is not at hand.

    Those are the first of the last term, and up to 32 each time that the distance to `last` halves."""
    found: dict[tuple[bool, int], RecordEnd] = {}
    for end in chain([source.begin], map(end_of, source.records())):
        if end.seq >= last.seq:
            break
        found.setdefault((end.term == last.term, int(32 * log2(last.seq - end.seq))), end)
    return [*found.values()]


def outline_of_member(node: NodeInfo, fetch: Callable[[int, int], Fetched]) -> Outline:
    """Outline what a running member has applied. `fetch` is that of a Transport, and its errors are passed on.

    Safety: That is the cluster's history only if the member has answered a linearizable read before `node`."""
    end = RecordEnd(node.applied_seq, 0, int(node.log_checksum, 16)) if node.log_checksum else BEGINNING
    return Outline(end, node.cluster_id, node.cluster_identity, in_log=partial(member_has, fetch))


def member_has(fetch: Callable[[int, int], Fetched], position: RecordEnd) -> bool | None:
    """The LogProbe of a running member, for the end of a record. At the end of its own log, it compares nothing."""
    answer = fetch(position.seq, position.checksum)
    return True if answer.records else False if answer.why == DIFFERS else None


def outline_of_object(end: RecordEnd, checksum_at: Callable[[int], int | None]) -> Outline:
    """Outline an archived run or checkpoint, for the seqs that it covers. Only a record's end has a checksum."""
    return Outline(end, in_log=lambda position: checksum_at(position.seq) == position.checksum)
