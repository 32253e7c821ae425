"""Tests that a node replays its log at low priority, so that it does not slow down running nodes."""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from pathlib import Path

import pytest
import structlog.testing

from kvnode.config.config import load
from kvnode.log.identity import cluster_id
from kvnode.log.recovery import open_log
from kvnode.runtime.disk.opening import NICENESS, _with_stored_cluster_name, run_at_low_priority


def priority() -> int:
    return os.getpriority(os.PRIO_PROCESS, threading.get_native_id())


@pytest.mark.system
@pytest.mark.skipif(sys.platform != "linux", reason="a thread has no priority of its own elsewhere")
def test_only_the_recovery_thread_has_a_low_priority() -> None:
    before = priority()
    assert asyncio.run(run_at_low_priority(priority)) == min(before + NICENESS, 19)
    assert priority() == before


@pytest.mark.system
def test_failure_to_lower_the_priority_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    """A service's system call filter may forbid the call."""

    def refuse(_: int) -> int:
        raise PermissionError("Operation not permitted")

    monkeypatch.setattr(os, "nice", refuse)
    assert asyncio.run(run_at_low_priority(lambda: "read")) == "read"


@pytest.mark.system
def test_error_in_the_recovery_thread_propagates() -> None:
    def fail() -> None:
        raise ValueError("why")

    with pytest.raises(ValueError, match="why"):
        asyncio.run(run_at_low_priority(fail))


@pytest.mark.parametrize("made_as", ['"prod"', "prod", "other"])
def test_quoted_cluster_name_from_an_earlier_release_is_preserved(made_as: str, tmp_path: Path) -> None:
    """An earlier release treated the quotes in an environment variable as part of the cluster name."""
    ids = ("A", "B", "C")
    open_log(tmp_path, cluster_id=cluster_id(ids, made_as), node_id="A", members=ids).log.close()
    config = load({"id": "A", "data": tmp_path}, {"KVNODE_CLUSTER_NAME": '"prod"'})
    logger = structlog.testing.CapturingLogger()
    name = _with_stored_cluster_name(config, logger).cluster_name
    assert name == ('"prod"' if made_as == '"prod"' else "prod")
    assert len(logger.calls) == (made_as == '"prod"')
