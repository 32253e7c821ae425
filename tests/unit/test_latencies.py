"""Tests the buckets of the latency histogram."""

from __future__ import annotations

from kvnode.latencies import BOUNDS_US, Latencies


def test_a_bound_belongs_to_its_bucket_and_the_last_bucket_has_none() -> None:
    assert (BOUNDS_US[:2], BOUNDS_US[-1]) == ((100, 250), 10_000_000)
    latencies = Latencies()
    for took_us in (0, 100, 101, 10_000_000, 10_000_001):
        latencies.add(took_us)
    assert latencies.buckets == [(2, 100), (1, 101), *[(0, 0)] * 13, (1, 10_000_000), (1, 10_000_001)]
    assert (latencies.count, latencies.total_us) == (5, 20_000_202)
