"""Tests the settings that --port stands for."""

from pathlib import Path

import pytest

from kvnode.config.config import DEFAULT_CLUSTER, ConfigError, load


@pytest.mark.parametrize(
    ("port", "ports"),
    [("6379", "6379/16379"), (' ":6379" ', "6379/16379"), ("6379/7000", "6379/7000"), ("60000", "60000/50000")],
)
def test_the_port_overrides_the_members_in_the_environment(port, ports):
    config = load({"port": port, "data": ""}, {"KVNODE_CLUSTER": DEFAULT_CLUSTER})
    assert [*map(str, config.members), config.data] == [f"single=127.0.0.1:{ports}", Path("kvnode-data/single")]


@pytest.mark.parametrize("port", ["", "0", "65536", "-1", "0.0.0.0:6379", "6379/0", "6379/6379", "redis://:secret@a"])
def test_an_invalid_port_is_refused(port):
    with pytest.raises(ConfigError, match=r"^--port: (?!.*secret)"):
        load({"port": port}, {})


@pytest.mark.parametrize("setting", ['id = "B"', f'cluster = "{DEFAULT_CLUSTER}"', 'cluster.single = "127.0.0.1:1"'])
def test_the_settings_of_another_node_are_refused(tmp_path, setting):
    (file := tmp_path / "kvnode.toml").write_text(setting)
    with pytest.raises(ConfigError, match=r"kvnode\.toml describes another node"):
        load({"port": "6379"}, {}, file)


def test_a_node_that_has_grown_takes_a_member_list():
    config = load({"port": "6379", "cluster": "single=10.0.0.1:6379,B=10.0.0.2:6379"}, {})
    assert (config.me.host, config.listen, config.member_ids) == ("10.0.0.1", "", ("B", "single"))


def test_a_start_without_settings_suggests_the_port():
    with pytest.raises(ConfigError, match="kvnode start --port 6379"):
        load({}, {})
