"""`maxmemory = "auto"` on a machine with 16 GiB."""

import os

import pytest

from kvnode.config.members import parse_members
from kvnode.config.memory import auto_maxmemory
from kvnode.config.parsing import MIB

GIB = 1024 * MIB


@pytest.fixture(autouse=True)
def machine(monkeypatch):
    monkeypatch.setattr(os, "sysconf", {"SC_PHYS_PAGES": 16 * GIB // 4096, "SC_PAGE_SIZE": 4096}.get)


@pytest.mark.parametrize(
    ("groups", "limits", "mib"),
    [
        ("0::/", {"memory.max": "max"}, 7680),
        ("0::/", {"memory.max": 5 * GIB}, 2048),
        ("0::/", {"memory.max": GIB}, 256),
        ("0::/", {"memory.max": 64 * GIB}, 7680),
        ("0::/a/b:c", {"a/b:c/memory.max": 9 * GIB, "a/memory.high": 3 * GIB}, 1024),
        ("5:cpu:/x\n4:memory:/docker/1f\n0::/", {"memory/memory.limit_in_bytes": 2 * GIB}, 512),
        ("4:memory:/", {"memory/memory.limit_in_bytes": 2**63 - 4096}, 7680),
        ("nonsense\0\n\n0::/\0", {"memory.max": ""}, 7680),
    ],
)
def test_the_lowest_limit_applies(tmp_path, groups, limits, mib):
    files = {"proc/self/cgroup": groups} | {f"sys/fs/cgroup/{name}": limit for name, limit in limits.items()}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert auto_maxmemory(parse_members("A=a:1,B=b:1"), "A", tmp_path) == mib * MIB


@pytest.mark.parametrize(
    ("members", "mib"),
    [("A=a:1,B=a:2,C=c:1", 3584), ("A=localhost:1,B=127.0.0.2:1", 3584), ("A=localhost:1/a:3,B=localhost:2/b:3", 7680)],
)
def test_members_on_one_machine_share_its_memory(tmp_path, members, mib):
    assert auto_maxmemory(parse_members(members), "A", tmp_path) == mib * MIB
