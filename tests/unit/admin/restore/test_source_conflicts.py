"""Tests which combinations of sources `kvnode restore` refuses."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cli.damaged_logs import open_one, records
from tests.support.cli.running import NEW, done, refused
from tests.support.log.memory_logs import chain

pytestmark = pytest.mark.usefixtures("beside_data")


def test_the_name_of_the_old_cluster_is_refused() -> None:
    done("backup", "A", "one")
    done("restore", "one", *NEW, "--data", "new")
    done("backup", "new", "two")
    assert "that is the name of the old cluster" in refused("restore", "two", *NEW, "--data", "newer")
    both = refused("restore", "one", "two", "--cluster-name", "x", "--id", "A")
    assert both == "one and two belong to different clusters"


def test_directories_that_were_restored_from_different_states_are_refused():
    done("restore", "A", *NEW, "--data", "right", "--until-seq", "10")
    done("restore", "A", *NEW, "--data", "wrong")
    assert "have diverged" in refused("restore", "right", "wrong", "--cluster-name", "x", "--id", "A")


@pytest.mark.parametrize("count", [5, 40, 60])
@pytest.mark.parametrize("are_backups", [False, True])
def test_sources_from_unrelated_clusters_with_the_same_name_are_refused(count, are_backups):
    log = open_one(Path("staging"))
    log.save_hard_state(3, None)
    log.append(chain(count, term=3))
    log.close()
    sources = ["A", "staging"]
    if are_backups:
        for source in sources:
            done("backup", source, f"{source}.backup", "--with-log")
        sources = [f"{source}.backup" for source in sources]
    assert "have diverged" in refused("restore", *sources, *NEW, "--data", "new")


def test_an_uncommitted_suffix_is_not_divergence():
    log = open_one(Path("B"), node="B")
    log.save_hard_state(3, None)
    common = records(39)
    log.append([*common, *chain(1, entries=1, term=3, after=common[-1])])
    log.close()
    assert "keys from B at seq 79, " in done("restore", "A", "B", *NEW, "--data", "new")
