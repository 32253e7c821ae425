import os

import pytest

from kvnode.admin.backup import create
from tests.support.cluster.migration import nodes


@pytest.fixture(autouse=True)
def _in_process(monkeypatch, tmp_path):
    monkeypatch.setattr(create, "NICENESS", 0)
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith(("KVNODE_", "KVCLIENT_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


@pytest.fixture
def client(single, monkeypatch):
    monkeypatch.setenv("KVCLIENT_NODES", nodes(single)[1])
    return single.client("A")
