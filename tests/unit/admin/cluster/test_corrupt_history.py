"""What the commands say about a data directory whose log is corrupt before its checkpoint."""

from pathlib import Path

import pytest

from kvnode.admin.errors import Refusal
from kvnode.admin.history.places import DataDirectory
from kvnode.admin.recover.finding.point import find_point, wanted_by
from kvnode.admin.recover.finding.selection import Scope
from kvnode.cli.progress import REPORTER
from tests.support.cli.small_logs import FIRST, flip
from tests.support.small_cluster import Cluster


@pytest.fixture(autouse=True)
def _corrupt_history(tools, tmp_path):
    cluster = Cluster("A", data=tmp_path)
    cluster.run_until(lambda: cluster.leaders)
    for request in [f"SET k {'v' * 1000}"] * 12 + ["SAVE"]:
        assert cluster.client("A").wait_for(request) == b"OK"
    cluster.crash("A")
    assert "warning" not in tools.run("backup A intact --with-log") + tools.run("recover A")
    flip(Path("A", FIRST), 2000)


def test_a_backup_with_the_log_warns_that_it_starts_later(tools):
    assert "the backup can be restored only from seq" in tools.run("backup A file --with-log")


def test_recover_names_the_gap(tools):
    assert "only a part of A is searched, because it has a gap" in tools.run("recover A")
    with pytest.raises(Refusal, match=f"and then has a gap: .*{FIRST}"):
        find_point(DataDirectory(Path("A"), REPORTER), wanted_by("--undo 10"), Scope(None, None), REPORTER)
