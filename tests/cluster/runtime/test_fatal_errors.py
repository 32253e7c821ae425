"""Tests that a stuck node exits, and how a node runs without the CRC32C extension or standard error."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster

MakeCluster = Callable[..., Cluster]


def test_watchdog_terminates_a_node_with_a_stuck_turn(make_cluster: MakeCluster) -> None:
    cluster = make_cluster("A")
    cluster.modules["A"] = ["tests.support.cluster.injected_faults", "endless_turn"]
    started(cluster)
    cluster.send_signal("A", signal.SIGUSR1)
    assert cluster.wait_for_exit("A") == 1
    log = cluster.log_text("A")
    assert "One event-loop iteration used more than 1 s of CPU time" in log
    assert "in defective" in log


def test_shutdown_does_not_wait_for_background_threads(make_cluster: MakeCluster, is_timed: bool) -> None:
    cluster = make_cluster("A")
    cluster.modules["A"] = ["tests.support.cluster.injected_faults", "lingering_thread"]
    started(cluster)
    began_s = time.monotonic()
    assert cluster.stop("A") == 0
    if is_timed:
        assert time.monotonic() - began_s < 8
    assert cluster.log_text("A").rstrip().endswith("event=stopped")


def test_missing_checksum_extension_logs_one_warning(make_cluster: MakeCluster) -> None:
    cluster = make_cluster("A")
    cluster.modules["A"] = ["tests.support.cluster.injected_faults", "checksums_in_python"]
    started(cluster)
    assert cluster.client("A").set("key", "value")
    warnings = [line for line in cluster.wait_for_log("A", "crc32c").splitlines() if "crc32c" in line]
    assert len(warnings) == 1
    assert "level=warning" in warnings[0]
    assert "pip install" in warnings[0]


def test_closed_standard_error_is_reopened_on_dev_null(make_cluster: MakeCluster) -> None:
    """Otherwise a log file could get descriptor 2, and library warnings would corrupt it."""
    cluster = make_cluster("A")
    cluster.prefixes["A"] = ["sh", "-c", 'exec "$@" 2>&-', "sh"]
    started(cluster)
    assert Path(f"/proc/{cluster.pid('A')}/fd/2").readlink() == Path(os.devnull)
    assert cluster.stop("A") == 0
