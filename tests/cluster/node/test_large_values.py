"""Values and requests of the largest default sizes."""

from concurrent.futures import ThreadPoolExecutor
from random import Random
from zlib import crc32

import pytest

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import PATIENT_TIMEOUTS, PRODUCT_TIMEOUTS

pytestmark = pytest.mark.slow
MIB = 1024 * 1024


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_the_largest_writes_cause_no_election(make_cluster, is_timed, role):
    cluster = started(make_cluster(options=PRODUCT_TIMEOUTS if is_timed else PATIENT_TIMEOUTS))
    id = cluster.wait_for_leader() if role == "leader" else cluster.followers()[0]
    client, term, value = cluster.client(id), cluster.info(id)["term"], Random(1).randbytes(60 * MIB)
    with ThreadPoolExecutor() as pool:
        assert all(pool.map(lambda each: each.set("k", value), [cluster.client(id) for _ in range(3)]))
    assert client.lpush("l", value) == 1
    assert crc32(client.rpop("l")) == crc32(value)
    assert client.xadd("s", {"f": value[MIB:]})
    assert crc32(client.xrange("s")[0][1][b"f"]) == crc32(value[MIB:])
    assert client.mset(dict.fromkeys(range(63), value[:MIB]))
    assert client.append(0, value[MIB:]) == len(value)
    assert [crc32(cluster.client(each).get(0)) for each in cluster.ids] == [crc32(value)] * 3
    assert [cluster.info(each)["term"] for each in cluster.ids] == [term] * 3
