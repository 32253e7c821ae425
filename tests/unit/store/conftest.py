"""Provides the fixtures that compare replies with Redis, and that choose the form of collections."""

import pytest

from kvnode.store.types.packed import SMALL
from tests.support.recorded_redis import live_redis, redis, redis_recording, redis_socket  # noqa: F401
from tests.support.store.packing import pack_up_to


@pytest.fixture(params=[SMALL.count, 1], ids=["packed", "large"])
def both_forms(request, monkeypatch):
    pack_up_to(monkeypatch, request.param)
