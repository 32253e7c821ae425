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


def test_a_turn_that_never_ends_ends_the_node(make_cluster: MakeCluster) -> None:
    cluster = make_cluster("A")
    cluster.modules["A"] = ["tests.support.cluster.planted", "endless_turn"]
    started(cluster)
    cluster.send_signal("A", signal.SIGUSR1)
    assert cluster.wait_for_exit("A") == 1
    log = cluster.log_text("A")
    assert "One event-loop iteration used more than 1 s of CPU time" in log
    assert "in defective" in log


def test_it_ends_when_it_says_so(make_cluster: MakeCluster, is_timed: bool) -> None:
    cluster = make_cluster("A")
    cluster.modules["A"] = ["tests.support.cluster.planted", "lingering_thread"]
    started(cluster)
    began_s = time.monotonic()
    assert cluster.stop("A") == 0
    if is_timed:
        assert time.monotonic() - began_s < 8
    assert cluster.log_text("A").rstrip().endswith("event=stopped")


def test_checksums_in_python_are_told_of_in_one_line(make_cluster: MakeCluster) -> None:
    cluster = make_cluster("A")
    cluster.modules["A"] = ["tests.support.cluster.planted", "checksums_in_python"]
    started(cluster)
    assert cluster.client("A").set("key", "value")
    warnings = [line for line in cluster.wait_for_log("A", "crc32c").splitlines() if "crc32c" in line]
    assert len(warnings) == 1
    assert "level=warning" in warnings[0]
    assert "pip install" in warnings[0]


def test_without_standard_error_its_number_is_no_file_of_the_log(make_cluster: MakeCluster) -> None:
    """Otherwise a log file could get descriptor 2, and library warnings would corrupt it."""
    cluster = make_cluster("A")
    cluster.prefixes["A"] = ["sh", "-c", 'exec "$@" 2>&-', "sh"]
    started(cluster)
    assert Path(f"/proc/{cluster.pid('A')}/fd/2").readlink() == Path(os.devnull)
    assert cluster.stop("A") == 0
