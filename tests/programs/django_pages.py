"""Django's cache, as a producer of job_application.py whose jobs are page views. It uses the file of generated.py.

Each view reads one popular key, and caches a large page and some fragments. Every tenth also logs a user in, and takes
a lock for good. At the end, `result N` means that the session and the lock of view N are still there.
"""

from __future__ import annotations

import os

import caches
from django.conf import settings
from job_driver import produce, report

settings.configure(CACHES=caches.CACHES)

from django.contrib.sessions.backends.cache import SessionStore  # noqa: E402 - needs the settings
from django.core.cache import cache  # noqa: E402

kept = {}


def view(number: int) -> None:
    if cache.get("menu") is None:
        # A leader that is deposed keeps its clients, and its successor does not see their reads.
        if cache.client.get_client(write=True).info("replication")["role"] == "master":
            report(f"missed {number}")
        cache.set("menu", "popular", 3600)
    cache.set(f"page:{number}", os.urandom(int(os.environ["PAGE_BYTES"])), 3600)
    cache.set_many({f"fragment:{number}:{part}": "text" * 50 for part in range(10)}, None)
    if number % 10 == 0:
        session, lock = SessionStore(), cache.lock(f"lock:{os.urandom(8).hex()}", timeout=3600)
        session["user"] = number
        session.save()
        assert lock.acquire(blocking=False)
        kept[number] = session.session_key, lock


produce(view)
for number, (session_key, lock) in kept.items():
    if SessionStore(session_key).get("user") == number and lock.owned():
        report(f"result {number}")
