"""slowapi, with Starlette: https://slowapi.readthedocs.io"""

from __future__ import annotations

from driver import SOCKET_TIMEOUT_S, URL, Expiry, equal, main
from slowapi import Limiter, _rate_limit_exceeded_handler
from slowapi.errors import RateLimitExceeded
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse
from starlette.routing import Route
from starlette.testclient import TestClient

limiter = Limiter(
    key_func=lambda request: request.headers["x-user"],
    storage_uri=URL,
    storage_options={"socket_timeout": SOCKET_TIMEOUT_S},
    headers_enabled=True,
)


@limiter.limit("5/minute")
async def slow(request: Request) -> PlainTextResponse:
    return PlainTextResponse("slow")


@limiter.limit("3/second")
async def fast(request: Request) -> PlainTextResponse:
    return PlainTextResponse("fast")


app = Starlette(routes=[Route("/slow", slow), Route("/fast", fast)])
app.state.limiter = limiter
app.add_exception_handler(RateLimitExceeded, _rate_limit_exceeded_handler)
browser = TestClient(app)


def status(path: str, user: str) -> int:
    return browser.get(path, headers={"x-user": user}).status_code


def limits(name: str) -> None:
    for user in (f"{name}:{number}" for number in range(5)):
        for left in range(4, -1, -1):
            answer = browser.get("/slow", headers={"x-user": user})
            equal((answer.text, answer.headers["x-ratelimit-remaining"]), ("slow", str(left)))
        equal((status("/slow", user), status("/fast", user)), (429, 200))


def expiry(name: str) -> None:
    expiry = Expiry(1)
    equal([status("/fast", name) for _ in range(3)], [200] * 3)
    while expiry.is_pending(status("/fast", name), 429, 200):
        pass


main(limits, expiry)
