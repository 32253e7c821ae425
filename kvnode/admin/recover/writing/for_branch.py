"""Saves the keys that cannot return to the cluster as a backup, which a branch can serve to a worker."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from kvnode import versions
from kvnode.admin.history.backup_file import read_backup
from kvnode.admin.recover.finding.point import undone_by
from kvnode.admin.recover.finding.selection import Name
from kvnode.admin.recover.folder import Folder, Job, short_digest
from kvnode.admin.recover.lost.bullmq import queue_among
from kvnode.admin.recover.values import StoredKey
from kvnode.log.checkpoint import key_entries, place_of, write_state
from kvnode.log.files import REAL, replacing
from kvnode.log.mark import RecordEnd
from kvnode.store.effects import Entry, wrap
from kvnode.store.glob import matcher


class ForBranch:
    """Selects the keys that are sent to a branch: those that match `patterns`, and those of BullMQ's `queues`."""

    def __init__(self, patterns: Sequence[bytes], queues: set[Name]) -> None:
        self.patterns, self.queues = sorted(set(patterns)), queues
        self._matchers = [*map(matcher, self.patterns)]

    def __bool__(self) -> bool:
        return bool(self.patterns or self.queues)

    def has(self, db: int, key: bytes) -> bool:
        return any(matches(key) for matches in self._matchers) or bool(queue_among(self.queues, db, key))


class Branches:
    """The files and directories of the branches for one job's mistake. `names` tell them from each other."""

    def __init__(self, folder: Folder, job: Job) -> None:
        self._folder, self._job, self._seq = folder.path, job, undone_by(job.option).first_seq

    def _directory(self, kind: str, names: Sequence[object]) -> Path:
        """Return a branch's directory.

        Safety: A repeated command names the same one, where no second branch can repeat the jobs."""
        return self._folder / f"{kind}-{short_digest(self._job.identity, self._seq, names)[:8]}"

    def keys_in_others(self, names: Sequence[object]) -> set[int]:
        """Return the hashes of the keys in the other branches that have been started."""
        own = self._directory("queues", names)
        return {key for file, place in self._files() if place != own and place.is_dir() for key in self._keys_in(file)}

    def remove_outdated(self, written: Iterable[Name]) -> list[Path]:
        """Delete and return the files of unstarted branches that have a key of the job's plan or its own branch."""
        own_file, own = map(Path, self._job.branches.get("queues", ("", "")))
        others = {file: self._keys_in(file) for file, place in self._files() if place != own and not place.is_dir()}
        if not any(others.values()):
            return []
        taken = set().union(*others.values()).intersection(map(hash, written))
        taken |= self._keys_in(own_file) if "queues" in self._job.branches else set()
        for file in (outdated := [file for file, keys in others.items() if keys & taken]):
            file.unlink()
        return outdated

    def _files(self) -> list[tuple[Path, Path]]:
        """Return the saved queues of all mistakes, each with the directory of its branch."""
        return [(each, each.with_name(each.name.rpartition("-")[0])) for each in self._folder.glob("queues-*-*.backup")]

    def _keys_in(self, file: Path) -> set[int]:
        """Return the hashes of a file's keys, if it was saved for this mistake."""
        source = read_backup(REAL, file)
        blocks = source.state.blocks() if source.state and source.end.seq == self._seq else ()
        return {hash(place_of(entry)) for block in blocks for entry in key_entries(block)}

    def save(self, kind: str, names: Sequence[object], rows: Iterable[StoredKey]) -> None:
        """Write `rows`, which must be in order, and note the branch in the job.

        Safety: With the whole past state, workers would repeat the jobs of other queues."""
        job, directory = self._job, self._directory(kind, names)
        path = Path(f"{directory}-{short_digest(job.option, job.pattern)[:8]}.backup")
        with replacing(REAL, path) as fd:
            write_state(REAL, path, fd, job.cluster_id, RecordEnd(self._seq, 1), job.time_ms, _entries(rows))
        job.branches[kind] = [str(path), str(directory)]


def _entries(rows: Iterable[StoredKey]) -> Iterator[Entry]:
    yield "VERSION", versions.SUPPORTED
    for row in rows:
        yield from (wrap(row.db, effect) for effect in row.effects)
        if row.expires_ms:
            yield wrap(row.db, ("EXPIREAT", row.name, row.expires_ms))
