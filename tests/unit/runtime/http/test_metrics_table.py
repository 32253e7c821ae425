"""The declarations of the metrics. tests/cluster/runtime/test_metrics.py checks their values at real nodes."""

from pathlib import Path

from kvnode.runtime.http.metrics_table import DEFINITIONS, HISTOGRAMS, QUEUE_METRICS


def test_every_metric_is_in_the_manual():
    page = (Path(__file__).parents[4] / "docs/reference/METRICS.md").read_text("utf-8")
    assert [name for name in (*DEFINITIONS, *HISTOGRAMS, *QUEUE_METRICS) if f"`kvnode_{name}" not in page] == []
