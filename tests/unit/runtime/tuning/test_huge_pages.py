"""Tests for huge pages, based on the kernel's reports about this process's memory."""

from __future__ import annotations

import mmap
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvnode.node.monitoring.info import resident_bytes
from kvnode.runtime.tuning import huge_pages
from kvnode.runtime.tuning.huge_pages import PAGE, PIECE, RESIDENT_MIN, RETRY_DELAYS_S, HugePages, can_use_huge_pages
from tests.support.cluster.harness import eventually, huge_bytes
from tests.support.runtime.mapped_memory import SIZE, Memory

needs_small_pages = pytest.mark.skipif(
    can_use_huge_pages() and "[always]" in Path(huge_pages._MODE).read_text(),
    reason="the kernel always uses huge pages",
)


def needs_kernel(test):
    """The kernel must also find free huge pages, which it may not on a busy machine."""
    reason = "needs Linux 6.1 or newer, with huge pages allowed"
    return pytest.mark.timing(pytest.mark.skipif(not can_use_huge_pages(), reason=reason)(test))


@pytest.fixture
def memory() -> Iterator[Memory]:
    memory = Memory()
    yield memory
    memory.close()


@needs_kernel
def test_collapse_moves_used_memory_to_huge_pages_and_keeps_its_contents(memory: Memory) -> None:
    memory.use_all()
    HugePages().collapse_all()
    assert memory.is_all_huge()
    assert memory.holds_all()


@needs_kernel
def test_file_backed_memory_is_skipped(memory: Memory, tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(bytes(SIZE))
    with path.open("r+b") as file:
        of_file = Memory(file.fileno())
    of_file.use_all()
    memory.use_all()
    HugePages().collapse_all()
    assert memory.is_all_huge()
    assert of_file.holds_all()
    assert not of_file.huge_bytes()
    of_file.close()


@needs_kernel
@needs_small_pages
def test_a_busy_region_is_retried(memory: Memory, monkeypatch: pytest.MonkeyPatch) -> None:
    memory.use_all()
    thread = HugePages()
    wait = thread.stopping.wait
    with memory.pin(1) as pipe:

        def unpin_before_retry(seconds: float) -> bool:
            if seconds in RETRY_DELAYS_S:
                pipe.close()
            return wait(seconds)

        monkeypatch.setattr(thread.stopping, "wait", unpin_before_retry)
        thread.collapse_all()
    assert memory.is_all_huge()
    assert memory.holds_all()


@needs_kernel
@needs_small_pages
def test_a_region_that_stays_busy_is_skipped(memory: Memory) -> None:
    memory.use_all()
    with memory.pin(1):
        HugePages().collapse_all()
    assert memory.huge_bytes() == (memory.pieces - 1) * PIECE
    assert memory.holds_all()


@needs_kernel
@needs_small_pages
def test_sparsely_used_memory_is_not_collapsed(memory: Memory) -> None:
    memory.use(1, RESIDENT_MIN)
    memory.use(2, RESIDENT_MIN - 1)
    HugePages().collapse_all()
    assert memory.huge_bytes() == PIECE
    assert memory.resident_bytes() == PIECE + (RESIDENT_MIN - 1) * PAGE
    assert memory.holds(1, RESIDENT_MIN)
    assert memory.holds(2, RESIDENT_MIN - 1)


@needs_kernel
def test_background_thread_collapses_new_memory(memory: Memory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(huge_pages, "LOOK_S", 0.01)
    moving = HugePages()
    moving.start()
    try:
        memory.use_all()
        eventually(memory.is_all_huge, "all is in huge pages")
    finally:
        moving.stopping.set()
        moving.join(10)
    assert not moving.is_alive()


@needs_kernel
def test_growth_during_a_pass_triggers_another_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    class Growing(HugePages):
        passes = 0
        came = b""

        def collapse_all(self) -> None:
            super().collapse_all()
            self.came = self.came or b"x" * (resident_bytes() // 8)
            self.passes += 1

    monkeypatch.setattr(huge_pages, "LOOK_S", 0.01)
    moving = Growing()
    moving.start()
    try:
        eventually(lambda: moving.passes > 1, "another pass")
    finally:
        moving.stopping.set()
        moving.join(10)


@needs_kernel
def test_stop_interrupts_the_throttle_delay_and_the_pass(memory: Memory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(huge_pages, "REST", 1e6)  # The delay is effectively infinite.
    memory.use_all()
    before = huge_bytes(os.getpid())
    moving = HugePages()
    moving.stopping.set()
    moving.collapse_all()
    assert huge_bytes(os.getpid()) <= before + PIECE


@needs_kernel
def test_region_that_forbids_huge_pages_does_not_block_others(memory: Memory) -> None:
    refused = Memory()
    refused.forbid()
    refused.use_all()
    memory.use_all()
    HugePages().collapse_all()
    assert memory.is_all_huge()
    assert not refused.huge_bytes()
    assert refused.holds_all()
    refused.close()


@needs_kernel
def test_memory_is_unchanged_if_the_kernel_refuses_to_collapse_it() -> None:
    program = """
import ctypes
from kvnode.runtime.tuning.huge_pages import HugePages, can_use_huge_pages
from tests.support.runtime.mapped_memory import Memory

PR_SET_THP_DISABLE = 41
assert ctypes.CDLL(None).prctl(PR_SET_THP_DISABLE, 1, 0, 0, 0) == 0
memory = Memory()
memory.use_all()
HugePages().collapse_all()
assert can_use_huge_pages()  # The kernel still reports support.
assert memory.huge_bytes() == 0
assert memory.holds_all()
"""
    run = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (run.returncode, run.stderr) == (0, "")


@needs_kernel
@pytest.mark.parametrize("mode", ["always madvise [never]\n", None])
def test_thread_exits_if_huge_pages_are_disabled_or_unsupported(
    mode: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "enabled"
    monkeypatch.setattr(huge_pages, "_MODE", path)
    path.write_text("always [madvise] never\n")
    assert can_use_huge_pages()
    if mode is None:
        path.unlink()
    else:
        path.write_text(mode)
    assert not can_use_huge_pages()
    moving = HugePages()
    moving.start()
    moving.join(10)
    assert not moving.is_alive()


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_mapped_file_may_have_any_name(tmp_path: Path) -> None:
    """For example, a library may be in a directory whose name is not UTF-8."""
    name = os.fsencode(tmp_path) + b"/caf\xe9\r\x1c \xe2\x80\xa8"
    descriptor = os.open(name, os.O_RDWR | os.O_CREAT)
    try:
        os.ftruncate(descriptor, PAGE)
        with mmap.mmap(descriptor, PAGE):
            assert list(huge_pages._own_memory())
    finally:
        os.close(descriptor)
