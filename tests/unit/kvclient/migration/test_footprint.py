"""The memory estimate of `import --check` follows the store's own accounting."""

import re

import pytest

from kvclient.migration.check.footprint import Footprint
from kvclient.migration.pieces import HASH, LIST, NO_EXPIRY, SET, STREAM, ZSET, Entries, with_field_expiry
from kvnode.versions import SUPPORTED
from tests.support.leader import Leader
from tests.support.small_cluster import led_by

ADDITIONS = {
    LIST: lambda element: (["RPUSH", "key", element], [element]),
    SET: lambda element: (["SADD", "key", element], [element]),
    HASH: lambda element: (["HSET", "key", element, "value"], [element, b"value"]),
    ZSET: lambda element: (["ZADD", "key", 1, element], [element, b"1"]),
    STREAM: lambda element: (["XADD", "key", "*", "field", element], Entries([(b"1-1", [b"field", element])], [])),
}


@pytest.mark.parametrize(("count", "size"), [(1, 16), (128, 16), (129, 16), (21, 200), (300, 200), (300, 2000)])
@pytest.mark.parametrize("type", ADDITIONS)
def test_the_estimate_of_a_collection_is_its_memory_usage(type, count, size):
    leader, footprint = Leader(version=SUPPORTED), Footprint(type)
    for number in range(count):
        command, piece = ADDITIONS[type](b"%d".ljust(size) % number)
        leader.execute(*command)
        footprint.add(piece)
    assert footprint.total(b"key", NO_EXPIRY) == pytest.approx(leader.execute("MEMORY", "USAGE", "key"), rel=0.01)


@pytest.mark.parametrize("count", [1, 300])
def test_the_estimate_includes_field_ttls(count):
    ask, footprint = led_by("A").client("A").ask, Footprint(HASH)
    fields = [b"field%d" % number for number in range(count)]
    flat = [word for field in fields for word in (field, b"value")]
    assert ask(f"HSETEX key PXAT {2**45} FIELDS {count} {b' '.join(flat).decode()}") == 1
    footprint.add(with_field_expiry(flat, dict.fromkeys(fields, 2**45)))
    used = int(re.search(rb"used_memory_dataset:(\d+)", ask("INFO memory"))[1])
    assert footprint.total(b"key", NO_EXPIRY) == pytest.approx(used, rel=0.01)
