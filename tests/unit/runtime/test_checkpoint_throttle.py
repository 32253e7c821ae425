"""Tests how long the checkpoint process sleeps, on a simulated clock."""

import pytest

from kvnode.log.checkpoint import checkpoint_path
from kvnode.log.mark import NAME, RecordEnd, encode_mark
from kvnode.runtime import checkpoint_process
from kvnode.runtime.checkpoint_process import RESTS, Throttle, make_throttle


class Clock:
    """Stands in for the `time` module. The node uses `node_share` of a core, or None if that cannot be read."""

    def __init__(self, node_share):
        self.node_share = node_share
        self.now_s = self.cpu_s = 0.0

    def perf_counter(self):
        return self.now_s

    def thread_time(self):
        return self.cpu_s

    def cpu_time_s(self, pid):
        if self.node_share is None:
            raise OSError
        return self.node_share * self.now_s

    def sleep(self, seconds):
        self.now_s += seconds


@pytest.mark.parametrize(
    ("entries_per_s", "node_share", "log_bytes", "lacks_space", "rests"),
    [
        pytest.param(0, 0.01, 0, False, 0, id="idle"),
        pytest.param(5, 0.2, 0, False, 0, id="a few writes and background work"),
        pytest.param(500, 0.1, 0, False, RESTS, id="writes"),
        pytest.param(0, 0.6, 0, False, RESTS, id="reads"),
        pytest.param(0, None, 0, False, RESTS, id="unknown load"),
        pytest.param(500, 0.6, 1500, False, RESTS / 2, id="long log"),
        pytest.param(500, 0.6, 2000, False, 0, id="log of twice the due size"),
        pytest.param(500, 0.6, 0, True, 0, id="low disk space"),
    ],
)
def test_sleep_per_cpu_time(tmp_path, monkeypatch, entries_per_s, node_share, log_bytes, lacks_space, rests):
    clock = Clock(node_share)
    monkeypatch.setattr(checkpoint_process, "time", clock)
    monkeypatch.setattr("kvnode.portability.cpu_time_s", clock.cpu_time_s)
    monkeypatch.setattr(Throttle, "_bytes_since", lambda _: log_bytes)
    monkeypatch.setattr(Throttle, "_lacks_space", lambda _: lacks_space)
    throttle = Throttle(tmp_path, 0, 1000)
    for _ in range(3):
        clock.cpu_s += 0.01
        clock.now_s = before_s = clock.now_s + 1  # The process has mostly waited for the disk.
        (tmp_path / NAME).write_bytes(encode_mark(RecordEnd(int(entries_per_s * clock.now_s), 1, 1)))
        throttle()
        assert clock.now_s - before_s == pytest.approx(rests * 0.01)


def test_a_checkpoint_that_cannot_be_opened_does_not_prevent_the_job(tmp_path):
    path = checkpoint_path(tmp_path, 7)
    path.parent.mkdir()
    path.symlink_to("missing")
    rest = make_throttle(tmp_path, 1000)
    rest()
    assert not isinstance(rest, Throttle)
