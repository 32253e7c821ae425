"""A clone's `kvnode backup` does not destroy production's, and production's own nightly backups go on."""

from pathlib import Path

import pytest

FILE = Path("nightly")
both_kinds = pytest.mark.parametrize("kind", ["", "--with-log"])


@pytest.fixture
def site(make_site):
    site = make_site("A", retain_bytes=0)
    site.write()
    return site


def back_up(site, options="", code=0):
    return site.run(f"backup {FILE} {options}", code)


def write(site, count):
    for _ in range(count):
        site.write()


def restart(site):
    site.cluster.crash("A")
    site.cluster.start("A")
    site.cluster.run_until(lambda: site.cluster.leaders)


def compact_later(site):
    site.cluster.run(61_000)  # A member keeps the log that was fetched recently.
    site.compact()


def kept():
    return {path.name: path.read_bytes() for path in Path().glob(f"{FILE}*")}


@both_kinds
@pytest.mark.parametrize("clones_kind", ["", "--with-log"])
@pytest.mark.parametrize("restarts", [0, 1, 2], ids=["later term", "same term", "earlier term"])
@pytest.mark.parametrize(("writes", "code"), [(0, 1), (12, 2)], ids=["behind", "ahead"])
def test_a_clone_needs_replace(site, kind, clones_kind, restarts, writes, code):
    clone = site.clone()
    for _ in range(restarts):
        restart(site)
    write(site, 4)
    back_up(site, kind)
    before = kept()
    with site.at(clone):
        write(site, writes)
        for _ in range(2):
            assert "--replace" in back_up(site, clones_kind, code)
        assert kept() == before
        back_up(site, f"{clones_kind} --replace")
    assert kept()["nightly.previous"] == before["nightly"]


@both_kinds
@pytest.mark.parametrize("restarts", [0, 1], ids=["later term", "same term"])
def test_a_clone_that_has_compacted_its_log_does_not_destroy_the_backup(site, kind, restarts):
    clone = site.clone()
    for _ in range(restarts):
        restart(site)
    write(site, 2)
    back_up(site, kind)
    original = FILE.read_bytes()
    with site.at(clone):
        write(site, 5)
        site.compact()
        assert "does not show that it continues" in back_up(site, kind)
        for _ in range(3):
            site.write() if restarts else compact_later(site)
            back_up(site, kind)
    assert original in kept().values()


@both_kinds
def test_a_compacted_clone_in_an_earlier_term_needs_replace(site, kind):
    clone = site.clone()
    restart(site)
    restart(site)
    site.write()
    back_up(site, kind)
    with site.at(clone):
        write(site, 5)
        site.compact()
        assert "another history" in back_up(site, kind, code=2)


@both_kinds
def test_nightly_backups_go_on_in_bounded_space(site, kind):
    back_up(site, kind)
    for night in range(8):
        yesterday = FILE.read_bytes()
        if night % 2:
            restart(site)
        site.write() if night < 4 else compact_later(site)
        back_up(site, kind)
        assert kept()["nightly.previous"] == yesterday
        assert len(kept()) == min(4, max(2, night - 1))
