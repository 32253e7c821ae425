"""Compares a stream's packed entries with dicts, and their counted memory with the real one."""

from itertools import chain
from random import Random
from struct import pack
from sys import getsizeof

import pytest

from kvnode.packing import pack_fields
from kvnode.store.table import free_some, memory_to_read
from kvnode.store.types import sorted_table, stream_blocks
from kvnode.store.types.stream_entries import Entries
from kvnode.store.types.stream_value import END, Stream, format_id, pack_id, short_id
from tests.support.forms import size
from tests.support.leader import Leader


def check(entries, model, random, top):
    ids = [pack_id(random.randrange(top + 2), 0) + random.choice([b"", b"\0"]) for _ in range(4)]
    start, end, count = random.choice([b"", *ids]), random.choice([END, *ids]), random.choice([0, 1, 7, 30, 2**63])
    items = sorted(model.items())
    inside = [item for item in items if start <= item[0] < end]
    assert entries.count_between(start, end) == len(inside)
    assert list(chain(*entries.pages(start, end, count))) == list(chain(*inside[:count]))
    assert list(chain(*entries.pages(start, end, count, True))) == list(chain(*inside[::-1][:count]))
    assert entries.page_between(b"", END, top) == list(chain(*items))
    assert (entries.count, entries.size) == (len(model), sum(map(len, chain(*items))))
    assert [entries.get(id_) for id_ in ids] == [model.get(id_) for id_ in ids]
    assert not model or (entries.first(), entries.last()) == (min(model), max(model))


@pytest.mark.parametrize("seed", range(size(3, 6, long=60)))
def test_entries_and_their_copies_change_independently(monkeypatch, seed):
    monkeypatch.setattr(sorted_table, "CHUNK_MAX", 4)
    monkeypatch.setattr(sorted_table, "FREED_AT_ONCE_MAX", 0)
    if seed % 3:
        monkeypatch.setattr(stream_blocks, "BLOCK_BYTES_MAX", 80 * (seed % 3))
    random, garbage, top = Random(seed), [], 1
    tables = [(Entries(garbage), {})]
    for step in range(size(600, 2_000)):
        entries, model = random.choice(tables)
        id_, choice = pack_id(random.randrange(top), 0), random.random()
        count = random.choice([0, min(1, len(model)), random.randrange(len(model) + 1)])
        if choice < 0.02:
            tables = [*tables[-1:], (entries.without_first(count), dict(sorted(model.items())[count:]))]
        elif choice < 0.04:
            assert entries.cut(b"", count) == [(model.pop(each), each) for each in sorted(model)[:count]]
        elif choice < (0.8 if step // 200 % 2 else 0.2):
            id_ = random.choice([id_, *model])
            assert entries.put(id_, None) == model.pop(id_, None)
        else:
            if random.random() < 0.5:
                id_, top = pack_id(top, 0), top + 1
            fields = pack_fields([b"f", random.randbytes(random.choice([*range(20), 300, 940, 1_100]))])
            assert entries.put(id_, fields) == model.get(id_)
            model[id_] = fields
        free_some(garbage)
        check(*random.choice(tables), random, top)


def real_bytes(objects):
    """Each object takes a multiple of 16 bytes, and a reference in a list."""
    return sum(-(-getsizeof(each) // 16) * 16 + 8 for each in objects)


@pytest.mark.parametrize("lengths", size([[16], [5, 5, 2_000]], [[0], [16], [80], [300], [500], [5, 5, 2_000]]))
def test_counted_memory_follows_real_memory_through_deletes_and_their_undo(lengths):
    random, entries = Random(0), Entries([])
    items = [(pack_id(number, 0), pack_fields([b"f", bytes(random.choice(lengths))])) for number in range(2_000)]
    deleted = random.sample(items, 1_700)
    for changes in items, [(id_, None) for id_, _ in deleted], deleted[::-1]:
        for id_, fields in changes:
            entries.put(id_, fields)
        real = sum(real_bytes(chunk.names + chunk.values) for chunk in entries._chunks)
        assert real == pytest.approx(entries.footprint(), rel=0.15)
        assert lengths != [16] or real < 50 * entries.count


def test_a_large_entry_is_never_copied():
    entries, small, large = Entries([]), pack_fields([b"f", b"v"]), pack_fields([b"f", bytes(70_000)])
    for number, fields in enumerate([small, large, small]):
        entries.put(pack_id(number, 0), fields)
    assert entries.get(pack_id(1, 0)) is entries.page_between(b"", END, 3)[3] is entries.cut(b"", 2)[1][0] is large


def test_the_copies_in_a_long_reply_are_reserved_and_freed_in_slices():
    leader = Leader()
    stream = Stream(leader.keyspace.garbage)
    for number in range(3_000):
        stream.entries.put(pack_id(number, 1), pack_fields([b"f", b"v"]))
    leader.keyspace.put(b"s", stream)
    reply = leader.execute("XRANGE", "s", "-", "+")
    assert real_bytes(reply.flat) + stream.entries.size < memory_to_read(stream)
    leader.keyspace.garbage.clear()
    del reply
    assert sum(map(len, leader.keyspace.garbage)) == 6_000


def test_ids_convert_exactly_at_the_limits_of_machine_words():
    numbers = [0, 9, 255, 2**56 - 1, 2**56, 10**18 - 1, 10**18, 2**62, 2**63, 2**64 - 1]
    for ms in numbers:
        for seq in numbers:
            id_, text = pack(">QQ", ms, seq), b"%d-%d" % (ms, seq)
            assert (pack_id(ms, seq), format_id(id_)) == (id_, text)
            assert short_id(text) == (id_ if max(ms, seq) < 10**18 else None)
    assert not any(map(short_id, [b"", b"-", b"1", b"123", b"1-", b"-1", b"1--0", b"1-2-3", b"1-:", b"/-1"]))
