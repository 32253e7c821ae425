"""Tests on real nodes that large backlogs can shrink within the default limits. Clients connect to a follower."""

import pytest

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import PATIENT_TIMEOUTS, PRODUCT_TIMEOUTS
from tests.support.forms import size

SIZES = [(50_000, 1_024), (20_000, 4_096)]
TIMED_SIZES = size(SIZES, SIZES, long=[*SIZES, (500_000, 1_024)])
BACKLOGS = pytest.mark.parametrize(
    ("count", "width", "is_timed"),
    [
        *((*each, False) for each in SIZES),
        *(pytest.param(*each, True, marks=pytest.mark.timing) for each in TIMED_SIZES),
    ],
)


@pytest.fixture
def cluster(make_cluster, is_timed):
    """Only an idle machine can be held to the default limits on time. SPOP logs a record of 51 MB."""
    patient = PATIENT_TIMEOUTS | {"transaction_time_max_ms": 60_000}
    cluster = started(make_cluster("ABC", PRODUCT_TIMEOUTS if is_timed else patient))
    yield cluster
    cluster.wait_until_equal()


@pytest.fixture
def client(cluster):
    return cluster.client(cluster.followers()[0], protocol=2)


def job(number, width):
    return b"%0*d" % (width, number)


def in_batches(count):
    return [range(start, start + 500) for start in range(0, count, 500)]


@BACKLOGS
def test_a_sorted_set_shrinks_in_one_command(cluster, client, count, width):
    for numbers in in_batches(count):
        client.zadd("z", {job(number, width): number for number in numbers})
    assert client.zremrangebyscore("z", 1, count - 2) == count - 2
    for member in cluster.ids:
        assert cluster.client(member).zrange("z", 0, -1) == [job(0, width), job(count - 1, width)]


@BACKLOGS
def test_a_list_shrinks_in_one_command(client, count, width):
    for numbers in in_batches(count):
        client.rpush("l", *[element for number in numbers for element in (job(0, width), number)])
    assert client.lrem("l", 0, job(0, width)) == count
    assert client.ltrim("l", -2, -1)
    assert client.lrange("l", 0, -1) == [b"%d" % (count - 2), b"%d" % (count - 1)]


def test_50_000_jobs_are_popped_in_one_command(client):
    jobs = [job(number, 1_024) for number in range(50_001)]
    for numbers in [*in_batches(50_000), [50_000]]:
        client.zadd("z", {jobs[number]: number for number in numbers})
        client.rpush("l", *[jobs[number] for number in numbers])
        client.sadd("s", *[jobs[number] for number in numbers])
    assert [member for member, _ in client.zpopmin("z", 50_000)] == client.lpop("l", 50_000) == jobs[:-1]
    assert sorted([*client.spop("s", 50_000), *client.smembers("s")]) == jobs


@BACKLOGS
def test_consumers_without_a_count_work_through_a_stream(client, count, width):
    ids = [b"%d-0" % (number + 1) for number in range(count)]
    for numbers in in_batches(count):
        pipeline = client.pipeline(transaction=False)
        for number in numbers:
            pipeline.xadd("s", {"job": job(number, width)}, ids[number])
        pipeline.execute()
    client.xgroup_create("s", "g", 0)

    def read_all(read):
        received = [b"0-0"]
        while (reply := read(received[-1])) and reply[0][1]:
            received += [id_ for id_, _ in reply[0][1]]
        return received[1:]

    assert read_all(lambda last: client.xread({"s": last})) == ids
    assert read_all(lambda last: client.xreadgroup("g", "first", {"s": ">"})) == ids
    assert read_all(lambda last: client.xreadgroup("g", "first", {"s": last})) == ids
    cursor, claimed = b"-", []
    while cursor != b"0-0":
        cursor, entries, _ = client.xautoclaim("s", "g", "second", 0, cursor, count=count)
        claimed += [id_ for id_, _ in entries]
    assert claimed == ids
    assert client.xgroup_delconsumer("s", "g", "second") == count
    assert client.xtrim("s", 1, approximate=False) == count - 1
