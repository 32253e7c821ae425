"""Fixtures for CLI commands that run inside the pytest process."""

from __future__ import annotations

import os

import pytest


@pytest.fixture(autouse=True)
def _no_lower_priority(monkeypatch: pytest.MonkeyPatch) -> None:
    """`kvnode backup` lowers that of its process, and only root could raise it again."""
    monkeypatch.setattr(os, "nice", lambda _: 0)
