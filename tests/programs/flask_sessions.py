"""Flask-Session: https://flask-session.readthedocs.io"""

from __future__ import annotations

from datetime import timedelta

import redis
from driver import HOST, PORT, SOCKET_TIMEOUT_S, Expiry, equal, main
from flask import Flask, session
from flask_session import Session

app = Flask(__name__)
app.config.update(
    SESSION_TYPE="redis",
    SESSION_REDIS=redis.Redis(host=HOST, port=PORT, socket_timeout=SOCKET_TIMEOUT_S),
    TESTING=True,  # errors are raised here, not shown to the visitor
)
Session(app)


@app.get("/visit")
def visit() -> dict[str, object]:
    session["visits"] = session.get("visits", 0) + 1
    return {"visits": session["visits"], "user": session.get("user")}


@app.get("/login/<user>")
def login(user: str) -> str:
    session["user"] = user
    app.session_interface.regenerate(session)
    return "welcome"


@app.get("/logout")
def logout() -> str:
    session.clear()
    return "goodbye"


def visitors(name: str) -> None:
    app.permanent_session_lifetime = timedelta(hours=1)
    browsers = [app.test_client() for _ in range(10)]
    for number, browser in enumerate(browsers):
        equal(browser.get("/visit").json, {"visits": 1, "user": None})
        equal(browser.get(f"/login/{name}{number}").text, "welcome")
    for number, browser in enumerate(browsers):
        for visits in range(2, 6):
            equal(browser.get("/visit").json, {"visits": visits, "user": f"{name}{number}"})
        equal(browser.get("/logout").text, "goodbye")
        equal(browser.get("/visit").json, {"visits": 1, "user": None})


def expiry(name: str) -> None:
    app.permanent_session_lifetime = timedelta(seconds=1)
    browser = app.test_client()
    expiry = Expiry(1)
    equal(browser.get(f"/login/{name}").text, "welcome")
    cookie = browser.get_cookie("session").value
    while expiry.is_pending(app.session_interface.client.exists(f"session:{cookie}"), 1, 0):
        pass
    equal(browser.get("/visit").json, {"visits": 1, "user": None})


main(visitors, expiry)
