"""Fixtures for `kvnode` commands that run inside the pytest process."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from tests.support.cli.damaged_logs import make
from tests.support.cli.users import FILE


@pytest.fixture(autouse=True)
def keep_priority(monkeypatch: pytest.MonkeyPatch) -> None:
    """`kvnode backup` lowers the priority of its process, and only root could raise it again."""
    monkeypatch.setattr(os, "nice", lambda _: 0)


@pytest.fixture(scope="module")
def good(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return an intact log, which each test copies."""
    return make(tmp_path_factory.mktemp("good") / "A")


@pytest.fixture
def data(good: Path, tmp_path: Path) -> Path:
    return Path(shutil.copytree(good, tmp_path / "A"))


@pytest.fixture
def beside_data(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Work in a directory that contains the data directory `A`."""
    monkeypatch.chdir(data.parent)


@pytest.fixture
def own_acl_file(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("KVNODE_CONFIG", "KVNODE_PASSWORD", "KVNODE_PASSWORD_FILE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("KVNODE_ACL_FILE", str(FILE))
