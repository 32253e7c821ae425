"""Tests MEMBER ADD and MEMBER REMOVE on real nodes. tests/programs/test_changing_members.py adds load and crashes."""

import pytest
import redis

from tests.support.certificates import Authority
from tests.support.cluster.fixtures import started


@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "tls"])
def test_the_data_outlives_its_founder_which_exits_and_keeps_its_files(make_cluster, tmp_path, has_tls):
    cluster = make_cluster("A")
    if has_tls:
        cluster.with_tls(Authority(tmp_path / "ca"))
    started(cluster).let_grow()
    cluster.client("A", **cluster.credentials).set("k", "v")
    cluster.add_member("B")
    cluster.start_joiner("C")
    cluster.change_members("ADD", cluster.member_spec("C"), at="B")
    cluster.wait_for_voters()
    files = set(cluster.data("A").iterdir())

    cluster.remove_member("A")
    cluster.restart("B", "C")
    assert cluster.client("C", **cluster.credentials).getset("k", "w") == b"v"
    cluster.wait_until_equal()
    code, output = cluster.refused_start("A")
    assert code == 6
    assert "removed" in output
    assert files <= set(cluster.data("A").iterdir())


def test_a_sole_founder_takes_join_from_its_config_file_without_a_restart(make_cluster, tmp_path):
    config = tmp_path / "A.toml"
    config.write_text("")
    cluster = make_cluster("A")
    cluster.own_options["A"]["config"] = config
    cluster_id = started(cluster).info("A")["cluster_id"]
    with pytest.raises(redis.ResponseError, match=f'put join = "{cluster_id}" in its config file'):
        cluster.add_member("B")

    config.write_text(f'join = "{cluster_id}"\n')
    cluster.wait_for_info("A", join=cluster_id)
    cluster.add_member("B")
    assert cluster.client("B").set("k", "v")
