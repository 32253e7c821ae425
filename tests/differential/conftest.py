"""Skips the comparisons where Redis 7.0 is not installed."""

import pytest

from tests.support.redis_server import require_redis


@pytest.fixture
def needs_redis():
    require_redis()
