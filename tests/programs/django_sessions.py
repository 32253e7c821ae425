"""Django's cached sessions, as a producer of job_application.py whose jobs are logins.

After each login, an earlier user visits again. If that user's session is missing, Django gives them a new one. At the
end, `result N` means that each session that user N was given holds what was last saved in it.
"""

from __future__ import annotations

from collections import defaultdict

from django.conf import settings
from job_driver import NODES, ROLE, produce, report

settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": "redis://{}:{}/2".format(*NODES[0]),
        }
    }
)

from django.contrib.sessions.backends.cache import SessionStore  # noqa: E402 - needs the settings
from django.core.cache import cache  # noqa: E402

saved: dict[int, dict[str, dict]] = defaultdict(dict)
"""The contents of each user's sessions, by session key. The last key is in the user's cookie."""


def visit(user: int) -> None:
    session = SessionStore(next(reversed(saved[user]), None))
    session.update({"user": user, "visits": session.get("visits", 0) + 1})
    session.save()
    saved[user][session.session_key] = dict(session.items())


def log_in(user: int) -> None:
    visit(user)
    visit(user // 2)


if ROLE == "purge":
    cache.clear()
else:
    for user in produce(log_in):
        if all(SessionStore(key).load() == contents for key, contents in saved[user].items()):
            report(f"result {user}")
