"""Records the hardware, software versions and commit of a run. Nothing recorded identifies the machine."""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Collection
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

FSYNCS = 200
BUSY_SECONDS = 0.3
PROGRAMS = {"valkey": "valkey-server", "redis": "redis-server", "etcd": "etcd"}


def describe(home: Path, rounds: int, seconds: float, peers: Collection[str]) -> dict[str, str]:
    """Return the properties of the environment by name. `home` is a directory on the disk under test."""
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    about = {
        "when": datetime.now(UTC).strftime("%Y-%m-%d"),
        "revision": _revision(),
        "rounds": f"{rounds} of {seconds:g} s",
        "fsync": f"{fsync_ms(home):.2f} ms",
        "cores": str(os.cpu_count()),
        "memory": f"{memory:.0f} GiB",
        "kernel": re.match(r"[\d.]+", platform.release())[0],  # type: ignore[index]
        "python": platform.python_version(),
        "kvnode": _kvnode_build(),
    }
    for name, program in PROGRAMS.items():
        if name in peers:
            output = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
            found = re.search(r"\d+(\.\d+)+", output)
            about[name] = found[0] if found else "?"
    return about


def _revision() -> str:
    """Return the current commit, followed by "+" if the measured code has uncommitted changes."""
    root = Path(__file__).parents[1]

    def git(*arguments: str) -> str:
        done = subprocess.run(["git", "-C", str(root), *arguments], capture_output=True, text=True, check=False)
        return done.stdout.strip()

    if shutil.which("git") is None:
        return "?"
    changed = git("status", "--porcelain", "--", "kvnode", "benchmarks", "setup.py")
    return (git("rev-parse", "--short=10", "HEAD") or "?") + ("+" if changed else "")


def _kvnode_build() -> str:
    """Return the version of the package that the nodes run, and whether it was compiled with mypyc."""
    code = "import kvnode.runtime.installation; print(kvnode.__version__, kvnode.runtime.installation.build_name())"
    version, build = subprocess.check_output([sys.executable, "-P", "-c", code], text=True).strip().split(" ", 1)
    return f"{version}, {'compiled' if build == 'compiled' else 'not compiled'}"


def busy_cores() -> float:
    """Return how many cores the whole machine keeps busy during the next BUSY_SECONDS."""
    begin, before = time.monotonic(), cpu_time().busy
    time.sleep(BUSY_SECONDS)
    return (cpu_time().busy - before) / (time.monotonic() - begin)


class CpuTime(NamedTuple):
    """The machine's CPU seconds since it booted. `busy` includes `stolen`, which a hypervisor gave to other guests."""

    busy: float
    stolen: float

    def steal_since(self, before: CpuTime) -> float:
        """Return the fraction of the requested CPU time that the machine did not get."""
        return (self.stolen - before.stolen) / (self.busy - before.busy or 1)


def cpu_time() -> CpuTime:
    user, nice, system, _, _, irq, softirq, steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    ticks = os.sysconf("SC_CLK_TCK")
    return CpuTime((user + nice + system + irq + softirq + steal) / ticks, steal / ticks)


def fsync_ms(directory: Path, count: int = FSYNCS) -> float:
    """The median time of one 4 KiB append with fdatasync in this directory, in milliseconds."""
    times = []
    path = directory / "fsync.probe"
    descriptor = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_APPEND, 0o600)
    try:
        for _ in range(count):
            begin = time.perf_counter()
            os.write(descriptor, b"\0" * 4096)
            os.fdatasync(descriptor)
            times.append(time.perf_counter() - begin)
    finally:
        os.close(descriptor)
        path.unlink()
    return sorted(times)[count // 2] * 1000


if __name__ == "__main__":  # benchmarks.delays runs this with delayed fsyncs.
    sys.stdout.write(str(fsync_ms(Path(sys.argv[1]), int(sys.argv[2]))))
