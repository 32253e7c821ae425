"""Each attribute of NodeInfo is a field that a node reports. A wrong name or type would silently give the default."""

import dataclasses
from contextlib import closing

import pytest

from kvclient.cluster.node_info import NodeInfo
from kvclient.requests import parse_info
from tests.support.certificates import Authority
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster
from tests.support.small_cluster import led_by

TYPES = {each.name: each.type.removesuffix(" | None") for each in dataclasses.fields(NodeInfo)}
FROM_RUNTIME = {name for name in TYPES if name.startswith(("tls", "plain_"))} | {"reload_failed"}
FROM_NODE = TYPES.keys() - FROM_RUNTIME - {"fields", "via"}
FITS = {
    "str": lambda value: isinstance(value, str),
    "Names": lambda value: isinstance(value, str),
    "int": lambda value: isinstance(value, int),
    "bool": lambda value: value in (0, 1),
}


def misfits(names, fields):
    return {name: fields.get(name) for name in names if not FITS[TYPES[name]](fields.get(name))}


def test_a_node_reports_each_attribute_with_its_type():
    cluster = led_by("A", archive_lag_warn_ms=60_000)
    assert cluster.client("A").ask("BACKUP ARCHIVED 1 0") == b"OK"
    assert misfits(FROM_NODE, parse_info(cluster.client("A").ask("INFO everything"))) == {}


@pytest.mark.system
def test_the_runtime_reports_the_other_attributes(tmp_path):
    cluster, authority = Cluster(tmp_path / "cluster", "A"), Authority(tmp_path / "certificates")
    cluster.environments["A"] = {f"KVNODE_{name.upper()}": value for name, value in authority.node_options("A").items()}
    cluster.credentials = {"ssl": True, "ssl_ca_certs": str(authority.ca_file)}
    with closing(cluster):
        assert misfits(FROM_RUNTIME, started(cluster).info("A", "security")) == {}


def test_a_value_of_the_wrong_type_counts_as_missing():
    node = NodeInfo.of({"term": "high", "checkpoint_seq": "", "node": 7, "voters": "A,B", "unknown": 1})
    assert (node.term, node.checkpoint_seq, node.node, node.voters) == (0, None, "7", ("A", "B"))
