"""django-redis through Sentinel. test_sentinel_clients.py describes the arguments and the output."""

from __future__ import annotations

import sys
from collections.abc import Callable

from caches import CACHES, ERRORS
from django.conf import settings
from django.core.cache import cache


def repeat(command: Callable[[str], int]) -> int:
    while True:
        try:
            return command("counter")
        except ERRORS as error:
            print("failed", repr(error), flush=True)


if "replicas" in sys.argv:  # Release 0.5.0 printed this client, whose reads go to a replica.
    CACHES["default"]["OPTIONS"]["CLIENT_CLASS"] = "django_redis.client.SentinelClient"
settings.configure(CACHES=CACHES)
cache.set("counter", 0, timeout=None)
while True:
    print("count", repeat(cache.incr), repeat(cache.get), flush=True)
