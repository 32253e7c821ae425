"""Tests for CPU affinity, using two real threads."""

from __future__ import annotations

import os
import resource
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from math import inf
from pathlib import Path

import pytest

from kvnode.runtime.tuning.affinity import FREE_MS, GAP_MS, Affinity, can_bind_threads

CPUS = os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else set()
pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(len(CPUS) < 2 or not can_bind_threads(), reason="needs Linux and two CPUs"),
]

HOG = "import os, sys\nos.sched_setaffinity(0, {int(sys.argv[1])})\nprint(flush=True)\nwhile True: pass"


class Writer:
    """A thread that waits until `end` is called."""

    def __init__(self) -> None:
        self._may_end = threading.Event()
        self._thread = threading.Thread(target=self._may_end.wait)
        self._thread.start()
        self.id = self._thread.native_id or 0

    def end(self) -> None:
        self._may_end.set()
        self._thread.join()
        while Path(f"/proc/self/task/{self.id}").exists():  # The kernel removes the task shortly after the join.
            time.sleep(0.001)


@pytest.fixture
def writer() -> Iterator[Writer]:
    writer = Writer()
    yield writer
    writer.end()
    os.sched_setaffinity(0, CPUS)


@pytest.fixture
def reader() -> Iterator[Writer]:
    """A thread that is never pinned."""
    reader = Writer()
    yield reader
    reader.end()


@pytest.fixture
def affinity(writer: Writer, reader: Writer) -> Affinity:
    return Affinity(threading.get_native_id(), writer.id, reader.id, 50.0)


def test_both_threads_are_pinned_to_one_cpu_for_a_fixed_period(affinity: Affinity, writer: Writer) -> None:
    assert affinity.leave_ms == inf
    affinity.stay(1000.0)
    (cpu,) = os.sched_getaffinity(0)
    assert os.sched_getaffinity(writer.id) == {cpu}
    assert affinity.leave_ms == 1050.0
    affinity.stay(1040.0)
    assert affinity.leave_ms == 1050.0, "another record does not extend the period"
    affinity.leave(1_000_000.0)  # The period is so long that the loop has waited for under 25% of it.
    assert os.sched_getaffinity(0) == os.sched_getaffinity(writer.id) == CPUS
    assert affinity.leave_ms == inf
    affinity.stay(1_000_000.0 + GAP_MS - 1)
    assert os.sched_getaffinity(0) == CPUS, "the kernel can move the threads only after they sleep"
    affinity.stay(1_000_000.0 + GAP_MS)
    assert len(os.sched_getaffinity(0)) == 1


def test_threads_are_pinned_to_the_current_cpu_of_the_event_loop(affinity: Affinity, writer: Writer) -> None:
    def pinned_cpus() -> set[int]:
        os.sched_setaffinity(0, {cpu})  # This moves the thread before it returns.
        os.sched_setaffinity(0, CPUS)  # The thread could now move again, but rarely does.
        affinity.stay(1000.0)
        bound = os.sched_getaffinity(writer.id)
        assert bound == os.sched_getaffinity(0)
        affinity.free()
        return bound

    for cpu in sorted(CPUS):
        assert any(pinned_cpus() == {cpu} for _ in range(100))


def test_cpu_contention_suspends_pinning(affinity: Affinity, writer: Writer) -> None:
    affinity.stay(0.0)
    (cpu,) = os.sched_getaffinity(0)
    waited_ms = waits_ms()
    with subprocess.Popen([sys.executable, "-c", HOG, str(cpu)], stdout=subprocess.PIPE) as hog:
        assert hog.stdout is not None
        hog.stdout.readline()
        deadline_s = time.monotonic() + 20
        while waits_ms() < waited_ms + 20:
            assert time.monotonic() < deadline_s, "the kernel reports no wait time"
        hog.kill()
    affinity.leave(50.0)
    assert os.sched_getaffinity(0) == CPUS
    affinity.stay(50.0 + FREE_MS - 1)
    assert os.sched_getaffinity(0) == os.sched_getaffinity(writer.id) == CPUS
    affinity.stay(50.0 + FREE_MS)
    assert len(os.sched_getaffinity(0)) == 1


def waits_ms() -> float:
    times = Path(f"/proc/self/task/{threading.get_native_id()}/schedstat").read_text("ascii")
    return int(times.split()[1]) / 1e6


def test_pinning_is_skipped_with_only_one_cpu(affinity: Affinity, writer: Writer, reader: Writer) -> None:
    cpu = min(CPUS)
    for thread in (0, writer.id, reader.id):
        os.sched_setaffinity(thread, {cpu})
    affinity.stay(1000.0)
    assert affinity.leave_ms == inf
    for thread in (0, writer.id, reader.id):
        os.sched_setaffinity(thread, CPUS)
    affinity.stay(1000.0 + FREE_MS)
    assert affinity.leave_ms < inf, "more CPUs are available now"


