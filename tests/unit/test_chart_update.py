"""Tests the timing of the chart's update job. tests/cluster/integrations/test_chart.py runs it on a real API server."""

import runpy
from pathlib import Path

import pytest


@pytest.mark.parametrize(("down_later", "replaced"), [("1", "kvnode-1"), ("012", "kvnode-0, kvnode-1, kvnode-2")])
def test_an_election_does_not_get_all_pods_replaced(down_later, replaced):
    advance = runpy.run_path(Path(__file__).parents[2] / "deploy/helm/update.py")["advance"]
    down, ready_at = "012", {}

    def pod(number):
        metadata = {"name": f"kvnode-{number}", "uid": number, "labels": {"controller-revision-hash": "old"}}
        return {"metadata": metadata, "status": {"conditions": [{"type": "Ready", "status": str(number not in down)}]}}

    def request(method, path, body=None):
        status = {"observedGeneration": 1, "updateRevision": "new"}
        stateful_set = {"metadata": {"generation": 1}, "spec": {"replicas": 3}, "status": status}
        return stateful_set if "statefulsets" in path else {"items": list(map(pod, "012"))}

    advance.__globals__["request"] = request
    for now_s in (100, 109):
        assert advance(ready_at, now_s).startswith("Waiting")
    down = down_later
    assert advance(ready_at, 110) == f"Replacing {replaced}."
