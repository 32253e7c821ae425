"""Tests the growth of the counters that eviction uses."""

from kvnode.store.use_counts import COUNTERS_PER_KEY, GROWTH_MAX, UseCounts


def test_the_counters_grow_in_steps_and_keep_their_counts():
    uses, keys = UseCounts(), [b"%d" % number for number in range(100)]
    for key in keys:
        uses.note(key, True)
    while uses._mask < COUNTERS_PER_KEY * 5_000_000:
        before = len(uses._counts)
        uses.fit(5_000_000)
        assert 0 < len(uses._counts) - before <= GROWTH_MAX
    assert {uses.take(key) for key in keys} == {2}
