"""A restore takes the cluster settings of its restore point, and the newest cluster users."""

from pathlib import Path

import pytest

from kvnode.admin.history.data_dir import scan_directory
from kvnode.log.directory import read_identity
from kvnode.log.files import REAL
from kvnode.log.segment import segment_name
from kvnode.node.checkpoint_builder.fold import make_checkpoint
from kvnode.store.setting_names import config_entry
from tests.support.cli.running import NEW, done
from tests.support.cli.small_logs import append, open_or_make

NEWEST = [("SETTING", b"user:app", b"on #new"), ("SETTING", b"user:late", b"on")]
FILLER = ["SET", b"k", b"v" * 200]


@pytest.fixture(autouse=True)
def _history(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    log = open_or_make(Path("A"), segment_bytes=200)
    append(log, ["VERSION", 3], FILLER)
    users = ["SETTING", b"user:app", b"on #old"], ["SETTING", b"user:revoked", b"on"]
    append(log, ["VERSION", 4], *users, config_entry("timeout", "60"), FILLER)
    done("backup", "A", "early", "--with-log")
    append(log, ["TX", [["SETTING", b"user:revoked", b""], NEWEST[0]]], config_entry("timeout", "1"), FILLER)
    append(log, NEWEST[1], FILLER)
    log.close()
    done("backup", "A", "full", "--with-log")


def restored(directory):
    state = scan_directory(REAL, Path(directory)).state
    return [tuple(entry) for block in state.blocks() for entry in block if entry[0] != "SET"]


@pytest.mark.parametrize("target", [NEW, ()])
@pytest.mark.parametrize("source", ["A", "full"])
def test_an_earlier_point_revives_no_user_or_password(source, target):
    output = done("restore", source, *target, "--until-seq", "7")
    assert restored("data/A") == [("VERSION", 4), config_entry("timeout", "60"), *NEWEST]
    assert "newest in the source: app, late\n" in output
    assert "  timeout = 60\n" in output


def test_a_point_before_the_upgrade_gets_the_version_that_users_need():
    done("restore", "full", *NEW, "--until-seq", "2")
    assert restored("data/A") == [("VERSION", 4), *NEWEST]


def test_the_newest_users_are_found_in_a_checkpoint_after_a_gap():
    make_checkpoint(REAL, Path("A"), 10)
    Path("A", segment_name(8)).unlink()
    done("restore", "A", *NEW, "--until-seq", "7")
    assert restored("data/A")[2:] == NEWEST


def test_members_agree_only_if_their_users_do():
    origins = []
    for source in ("A", "full", "early"):
        done("restore", source, *NEW, "--until-seq", "7", "--data", f"from-{source}")
        origins.append(read_identity(REAL, Path(f"from-{source}")).origin)
    assert origins[0] == origins[1] != origins[2]
