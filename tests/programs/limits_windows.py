"""limits: https://limits.readthedocs.io"""

from __future__ import annotations

from driver import SOCKET_TIMEOUT_S, URL, Expiry, equal, main
from limits import RateLimitItemPerMinute, RateLimitItemPerSecond, storage, strategies

server = storage.storage_from_string(URL, socket_timeout=SOCKET_TIMEOUT_S)


def use(limiter: strategies.RateLimiter, name: str) -> None:
    per_minute = RateLimitItemPerMinute(10)
    for used in range(10):
        equal(limiter.get_window_stats(per_minute, name).remaining, 10 - used)
        equal(limiter.test(per_minute, name), True)
        equal(limiter.hit(per_minute, name), True)
    equal((limiter.test(per_minute, name), limiter.hit(per_minute, name)), (False, False))
    equal(limiter.hit(per_minute, f"{name}:other"), True)
    limiter.clear(per_minute, name)
    equal(limiter.hit(per_minute, name, cost=10), True)
    equal(limiter.hit(per_minute, name), False)


def again(limiter: strategies.RateLimiter, name: str) -> None:
    per_second = RateLimitItemPerSecond(3)
    expiry = Expiry(1)
    equal([limiter.hit(per_second, name) for _ in range(3)], [True] * 3)
    while expiry.is_pending(limiter.hit(per_second, name), False, True):
        pass


def fixed(name: str) -> None:
    limiter = strategies.FixedWindowRateLimiter(server)
    use(limiter, name)
    again(limiter, name)


def moving(name: str) -> None:
    limiter = strategies.MovingWindowRateLimiter(server)
    use(limiter, name)
    again(limiter, name)


def sliding(name: str) -> None:
    """The previous window is weighted by its overlap with the sliding window."""
    limiter = strategies.SlidingWindowCounterRateLimiter(server)
    use(limiter, name)
    again(limiter, name)


main(fixed, moving, sliding)
