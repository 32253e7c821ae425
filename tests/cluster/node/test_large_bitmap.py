"""A bitmap somewhat larger than Redisson's example Bloom filter, with the default limits."""

from random import Random
from zlib import crc32

import pytest

from kvnode.admin.backup import create
from tests.support.cli.running import NEW, output_of
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import PATIENT_TIMEOUTS, PRODUCT_TIMEOUTS
from tests.support.cluster.migration import kvclient, nodes, redis_server

pytestmark = pytest.mark.slow
SIZE = 56 * 1024 * 1024
LAST = 8 * SIZE - 1


@pytest.fixture
def bitmap():
    return Random(1).randbytes(SIZE - 1) + b"\0"


@pytest.mark.parametrize(
    "options",
    [
        pytest.param(PRODUCT_TIMEOUTS, id="from the log", marks=pytest.mark.timing),
        pytest.param(PATIENT_TIMEOUTS | {"retain_bytes": 0}, id="from a checkpoint"),
    ],
)
def test_commands_through_a_follower_and_catch_up_cause_no_election(make_cluster, bitmap, options):
    cluster = started(make_cluster(options=options))
    follower, absent = cluster.followers()
    client, term = cluster.client(follower), cluster.info(follower)["term"]
    cluster.kill(absent)
    assert [client.setbit("sparse", LAST, 1), client.getbit("sparse", LAST)] == [0, 1]
    assert client.execute_command("BITFIELD", "sparse", "INCRBY", "u8", LAST - 7, 2) == [3]
    assert client.set("dense", bitmap)
    assert client.bitop("OR", "dense", "dense", "sparse") == SIZE
    assert client.bitcount("dense") == int.from_bytes(bitmap).bit_count() + 2
    cursor, expected = client.execute_command("CHANGES", "$")[0], crc32(bitmap[:-1] + b"\3")
    assert client.copy("dense", "sparse", replace=True)
    (change,) = client.execute_command("CHANGES", cursor)[1]
    assert crc32(change[-1]) == expected
    assert client.restore("dense", 0, client.dump("sparse"), replace=True)
    assert client.save()
    cursor, values = 0, []
    while not values:
        cursor, changes = client.execute_command("CHANGES", cursor)
        values = [change[-1] for change in changes if change[3] == b"SET"]
    assert crc32(values[0]) == expected
    cluster.start(absent)
    cluster.wait_until_equal()
    assert crc32(cluster.client(absent).get("dense")) == expected
    assert [cluster.info(id)["term"] for id in cluster.ids] == [term] * 3


def test_it_is_imported_exported_recovered_and_restored(single, bitmap, tmp_path, monkeypatch):
    monkeypatch.setattr(create, "NICENESS", 0)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    client, node = single.client("A"), ("--node", nodes(single)[1])
    with redis_server(tmp_path) as old:
        old.client().set("bloom", bitmap)
        for step in (
            ("import", old.url, "--check"),
            ("import", old.url),
            ("export", tmp_path / "keys"),
            ("import", tmp_path / "keys", "--replace"),
            ("export", old.url, "--replace", "--verify"),
        ):
            code, *output = kvclient(*step, *nodes(single))
            assert code == 0, output
    client.flushall()
    output_of("recover", "--undo", "flush", "--yes", *node)
    output_of("backup", tmp_path / "backup", *node)
    single.stop("A")
    single.wipe("A")
    output_of("restore", tmp_path / "backup", *NEW, "--cluster", single.spec, "--data", single.data("A"))
    single.start("A", cluster_name="new")
    single.wait_for_leader()
    assert crc32(single.client("A").get("bloom")) == crc32(bitmap)
