"""Refuses restore sources that belong to different clusters or have diverged, and chooses the most up-to-date one."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from kvnode.admin.errors import Refusal
from kvnode.admin.history.data_dir import DirectoryScan
from kvnode.admin.history.history import History, identity_of


def choose_source(sources: Sequence[History], new_id: str) -> History:
    """Return the most up-to-date source. Raises Refusal if the sources conflict or the new cluster has the old id."""
    first = sources[0]
    for other in sources:
        if other.cluster_id != first.cluster_id:
            raise Refusal(f"{first.path} and {other.path} belong to different clusters")
    identities = {identity: each.path for each in sources if len(sources) > 1 and (identity := identity_of(each))}
    if len(identities) > 1:
        paths = " and ".join(map(str, identities.values()))
        raise Refusal(f"{paths} belong to different clusters with the same name: their cluster identities differ")
    origins = {
        each.path: each.restored_from for each in sources if isinstance(each, DirectoryScan) and each.restored_from
    }
    if len(set(origins.values())) > 1:
        listed = "; ".join(f"{path} started from {origin}" for path, origin in origins.items())
        raise Refusal(f"these directories have diverged: {listed}. Pass only those that you want to keep")
    if first.cluster_id == new_id:
        raise Refusal(
            "--cluster-name: that is the name of the old cluster; choose a new one, so that members of the old cluster "
            "cannot join"
        )
    best = latest(sources)
    if best.end.seq == 0:
        raise Refusal(f"{best.path}: the log is empty, so there is nothing to restore")
    for other in sources:
        # Safety: unrelated clusters with the same name and members have the same id, and either may have a higher term.
        if other is not best and contradicts(best, other, committed_seq(other)):
            raise Refusal(
                f"{best.path} and {other.path} have diverged: the first lacks entries that the second has committed. "
                "They may be from unrelated clusters. Pass only the sources that you want to keep"
            )
    return best


def latest(sources: Iterable[History]) -> History:
    """Return the source with the most up-to-date log.

    Safety: Logs are compared by (term, seq), as in a Raft election. If the sources come from a quorum of members, the
    result therefore contains every committed entry.
    """
    return max(sources, key=lambda source: (source.end.term, source.end.seq))


def contradicts(best: History, other: History, commit_seq: int) -> bool:
    """Whether `best`, which `latest` chose, lacks entries that `other` has committed up to `commit_seq`.

    This happens only if the logs have diverged. Divergence may go undetected if the sources' ranges do not overlap.
    """
    if commit_seq > best.end.seq:
        return True
    if commit_seq < max(1, best.begin.seq, other.begin.seq):
        return False
    return checksum_at(best, commit_seq) != checksum_at(other, commit_seq)


def checksum_at(source: History, seq: int) -> int:
    if seq == source.begin.seq:
        return source.begin.checksum
    return next((record.checksum for record in source.records_after(seq - 1)), source.end.checksum)


def committed_seq(source: History) -> int:
    """Return the seq up to which a source is known to be committed."""
    if isinstance(source, DirectoryScan):
        return source.commit_seq
    if isinstance(source.path, str):  # An archive has nothing else.
        return source.end.seq
    logged_seq = max((record.commit_seq for record in source.records()), default=0)
    return max(source.begin.seq, min(source.end.seq, logged_seq))
