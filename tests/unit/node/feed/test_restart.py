"""A call of CHANGES while its node restarts within the process."""

import pytest

from tests.support.small_cluster import led_by


@pytest.mark.parametrize(
    ("closes", "requests"),
    [(1, ["CHANGES $"]), (0, ["CHANGES $", "BLPOP q 0"]), (0, ["CHANGES $ BLOCK 1000", "SUBSCRIBE c"])],
)
def test_checkpoint_install_ends_a_call_of_changes_once(closes: int, requests: list[str]) -> None:
    cluster = led_by("A", checkpoint_min_bytes=1000, retain_bytes=0, close_when_unavailable=closes)
    cluster.partition("C")
    writer = cluster.client("A")
    for number in range(60):
        writer.ask(f"SET k {'v' * 50}{number}")
        cluster.run(20)
    life = cluster.hosts["C"].life
    reader = cluster.client("C").send(*requests)
    cluster.heal()
    cluster.run_until(lambda: cluster.hosts["C"].life > life)
    assert reader.is_closed
