"""The table of job libraries, against keys that the libraries write."""

import subprocess
import sys
from typing import get_args

import pytest

from kvclient.job_libraries import LIBRARIES, Kind, library_of, resembles

# For each library, the prefixes that it may have, with the default first, and some of its keys by their kind.
KEYS = {
    "celery": (
        ["", "shop", "{shop}:"],
        {
            "queues": "celery mail\x06\x163",
            "jobs": "celery-task-meta-1f",
            "locks": "unacked_mutex",
            "bookkeeping": "_kombu.binding.mail _kombu.binding_deadlines unacked unacked_index",
        },
    ),
    "rq": (
        ["rq:", "shop:", "{shop}:"],
        {
            "queues": "queue:mail",
            "schedules": "scheduled:mail",
            "jobs": "job:1f results:1f queues wip:mail",
            "locks": "scheduler-lock:mail clean_registries:mail",
            "bookkeeping": "worker:1f workers workers:mail",
        },
    ),
    "bullmq": (
        ["bull:", "{shop}:"],
        {
            "queues": "mail:wait mail:prioritized",
            "schedules": "mail:delayed",
            "jobs": "mail:id mail:meta",
            "locks": "mail:7:lock mail:stalled-check",
            "signals": "mail:marker mail:limiter",
        },
    ),
    "huey": (
        ["", "shop:"],
        {
            "queues": "huey.redis.mail",
            "schedules": "huey.schedule.mail",
            "jobs": "huey.results.mail huey.r.mail.1f",
            "bookkeeping": "huey.leases.mail",
            "signals": "huey.wake.mail",
        },
    ),
    "sidekiq": (
        ["", "shop:", "{shop}:", "{shop}"],
        {"queues": "queue:mail", "schedules": "schedule retry", "jobs": "queues dead", "bookkeeping": "processes"},
    ),
}


@pytest.mark.parametrize("library", LIBRARIES, ids=lambda library: library.name)
def test_a_library_knows_the_kind_of_its_keys_with_any_prefix(library):
    prefixes, names = KEYS[library.name]
    for kind, name in [(each, word) for each, words in names.items() for word in words.split(" ")]:
        assert library_of((prefixes[0] + name).encode()) == library.name
        for key in [(prefix + name).encode() for prefix in prefixes]:
            assert [each for each in get_args(Kind) if resembles(key, each, library)] == [kind]
            assert resembles(key, kind)


@pytest.mark.parametrize(
    ("key", "name"),
    [
        (b"shop:wip:mail", "rq"),
        (b"tenant:rq:job:1f", "rq"),
        (b"bull:mail:7", "bullmq"),
        (b"{shop}:mail:marker", "bullmq"),
        (b"{shop}:schedule", "sidekiq"),
        (b"user:7:id", ""),
        (b"page:meta", ""),
        (b"order:7:lock", ""),
        (b"site:job:7", ""),
        (b"reschedule", ""),
        (b"schedule\n", ""),
        (b"rq:job:" + b"x" * 2000, ""),
    ],
    ids=lambda each: repr(each[:20]),
)
def test_only_a_telling_name_gets_a_label_without_the_default_prefix(key, name):
    assert library_of(key) == name


@pytest.mark.system
def test_the_table_loads_no_client_and_the_package_still_offers_its_names():
    code = (
        "import sys; from kvclient import job_libraries; print(*sorted(m for m in sys.modules if 'kvclient.' in m));"
        "import kvclient; from kvclient import *; print(KVClient.__name__, kvclient.nodes.__name__)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "kvclient.job_libraries kvclient.moved_modules\nKVClient kvclient.nodes\n"
