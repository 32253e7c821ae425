"""Provides the fixtures that compare replies with Redis."""

from tests.support.recorded_redis import live_redis, redis, redis_recording, redis_socket  # noqa: F401
