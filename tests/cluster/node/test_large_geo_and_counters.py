"""Tests on real nodes that very large HyperLogLog and geo commands cause no election."""

from random import Random

import pytest

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import PATIENT_TIMEOUTS, PRODUCT_TIMEOUTS
from tests.support.cluster.migration import raw

pytestmark = pytest.mark.slow

ARGUMENTS = 260_000  # just below arguments_max
AREA = ("FROMLONLAT", 0, 0, "BYRADIUS", 2_000, "km")


@pytest.fixture
def ask(make_cluster, is_timed):
    """Runs a command at the leader. The term must be the same after the test."""
    patient = {"request_timeout_ms": 60_000, "transaction_time_max_ms": 60_000}
    cluster = started(make_cluster("ABC", (PRODUCT_TIMEOUTS if is_timed else PATIENT_TIMEOUTS) | patient))
    leader = cluster.wait_for_leader()
    term = cluster.info(leader)["term"]
    with raw(*cluster.address(leader)) as client:
        yield client.execute_command
    cluster.wait_until_equal()
    assert [cluster.info(member)["term"] for member in cluster.ids] == [term] * 3


def test_large_additions_and_unions(ask):
    assert ask("PFADD", "dense", *range(ARGUMENTS)) == 1
    assert ask("PFADD", "sparse", bytes(16_000_000), *range(1_500)) == 1
    keys = ["dense", "sparse"] * 4_999
    assert ask("PFMERGE", "all", *keys) == b"OK"
    assert ask("PFCOUNT", *keys) == ask("PFCOUNT", "all") == pytest.approx(ARGUMENTS, rel=0.03)


def test_searches_among_many_members(ask, is_timed):
    count = 1_000_000 if is_timed else 100_000
    random, step = Random(1), count // 16
    for first in range(0, count, step):
        places = ((random.uniform(-9, 9), random.uniform(-9, 9), member) for member in range(first, first + step))
        assert ask("GEOADD", "k", *(word for place in places for word in place)) == step
    assert len(ask("GEOPOS", "k", *range(ARGUMENTS))) == ARGUMENTS
    assert len(ask("GEOSEARCH", "k", *AREA, "COUNT", 10)) == 10
    assert len(ask("GEORADIUS", "k", 0, 0, 2_000, "km", "ASC", "WITHDIST")) == count
    assert ask("GEOSEARCHSTORE", "k", "k", *AREA) == count
