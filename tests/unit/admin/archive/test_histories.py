"""A clone of a cluster has its identity, and so its folder. No tool may take its history for production's."""

import re
import shutil
from pathlib import Path

import pytest

from kvnode.admin.archive import pruning
from kvnode.admin.archive.upstream import Upstream
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.history.archive.catalog import Catalog
from kvnode.admin.restore.own_archive import VARIABLE
from tests.support.cli.running import output_of


def archived(site):
    site.write("CONFIG CLUSTERSET archive_lag_warn_ms 60000")
    site.archive()
    return site


@pytest.fixture
def site(make_site):
    return archived(make_site(retain_bytes=0))


def digest(site):
    return site.ask("DEBUG DIGEST").decode()


def restorable(site):
    """Return the digest of each history, after checking that `restore` offers them all."""
    locations = site.histories()
    assert re.findall(r"^  (archive/\S+)$", site.restore(code=2), re.MULTILINE) == locations
    return [site.restored(location=location) for location in locations]


def upload_unaware(site, clone, at_clone, at_production):
    """Let both clusters add to the folder without seeing each other's objects, as in a race or with release 0.5.0."""
    shutil.copytree("archive", "before")
    with site.at(clone):
        at_clone()
        site.uploader()()
        staging = digest(site)
    Path("archive").rename("staging")
    Path("before").rename("archive")
    at_production()
    site.uploader()()
    shutil.copytree("staging", "archive", dirs_exist_ok=True)
    return staging


def test_a_clone_that_was_refused_stays_refused_after_compacting_its_log(site):
    clone, shared = site.clone(), digest(site)
    site.runs(1)
    with site.at(clone):
        site.archive(code=2)
        files = site.files()
        site.compact()
        assert "stop its archiver" in site.archive("--keep", "1s", code=2)
    assert site.files() == files
    site.write()
    output = site.archive(code=2)
    assert "another history" in site.warnings()
    assert restorable(site) == [shared, digest(site)], "production keeps uploading"
    shutil.rmtree(re.search(r"and delete (\S+)\. ", output)[1])
    site.archive()
    assert not site.warnings()
    site.assert_complete()


@pytest.mark.parametrize("writes", [0, 2, 3], ids=["idle", "as long", "longer"])
def test_production_does_not_adopt_a_clone_that_uploaded_first(site, writes):
    shared, shared_seq = digest(site), site.folder().catalog().last_seq
    with site.at(site.clone()):
        site.archive()
        staging = digest(site)
    for _ in range(writes):
        site.write()
    output = site.archive(code=2)
    assert "another history" in site.warnings()
    assert f"archive_seq:{shared_seq}\r".encode() in site.ask("INFO raft")
    assert restorable(site) == [shared, staging]
    location = re.search("`kvnode archive (.*)`", output)[1]
    output_of("archive", location, "--once")
    assert (site.warnings(), site.restored(location=location)) == ("", digest(site))


@pytest.mark.parametrize("is_compacted", [False, True])
def test_the_archiver_of_an_idle_cluster_notices_a_clone_at_its_next_look(site, is_compacted):
    (upload := site.uploader())()
    with site.at(site.clone()):
        if is_compacted:
            site.compact()
        site.archive()
        staging = digest(site)
    site.cluster.run(10_000)
    with pytest.raises(Refusal, match="another location"):
        upload()
    assert restorable(site) == [digest(site), staging]


def test_a_strict_status_sees_a_conflict_before_the_archiver_does(site, monkeypatch):
    monkeypatch.setenv(VARIABLE, "archive")
    clone = site.clone()
    site.runs(1)
    site.archive()
    assert not site.warnings(is_strict=True)
    with site.at(clone):
        site.archive(code=2)
    assert "different histories" in site.warnings(is_strict=True)


def test_all_members_learn_of_a_clone_of_the_whole_cluster(make_site):
    site = archived(make_site("ABC"))
    with site.at(site.clone()):
        site.archive()
    site.serve(iter(range(30)), code=2)
    for id in "ABC":
        site.cluster.elect(id)
        assert "another history" in site.warnings()


def test_a_clone_that_skips_a_gap_prunes_nothing_for_a_day(site):
    files = site.files()
    with site.at(site.clone()):
        site.compact()
        site.runs(1)
        site.prune(1, site.now_ms + pruning.GAP_KEEP_MS)  # Its checkpoint may be old.
        site.add_base()
        site.cluster.run(2000)
        site.write()
        site.archive("--keep", "1s")
    assert {*files} < {*site.files()}
    site.prune(1, site.now_ms + pruning.GAP_KEEP_MS)
    assert not {*files} & {*site.files()}


def test_nothing_is_pruned_or_merged_once_a_cluster_is_contradicted(site):
    clone = site.clone()
    site.add_base()
    site.cluster.run(2000)
    site.runs(1)
    files = site.files()
    with site.at(clone):
        site.archive("--keep", "1s", code=2)
    site.prune(1, site.now_ms)
    site.merge(site.now_ms + pruning.MERGE_MS)
    assert [path for path in site.files() if path.suffix != ".conflict"] == files


@pytest.mark.parametrize("runs", [1, 2, 3])
def test_runs_that_raced_for_the_same_seq_are_told_apart(site, runs):
    staging = upload_unaware(site, site.clone(), lambda: None, lambda: site.runs(runs))
    files, found = site.files(), site.folder().catalog()
    pruning._delete_contained(site.folder(), Catalog(found.runs, {}))
    assert site.files() == files
    assert sorted(restorable(site)) == sorted([staging, digest(site)])
    site.archive(code=2)
    assert "another history" in site.warnings()


@pytest.mark.parametrize("runs", [1, 12], ids=["in the gap", "beyond it"])
def test_two_histories_that_release_0_5_left_around_a_gap_are_found(site, runs):
    staging = upload_unaware(site, site.clone(), lambda: (site.compact(), site.write()), lambda: site.runs(runs))
    assert sorted(restorable(site)) == sorted([staging, digest(site)])
    site.compact()
    site.compact()
    assert "different histories" in site.archive(code=2)


def test_every_reader_asks_for_a_history_and_takes_it_as_a_suffix(site):
    upload_unaware(site, site.clone(), lambda: None, site.write)
    production, staging = site.histories()
    assert staging in output_of("inspect-log", "archive", code=2)
    assert "staging" in output_of("inspect-log", f"{staging}/", "--last", 20)
    assert "staging" not in output_of("inspect-log", production)
    assert digest(site) in output_of("verify", production)
    assert site.restored("--until-time", site.now_ms, location=production) == digest(site)
    assert "does not exist" in site.restore(location=f"{production[:-8]}00000000", code=2)


def test_a_deposed_leader_does_not_contradict_its_successors_records(make_site):
    site = make_site("ABC")
    upstream = Upstream(site.connector(), ["host:3000"])
    upstream.identity()
    upstream.acknowledged_seq()
    site.cluster.partition("A")
    site.cluster.elect("B")
    raft = site.cluster["B"].raft
    site.hidden = {"B", "C"}
    with pytest.raises(Failure, match="no member is available"):
        upstream.confirm(raft.commit_seq, raft.index.checksum_at(raft.commit_seq))
