"""Tests what the chart's job remembers. tests/cluster/integrations/test_chart_release.py runs the job."""

import pytest

from kvnode.admin.errors import Refusal
from kvnode.admin.kubernetes.pod_folders import PodFolders, Site
from kvnode.admin.kubernetes.pods import Pods
from kvnode.admin.kubernetes.stored_folders import Progress, create_folders, pack, unpack
from kvnode.admin.restore.restore_file import HEADER_BYTES


def test_the_secret_keeps_the_folders_but_only_the_header_of_a_restore_file(tmp_path):
    first, second, progress = tmp_path / "first", tmp_path / "second", Progress(5, restores={"monday": None})
    create_folders(first, Site("shop", "jobs-kvnode"), "kvnode:test", 3)
    (first / "operator/cluster.restore").write_bytes(b"h" * HEADER_BYTES + b"data")
    assert unpack(pack(first, progress), second) == progress
    assert PodFolders.read(second).secret_data() == PodFolders.read(first).secret_data()
    assert (second / "operator/cluster.restore").read_bytes() == b"h" * HEADER_BYTES
    with pytest.raises(Refusal, match="copy of the Secret jobs-kvnode-folders"):
        Pods(second, print)


def test_each_name_restores_once():
    progress = Progress(has_started=True, restores={"done": "s3://a", "failed": None})
    assert progress.is_restore_due("new", "s3://a", "jobs")
    assert not progress.is_restore_due("done", "s3://a", "jobs")
    assert not progress.is_restore_due("", "", "jobs")
    for name, reason in ("done", "other arguments"), ("failed", "has failed"):
        with pytest.raises(Refusal, match=reason):
            progress.is_restore_due(name, "s3://b", "jobs")


def test_a_site_that_waits_for_its_data_does_not_start_empty():
    assert not Progress().is_restore_due("", "", "jobs")
    with pytest.raises(Refusal, match="no data yet"):
        Progress(restores={"failed": None}).is_restore_due("", "", "jobs")
