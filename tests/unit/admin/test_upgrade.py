"""How `kvnode upgrade begin` edits the folders of a cluster that cannot log the hold."""

import pytest

from kvnode.admin.cluster.live_cluster import LeaderState
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.upgrade import _begin_in_files
from kvnode.config.config import load
from kvnode.log.identity import cluster_id
from tests.support.cli.views import view_of

TEXT = 'id = "A"\n\n[cluster]\nA = "10.0.0.1:3000"\n'


def begin(root, text, supported=3):
    (root / "node-A").mkdir()
    (root / "node-A/kvnode.toml").write_bytes(text.encode())
    fields = {"cluster_version": 3, "cluster_version_max": supported, "cluster_version_supported": supported}
    view = view_of([{"node": "A", "members": "A=10.0.0.1:3000", "cluster_id": cluster_id("A"), **fields}])
    return _begin_in_files(LeaderState(view, view.main), root)


@pytest.mark.parametrize("text", [TEXT, "\ufeff" + TEXT.replace("\n", "\r\n"), "cluster_version_max = 2\n" + TEXT])
def test_the_hold_is_written_with_a_script_to_copy_it(tmp_path, text):
    assert "sh push.sh" in begin(tmp_path, text)
    assert load({}, {}, tmp_path / "node-A/kvnode.toml").cluster_version_max == 3
    assert (tmp_path / "push.sh").exists()


@pytest.mark.parametrize(("line", "error"), [('cluster_name = "other"\n', "nothing is held"), ("?\n", "cannot update")])
def test_a_foreign_or_invalid_file_stays(tmp_path, line, error):
    with pytest.raises(Refusal, match=error):
        begin(tmp_path, line + TEXT)
    assert (tmp_path / "node-A/kvnode.toml").read_text() == line + TEXT


def test_beginning_after_the_last_restart_fails(tmp_path):
    with pytest.raises(Failure, match="rises within a minute"):
        begin(tmp_path, TEXT, supported=4)