def test_existing_affinity_of_the_event_loop_is_respected(affinity: Affinity, writer: Writer) -> None:
    os.sched_setaffinity(0, {min(CPUS)})
    affinity.stay(1000.0)
    assert affinity.leave_ms == inf
    assert os.sched_getaffinity(writer.id) == CPUS


def test_allowed_cpus_are_reread_after_a_cpuset_change(affinity: Affinity, writer: Writer, reader: Writer) -> None:
    """After a cpuset shrinks and grows again, the two threads must get all of its CPUs back."""
    affinity.stay(1000.0)
    bound = os.sched_getaffinity(0)
    os.sched_setaffinity(reader.id, bound)
    affinity.free()
    assert os.sched_getaffinity(0) == os.sched_getaffinity(writer.id) == bound
    os.sched_setaffinity(reader.id, CPUS)
    affinity.stay(2000.0)
    affinity.free()
    assert os.sched_getaffinity(0) == os.sched_getaffinity(writer.id) == CPUS


def test_invalid_cpu_number_prevents_pinning(affinity: Affinity, writer: Writer) -> None:
    affinity._read_cpu = lambda: -1
    affinity.stay(1000.0)
    assert affinity.leave_ms == inf
    assert os.sched_getaffinity(0) == os.sched_getaffinity(writer.id) == CPUS


def test_external_affinity_change_is_preserved(affinity: Affinity, writer: Writer) -> None:
    affinity.stay(1000.0)
    (cpu,) = os.sched_getaffinity(0)
    other = min(CPUS - {cpu})
    os.sched_setaffinity(writer.id, {other})
    affinity.leave(2000.0)
    assert os.sched_getaffinity(writer.id) == {other}
    assert os.sched_getaffinity(0) == CPUS


def test_threads_stay_unpinned_if_the_kernel_refuses(affinity: Affinity, writer: Writer) -> None:
    writer.end()
    affinity.stay(1000.0)
    assert affinity.leave_ms == inf
    assert os.sched_getaffinity(0) == CPUS


def test_event_loop_is_unpinned_after_the_writer_exits(affinity: Affinity, writer: Writer) -> None:
    affinity.stay(1000.0)
    writer.end()
    affinity.leave(2000.0)
    assert os.sched_getaffinity(0) == CPUS


def test_file_descriptor_exhaustion_suspends_pinning(affinity: Affinity, writer: Writer) -> None:
    affinity.stay(0.0)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, hard))
    try:
        affinity.leave(1000.0)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    affinity.stay(1000.0 + FREE_MS - 1)
    assert os.sched_getaffinity(0) == os.sched_getaffinity(writer.id) == CPUS


@pytest.mark.parametrize("content", [b"", b"1 (kvnode) S", b"0 0 0"])
def test_pinning_is_skipped_without_scheduler_statistics(
    affinity: Affinity, writer: Writer, monkeypatch: pytest.MonkeyPatch, content: bytes
) -> None:
    """The contents are those of kernels that are built without the statistics, or are emulated."""
    override_files(monkeypatch, lambda path: content if path.name == "schedstat" else None)
    affinity.stay(1000.0)
    assert affinity.leave_ms == inf
    assert os.sched_getaffinity(0) == os.sched_getaffinity(writer.id) == CPUS


@pytest.mark.parametrize("whose", ["loop", "writer"])
def test_waiting_a_quarter_of_the_period_suspends_pinning(
    affinity: Affinity, writer: Writer, monkeypatch: pytest.MonkeyPatch, whose: str
) -> None:
    """The wait time of each thread is faked, because real load cannot produce it to the millisecond."""
    thread = str(writer.id if whose == "writer" else threading.get_native_id())
    waited_ns = 0

    def times(path: Path) -> bytes | None:
        if path.name != "schedstat":
            return None
        return b"1 %d 1" % (waited_ns if path.parent.name == thread else 0)

    override_files(monkeypatch, times)
    affinity.stay(1000.0)
    waited_ns += 12_000_000
    affinity.leave(1050.0)
    affinity.stay(1050.0 + GAP_MS)
    assert affinity.leave_ms < inf
    waited_ns += 13_000_000
    affinity.leave(1100.0 + GAP_MS)
    affinity.stay(1100.0 + GAP_MS + FREE_MS - 1)
    assert affinity.leave_ms == inf


def override_files(monkeypatch: pytest.MonkeyPatch, content_of: Callable[[Path], bytes | None]) -> None:
    """Override the contents of files. If `content_of` returns None, the real file is read."""
    read_bytes = Path.read_bytes

    def read(path: Path) -> bytes:
        content = content_of(path)
        return read_bytes(path) if content is None else content

    monkeypatch.setattr(Path, "read_bytes", read)
