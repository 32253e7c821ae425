"""Refuses restore sources that belong to different clusters or have diverged, and chooses the most up-to-date one."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import combinations

from kvnode.admin.errors import Refusal
from kvnode.admin.history.data_dir import DirectoryScan
from kvnode.admin.history.history import History
from kvnode.admin.history.relation import Relation, may_be_one_cluster, outline_of, relate


def choose_source(sources: Sequence[History], new_id: str) -> History:
    """Return the most up-to-date source. Raises Refusal if the sources conflict or the new cluster has the old id."""
    outlined = [(each, outline_of(each)) for each in sources if len(sources) > 1]
    for (one, a), (other, b) in combinations(outlined, 2):
        if not may_be_one_cluster(a, b):
            how = " with the same name: their cluster identities differ" if one.cluster_id == other.cluster_id else ""
            raise Refusal(f"{one.path} and {other.path} belong to different clusters{how}")
    origins = {
        each.path: each.restored_from for each in sources if isinstance(each, DirectoryScan) and each.restored_from
    }
    if len(set(origins.values())) > 1:
        listed = "; ".join(f"{path} started from {origin}" for path, origin in origins.items())
        raise Refusal(f"these directories have diverged: {listed}. Pass only those that you want to keep")
    if sources[0].cluster_id == new_id:
        raise Refusal(
            "--cluster-name: that is the name of the old cluster; choose a new one, so that members of the old cluster "
            "cannot join"
        )
    best = latest(sources)
    if best.end.seq == 0:
        raise Refusal(f"{best.path}: the log is empty, so there is nothing to restore")
    for other in sources:
        # Safety: unrelated clusters with the same name and members have the same id, and either may have a higher term.
        if other is not best and _lacks_committed(best, other):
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


def _lacks_committed(best: History, other: History) -> bool:
    """Whether `best`, which `latest` chose, is known to lack entries that `other` has committed."""
    committed = outline_of(other, committed_seq(other))
    return committed.end.seq > best.end.seq or relate(outline_of(best), committed) is Relation.DIVERGED


def committed_seq(source: History) -> int:
    """Return the seq up to which a source is known to be committed."""
    if isinstance(source, DirectoryScan):
        return source.commit_seq
    if isinstance(source.path, str):  # An archive has nothing else.
        return source.end.seq
    logged_seq = max((record.commit_seq for record in source.records()), default=0)
    return max(source.begin.seq, min(source.end.seq, logged_seq))
