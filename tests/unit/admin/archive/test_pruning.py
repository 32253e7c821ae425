"""Merging and pruning never cost a point that must stay restorable."""

import shutil
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random

import pytest

from kvnode.admin.archive import pruning
from kvnode.admin.archive.pruning import MERGE_MS, merge, prune
from kvnode.admin.archive.writing import WritableFolder
from kvnode.admin.history.archive import catalog
from kvnode.admin.history.archive.catalog import Catalog
from kvnode.admin.history.archive.folder import UnusableError
from kvnode.admin.history.archive.names import Base, Part, Run
from kvnode.admin.history.archive.stores.store import StoreFailure
from tests.support.cli.small_logs import flip
from tests.support.forms import size

YEAR_MS = 365 * 86_400_000


def test_pruning_keeps_the_checkpoint_before_the_oldest_kept_time(site):
    base = site.add_base()
    (oldest,), oldest_ms = site.runs(1), site.now_ms
    site.add_base()
    site.runs(1)
    others = [site.files(".log")[0].with_suffix(".log.copy"), Path("archive", site.identity, "checkpoints/notes")]
    for path in others:
        path.write_text("unknown")
    site.prune(site.now_ms - oldest_ms, site.now_ms)
    assert all(path.exists() for path in others)
    assert site.verify()["restorable"][0]["first_seq"] == base
    assert site.restored("--until-time", oldest_ms) == site.digests[oldest]
    site.assert_complete()


def test_the_command_prunes_only_with_keep(site):
    site.add_base()
    site.cluster.run(2000)
    site.write()
    site.archive()
    assert len(site.files(".checkpoint")) == 2
    site.archive("--keep", "1s")
    assert len(site.files(".checkpoint")) == 1
    site.assert_complete()


def test_a_clock_that_is_far_ahead_prunes_nothing(site):
    site.add_base()
    before = site.files()
    site.prune(60_000, site.now_ms + YEAR_MS)
    assert site.files() == before


def test_a_checkpoint_from_after_a_clock_correction_does_not_replace_recent_records():
    bases, runs = [Base(0, 0, "0" * 32, 1), Base(2, 100, "0" * 32, 1)], [(1, 950), (2, 100), (3, 1000)]
    objects = [*(Part(base, 1, 1) for base in bases), *(Run(seq, seq, ms, ms, 0, 1) for seq, ms in runs)]
    assert pruning._oldest_needed(Catalog(objects, {}), 900, 1000) == bases[0]


def test_nothing_is_pruned_in_favor_of_a_corrupt_checkpoint(site):
    site.add_base()
    (seq,) = site.runs(1)
    flip(site.files(".checkpoint")[-1], 1000)
    with suppress(UnusableError):
        site.prune(1, site.now_ms)
    assert site.restored() == site.digests[seq]


def test_runs_are_merged_once_their_hour_has_ended(site):
    seqs = site.runs(4)
    site.merge(site.now_ms)
    assert len(site.files(".log")) == 4
    site.merge(site.now_ms + MERGE_MS)
    assert len(site.files(".log")) == 1
    assert site.restored("--until-seq", seqs[1]) == site.digests[seqs[1]]


def test_a_merged_run_that_does_not_read_back_replaces_nothing(site, monkeypatch):
    seqs, create = site.runs(3), site.store.create
    monkeypatch.setattr(site.store, "create", lambda name, data: create(name, data[:-1]))
    for _ in range(2):  # The second round finds the merged run in the listing.
        with suppress(UnusableError):
            site.merge(site.now_ms + MERGE_MS)
    assert site.restored() == site.digests[seqs[-1]]


class Interrupted:
    """A store that calls `interrupt` before its operation number `at`. It deletes one object at a time."""

    def __init__(self, store, at, interrupt):
        self.location, self.left, self._store, self._interrupt = store.location, at, store, interrupt

    def __getattr__(self, name):
        self.left -= 1
        if self.left == -1:
            self._interrupt()
        return getattr(self._store, name)

    def delete(self, names):
        for name in Random(self.left).sample(names, len(names)):
            self.__getattr__("delete")([name])


@pytest.mark.parametrize("event", ["crash", "second archiver"])
def test_upkeep_can_be_interrupted_before_any_operation(site, monkeypatch, event):
    monkeypatch.setattr(catalog, "OBJECT_BYTES", 8000)
    base, uploads = site.add_base(), (site.uploader(), site.uploader())
    for turn in range(6):
        last = site.write()
        uploads[turn % 2]()
    shutil.copytree("archive", "original")

    def keep_up(folder):
        with suppress(UnusableError, StoreFailure):
            prune(folder, folder.newest(), 1, site.now_ms)
            merge(folder, folder.newest(), site.now_ms + MERGE_MS)

    def interrupt():
        if event == "crash":
            raise StoreFailure("killed")
        keep_up(site.folder())

    for at in count(0, size(5, 1)):
        shutil.rmtree("archive")
        shutil.copytree("original", "archive")
        store = Interrupted(site.store, at, interrupt)
        keep_up(WritableFolder(store, site.identity, print, site))
        report = site.verify()
        assert (report["digest"], report["restorable"][-1]["first_seq"] <= base) == (site.digests[last], True)
        keep_up(site.folder())
        assert len(site.files()) == 2
        if store.left >= 0:
            break
    assert at > 20
