"""An archiver's work does not grow with its archive. Windows of a few objects make a small archive count as large."""

import tracemalloc
from collections import Counter
from types import SimpleNamespace

import pytest

from kvnode.admin.archive import pruning, service
from kvnode.admin.archive.archiver import Archiver
from kvnode.admin.archive.upstream import Upstream
from kvnode.admin.history.archive import catalog, listing
from kvnode.admin.history.archive.catalog import Catalog
from kvnode.admin.history.archive.listing import Listing
from kvnode.admin.history.archive.names import LOG, Run
from kvnode.admin.history.archive.stores.directory import DirectoryStore
from kvnode.admin.history.archive.stores.store import StoreRefusal
from kvnode.admin.restore.own_archive import VARIABLE
from kvnode.cli.progress import REPORTER
from tests.support.forms import size


@pytest.fixture(autouse=True)
def _small_windows(monkeypatch):
    monkeypatch.setattr(listing, "WINDOW_OBJECTS", 8)
    monkeypatch.setattr(listing, "PROBE_OBJECTS", 6)
    monkeypatch.setattr(service, "UPKEEP_S", 0)


@pytest.fixture
def site(make_site):
    site = make_site()
    site.write("CONFIG CLUSTERSET archive_lag_warn_ms 60000")
    return site


@pytest.fixture
def requests(monkeypatch):
    """Count the calls of a store's methods, and the names that are taken from its listings."""
    counts = Counter()

    def names(listed):
        for each in listed:
            counts["names"] += 1
            yield each

    def counted(name, method):
        def call(*arguments):
            counts[name] += 1
            return names(method(*arguments)) if name == "objects" else method(*arguments)

        return call

    for name in "objects", "read", "create", "delete":
        monkeypatch.setattr(DirectoryStore, name, counted(name, getattr(DirectoryStore, name)))
    return counts


def test_a_start_and_a_round_take_the_same_requests_at_any_age(site, requests, monkeypatch):
    monkeypatch.setattr(catalog, "OBJECT_BYTES", 2000)
    upstream, archiver, costs = Upstream(site.connector(), ["host:3000"]), Archiver(site.folder(), REPORTER), []
    upstream.identity()
    for _ in range(2):
        for _ in range(12):
            for _ in range(2):
                site.write(f"SET key {'x' * 500}")
                archiver.upload_run(upstream, 0)
            assert site.ask("SAVE") == b"OK"
            archiver.upload_run(upstream, 0)
            archiver._upload_base(upstream, upstream.newest_checkpoint())
        site.cluster.run(1100)
        site.write()
        requests.clear()
        site.serve(iter([]), "--keep", "1s")
        costs.append(dict(requests))
        archiver = Archiver(site.folder(), REPORTER)
    assert costs[0] == costs[1]
    assert costs[0]["delete"]
    site.assert_complete()
    site.archive("--keep", "1s")
    assert len(site.files(".checkpoint")) == 1, "a single run prunes all windows"


@pytest.mark.parametrize(("near_seq", "listings_max"), [(10**9, 2), (0, 50), (10**9 - 5000, 25), (10**12, 60)])
def test_the_end_of_a_billion_runs_is_found_with_few_listings(near_seq, listings_max):
    listings = []

    def objects(folder, after):
        listings.append(after)
        return ((Run(seq, seq, 0, 0, 0, 1).name.partition("/")[2], 1) for seq in range(int(after or 1), 10**9 + 1))

    window = Listing(SimpleNamespace(objects=objects), "", LOG).newest(near_seq, bool)
    assert (window.objects[-1].last_seq, window.has_more) == (10**9, False)
    assert len(listings) <= listings_max


@pytest.mark.parametrize("lost", size([0, 8], range(20)))
def test_a_lost_run_is_noticed_and_replaced_in_any_window(site, lost):
    seqs = site.runs(20)

    def scenario():
        site.run_with(seqs[lost]).unlink()
        yield from range(5)

    assert site.serve(scenario()).count("has lost objects") == 1
    site.assert_complete()
    assert not site.warnings()


def test_a_strict_status_lists_all_runs_of_the_newest_state(site, monkeypatch):
    monkeypatch.setenv(VARIABLE, "archive")
    site.runs(8)
    base, seqs = site.add_base(), site.runs(12)
    site.archive()
    assert not site.warnings(is_strict=True)
    site.run_with(seqs[0]).unlink()
    assert f"restores only seq {base}," in site.warnings(is_strict=True)


def test_a_loss_before_the_newest_checkpoint_is_reported_once(site):
    seq = site.runs(12)[9]
    site.add_base()
    site.run_with(seq).unlink()
    assert site.serve(iter(range(6))).count(f"seq {seq} to {seq} are missing") == 1


def test_small_runs_are_merged_in_all_windows(site, monkeypatch):
    site.runs(20)
    monkeypatch.setattr(site, "wall_ms", lambda now_ms=site.now_ms: now_ms + pruning.MERGE_MS)
    assert "warning" not in site.serve(iter(range(6)))
    assert len(site.files(".log")) == 1
    site.assert_complete()


def test_refused_deletions_neither_stop_uploads_nor_multiply_objects(site, requests, monkeypatch):
    def refuse(*_):
        requests["refused"] += 1
        raise StoreRefusal("the object is locked")

    def scenario():
        for _ in range(8):
            site.write()
            yield

    site.add_base()
    monkeypatch.setattr(pruning, "MERGE_MS", 2000)
    requests.clear()
    with monkeypatch.context() as patch:
        patch.setattr(DirectoryStore, "delete", refuse)
        output = site.serve(scenario(), "--keep", "1s")
        assert (output.count("is locked"), requests["refused"], requests["create"]) == (2, 2, 8 + 1 + 1)
        assert "pruning is postponed" in site.archive("--keep", "1s")
    site.assert_complete()
    site.archive("--keep", "1s")
    assert len(site.files(".checkpoint")) == 1


def test_a_readers_catalog_takes_about_50_bytes_per_run():
    tracemalloc.start()
    try:
        found = Catalog((Run(seq, seq, 0, 0, 0, 1) for seq in range(1, 5001)), {})
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 60 * len(found.log)
