"""The tests in this folder run whole commands in virtual time. A, B and C listen at host:3000, 3001 and 3002."""

import pytest

from tests.support.cli.virtual_tools import VirtualTools
from tests.support.small_cluster import led_by


@pytest.fixture
def tools(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    return VirtualTools(monkeypatch, led_by("A"))


@pytest.fixture
def other():
    """Return a cluster with the same ids and addresses, but with another identity and a higher term."""
    cluster = led_by("B")
    cluster.elect("C")
    return cluster
