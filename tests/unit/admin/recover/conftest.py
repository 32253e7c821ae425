"""The tests with these fixtures run the whole command against one node, in virtual time."""

import pytest

from tests.support.cli.virtual_recovery import RecoveryTools


@pytest.fixture
def tools(request, monkeypatch, tmp_path):
    """An indirect parameter has the node's settings."""
    with RecoveryTools(monkeypatch, tmp_path, **getattr(request, "param", {})) as tools:
        yield tools


@pytest.fixture
def client(tools):
    return tools.client()
