"""django-redis's SentinelClient. test_sentinel_clients.py describes the arguments and the output."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable

from django.conf import settings
from django.core.cache import cache
from redis.backoff import NoBackoff
from redis.exceptions import ClusterDownError, ConnectionError, TimeoutError
from redis.retry import Retry

NODES = [tuple(node) for node in json.loads(sys.argv[1])]

ERRORS = (ConnectionError, TimeoutError, ClusterDownError)
CACHES = {
    "default": {
        "BACKEND": "django_redis.cache.RedisCache",
        "LOCATION": "redis://mymaster/0",
        "OPTIONS": {
            "CLIENT_CLASS": "django_redis.client.SentinelClient",
            "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
            "SENTINELS": NODES,
            "SENTINEL_KWARGS": {"socket_timeout": 2, "retry": Retry(NoBackoff(), 0)},
            "SOCKET_TIMEOUT": 5,
            "CONNECTION_POOL_KWARGS": {"retry": Retry(NoBackoff(), 0, ERRORS)},
        },
    }
}


def repeat(command: Callable[[str], int]) -> int:
    while True:
        try:
            return command("counter")
        except ERRORS as error:
            print("failed", repr(error), flush=True)


settings.configure(CACHES=CACHES)
cache.set("counter", 0, timeout=None)
while True:
    print("count", repeat(cache.incr), repeat(cache.get), flush=True)  # The read goes to a replica.
