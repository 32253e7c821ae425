"""Once a cluster has compacted its log, only the claims show whether an archive's objects are its own."""

import shutil
from pathlib import Path
from unittest.mock import patch

import pytest

from kvnode.admin.archive.upstream import Upstream
from kvnode.admin.archive.writing import WritableFolder
from kvnode.admin.history import relation
from kvnode.admin.restore.own_archive import VARIABLE
from kvnode.node.commands import archive_claims
from kvnode.store.setting_names import parse_claims
from tests.support.cli.running import output_of


@pytest.fixture
def site(make_site):
    site = make_site(retain_bytes=0)
    site.write("CONFIG CLUSTERSET archive_lag_warn_ms 60000")
    site.archive()
    return site


def begin_term(site):
    """The restart also ends the hold on the unarchived log."""
    site.cluster.crash("A")
    site.cluster.start("A")
    site.cluster.run_until(lambda: site.cluster.leaders)
    return site.write()


def logged_claims(site):
    return parse_claims(site.ask("BACKUP CLAIM 0 0"))


def assert_skips_gap(site):
    begin_term(site)
    site.compact()
    seq = site.compact()
    site.archive()
    assert site.files(f"-{seq}.v1.gap")
    assert site.restored() == site.ask("DEBUG DIGEST").decode()


def let_clone_upload(site, *, skips_gap):
    """Return the clone's last seq. Production then compacts its log beyond that."""
    with site.at(site.clone()):
        if skips_gap:
            site.compact()
        seq = site.write()
        site.archive()
    begin_term(site)
    for _ in range(3):
        site.compact()
    return seq


@pytest.mark.parametrize("skips_gap", [True, False])
def test_production_recognizes_a_clones_uploads_after_compacting_their_seqs(site, monkeypatch, skips_gap):
    monkeypatch.setenv(VARIABLE, "archive")
    seq = let_clone_upload(site, skips_gap=skips_gap)
    assert "never made" in site.warnings(is_strict=True)
    assert "never archived" in site.archive(code=2)
    assert "different histories" in site.restore("--until-seq", seq, code=2)
    assert "another history" in site.warnings()


def test_a_term_with_the_same_number_is_not_taken_for_the_clones(site):
    let_clone_upload(site, skips_gap=True)
    output_of("archive", "elsewhere", "--once")
    assert [*logged_claims(site)] == [claim.term for claim in site.folder().claims()]
    assert "never archived" in site.archive(code=2)


def test_a_clone_cannot_skip_a_gap_after_production_has_claimed_a_later_term(site):
    clone = site.clone()
    begin_term(site)
    site.archive()
    with site.at(clone):
        site.compact()
        site.compact()
        assert "never archived" in site.archive(code=2)
    assert not site.files(".gap")


def test_all_archivers_and_locations_share_one_entry_per_term(site):
    seq = begin_term(site)
    for location in "archive", "elsewhere", "archive", "third":
        assert f"up to seq {seq + 1} " in output_of("archive", location, "--once")
    assert_skips_gap(site)


def test_a_folder_without_claims_is_continued(site):
    shutil.rmtree(Path("archive", site.identity, "claims"))
    assert_skips_gap(site)


@pytest.mark.parametrize("kind", [".claim", ".gap", ".checkpoint", ".log"])
def test_an_archiver_that_was_killed_before_an_upload_causes_no_conflict(site, kind):
    create = WritableFolder.create

    def create_or_die(folder, name, data):
        if name.endswith(kind):
            raise KeyboardInterrupt
        create(folder, name, data)

    begin_term(site)
    site.compact()
    with patch.object(WritableFolder, "create", create_or_die), pytest.raises(KeyboardInterrupt):
        site.uploader()()
    assert_skips_gap(site)


def test_a_claim_that_the_cluster_has_forgotten_is_no_conflict(site, monkeypatch):
    for module in archive_claims, relation:
        monkeypatch.setattr(module, "CLAIMS_MAX", 2)
    for _ in range(2):
        begin_term(site)
        output_of("archive", "elsewhere", "--once")
    assert site.folder().claims()[0].term not in logged_claims(site)
    assert_skips_gap(site)


def test_a_follower_forwards_the_claim(make_site):
    site = make_site("ABC")
    site.cluster.elect("B")
    site.hidden = {"A", "B"}
    upstream = Upstream(site.connector(), [site.address("C")])
    upstream.identity()
    upstream.acknowledged_seq()
    claim = upstream.claim_after(0)
    assert upstream.claims()[site.cluster["B"].raft.term] == claim.checksum


def test_a_claim_that_is_not_committed_is_not_returned(make_site):
    site = make_site("ABC")
    site.cluster.elect("B")
    before = logged_claims(site)
    site.cluster.partition("B")
    assert parse_claims(site.ask(f"BACKUP CLAIM {site.cluster['B'].raft.term} 7")) == before


def test_only_the_current_term_can_be_claimed(site):
    before = site.ask("BACKUP CLAIM 0 0")
    assert site.ask("BACKUP CLAIM 99 7") == before
    assert "32-bit" in site.ask(f"BACKUP CLAIM 1 {2**32}")


def test_nothing_is_claimed_below_cluster_version_5(make_site):
    site = make_site(retain_bytes=0, cluster_version_max=4)
    site.runs(1)
    assert_skips_gap(site)
    assert (logged_claims(site), site.folder().claims()) == ({}, [])


def test_a_cluster_with_a_full_disk_is_archived_and_claims_its_term_later(site):
    seq, upload = begin_term(site), site.uploader()
    site.cluster.fill_disk("A")
    assert (upload(), len(site.folder().claims())) == (seq, 1)
    site.cluster.free_disk("A")
    site.cluster.run(3000)
    site.write()
    upload()
    assert len(site.folder().claims()) == 2
    assert_skips_gap(site)


def test_the_archivers_restricted_user_can_claim(site, monkeypatch):
    begin_term(site)
    site.write("ACL SETUSER archive on >pw +info +dbsize +backup %R~*")
    monkeypatch.setenv("KVCLIENT_PASSWORD", "pw")
    site.archive("--user", "archive")
    assert len(site.folder().claims()) == 2
