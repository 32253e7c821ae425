"""Reads /readyz and /metrics of real nodes."""

from __future__ import annotations

from contextlib import suppress

from prometheus_client.parser import text_string_to_metric_families as parse_text

from tests.support.cluster.harness import eventually
from tests.support.cluster.web import fetch


def reason(cluster, id):
    """Return why the node is not ready, "" if it is, and None if its port is not open. It is alive in any case."""
    with suppress(ConnectionError):
        assert fetch(cluster, id, "/healthz").json() == {"alive": True}
        answer = fetch(cluster, id, "/readyz")
        assert (answer.status, answer.json()["ready"]) in [(200, True), (503, False)]
        return answer.json().get("reason", "")
    return None


def wait_for_reason(cluster, id, wanted):
    eventually(lambda: reason(cluster, id) == wanted, f"/readyz of {id} gives {wanted!r}")


def scrape(cluster, id):
    """Return the samples as {"keys:0": 1.0}: the name without its prefix, and the label values."""
    response = fetch(cluster, id, "/metrics")
    assert response.status == 200, response.text
    return {
        ":".join([sample.name.removeprefix("kvnode_"), *sample.labels.values()]): sample.value
        for family in parse_text(response.text)
        for sample in family.samples
    }


def wait_for(cluster, id, expected):
    """Wait until one scrape has all the expected values, and return it."""
    found = {}

    def matches():
        found.clear()
        found.update(scrape(cluster, id))
        return expected.items() <= found.items()

    try:
        eventually(matches, f"the metrics of {id}", poll_s=0.1)
    except AssertionError:
        assert {name: found.get(name) for name in expected} == expected
        raise
    return found
