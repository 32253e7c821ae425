"""The rules of kvnode/portability.py. tests/cluster/test_macos.py runs its paths for macOS on real nodes."""

import errno
import fcntl
import os
import re
import resource
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvnode import portability
from kvnode.log.files import REAL
from tests.support.like_macos import F_FULLFSYNC, LINUX_NAMES

ROOT = Path(__file__).parents[2]
NAMES = "|".join(rf"{module.__name__}\.(?:{names})\b" for module, names in LINUX_NAMES.items())
UNPORTABLE = re.compile(rf'\b(?:{NAMES}|sys\.platform|os\.fsync|ru_maxrss|psutil)|DLL\(None|"/?(?:proc|sys)/')
ELSEWHERE = {
    "kvnode/__main__.py": {"sys.platform"},  # It imports nothing before it is ready for Ctrl-C.
    "kvnode/cli/connecting.py": {'"/proc/'},  # The user types this path.
    # These do without what they do not find.
    "kvnode/config/memory.py": {'"proc/', '"sys/'},
    "kvnode/runtime/tuning/allocator.py": {"DLL(None"},
    "kvnode/runtime/tuning/garbage.py": {"DLL(None"},
    "kvnode/runtime/tuning/huge_pages.py": {"DLL(None", '"/proc/', '"/sys/'},
    "kvnode/runtime/watchdog.py": {"DLL(None"},
    # kvclient cannot import kvnode.
    "kvclient/migration/files/jsonl_writer.py": {"os.O_TMPFILE", "os.fsync", "sys.platform", '"/proc/'},
    "kvclient/migration/files/rdb.py": {'"/proc/'},
}


def test_only_one_module_depends_on_the_operating_system():
    for path in {*ROOT.glob("kvnode/**/*.py"), *ROOT.glob("kvclient/**/*.py")} - {ROOT / "kvnode/portability.py"}:
        name = str(path.relative_to(ROOT))
        found = {match[0] for match in UNPORTABLE.finditer(path.read_text(encoding="utf-8"))}
        assert found <= ELSEWHERE.get(name, set()), f"{name} must use kvnode/portability.py"


@pytest.fixture
def macos(monkeypatch):
    """Records the calls that sync a file. F_FULLFSYNC fails with `error`."""
    system = SimpleNamespace(platform="darwin", calls=[], error=0)

    def control(fd, command):
        system.calls.append(command)
        if system.error:
            raise OSError(system.error, os.strerror(system.error))

    monkeypatch.setattr(portability, "sys", system)
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda fd: system.calls.append("fsync"))
    return system


def test_macos_flushes_the_drives_cache_for_files_and_directories(macos, tmp_path):
    REAL.fsync(0)
    REAL.fsync_dir(tmp_path)
    assert macos.calls == [F_FULLFSYNC, F_FULLFSYNC]


@pytest.mark.parametrize("error", ["ENOTSUP", "ENOTTY", "EINVAL"])
def test_a_file_system_without_a_full_fsync_gets_a_plain_one(macos, error):
    macos.error = getattr(errno, error)
    REAL.fsync(0)
    assert macos.calls == [F_FULLFSYNC, "fsync"]


@pytest.mark.parametrize("error", ["EIO", "ENOSPC", "ENXIO"])
def test_a_failed_full_fsync_is_not_hidden(macos, error):
    macos.error = getattr(errno, error)
    with pytest.raises(OSError, match=os.strerror(macos.error)):
        REAL.fsync(0)
    assert macos.calls == [F_FULLFSYNC]


@pytest.mark.parametrize(("hard", "soft"), [(sys.maxsize, 10_240), (-1, 10_240), (4096, 4096)])
def test_the_file_limit_is_capped_on_macos(macos, monkeypatch, hard, soft):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, hard))
    assert portability.open_files_max() == soft
