"""The soak test's verdict on synthetic series. A shape maps a minute to a value."""

import pytest

from tests.soak.levels import DISK, MEMORY, OPEN_FILES, Series, table

LEVEL = {
    "checkpoints": (DISK, lambda minute: 12 + 6 * (minute / 1.3 % 1)),
    "prunings and merges": (DISK, lambda minute: 16 + 6 * (minute % 1) + 8 * (minute % 60 < 2)),
    "two more huge pages": (MEMORY, lambda minute: 80 + 4 * (minute > 40)),
    "bursts of connections": (OPEN_FILES, lambda minute: 40 + 30 * (minute % 5 < 1)),
}
LEAKS = {
    "100 bytes for each of 20 keys a second": (MEMORY, lambda minute: 80 + 0.115 * minute),
    "a table that doubles": (MEMORY, lambda minute: 80 + 2 ** int(minute).bit_length() / 8),
    "a late leak": (MEMORY, lambda minute: 80 + max(0, minute - 95)),
    "a slow leak below a sawtooth": (DISK, lambda minute: 12 + 6 * (minute % 1) + 0.1 * minute),
    "a file every ten minutes": (OPEN_FILES, lambda minute: 40 + minute // 10),
    "each merge keeps its buffers": (MEMORY, lambda minute: 33 + 7 * (minute // 60)),
}


def sampled(resource, shape, start, minutes):
    return Series(resource, [shape(start + number / 12) for number in range(12 * minutes)])


@pytest.mark.parametrize("minutes", [15, 90])
@pytest.mark.parametrize("name", LEVEL)
def test_a_bounded_series_is_level_whenever_the_run_starts(name, minutes):
    assert all(sampled(*LEVEL[name], start * 0.7, minutes).is_level() for start in range(90))


@pytest.mark.parametrize("name", LEAKS)
def test_two_hours_show_a_leak(name):
    series = sampled(*LEAKS[name], 30, 90)
    assert not series.is_level()
    assert table({name: series}).endswith("GROWS")
