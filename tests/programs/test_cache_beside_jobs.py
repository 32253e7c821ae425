"""Django's cache writes ten times `maxmemory` beside Celery and BullMQ, while their own node, the leader, is killed."""

from __future__ import annotations

import re
import shlex
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.programs.generated import generate, save
from tests.programs.job_application import PROGRAMS, RECOVERY_S, Application, kill_leader
from tests.programs.launching import SERVER
from tests.support.cli.running import output_of
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster, eventually
from tests.support.cluster.migration import nodes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")]

LIMIT, PAGE_BYTES, KILLS, JOBS = 8_000_000, 50_000, 4, 200
VIEWS = 10 * LIMIT // PAGE_BYTES
ORDERS = [f"order:{number}" for number in range(100)]


def test_no_request_gets_oom_and_no_job_lock_or_undeclared_key_is_lost(tmp_path: Path) -> None:
    with closing(Cluster(tmp_path / "cluster")) as cluster, ExitStack() as stack:
        started(cluster)

        def deploy(name, program, variables, workers):
            return stack.enter_context(closing(Application(program, [], tmp_path / name, variables, workers)))

        for name in "django", "celery", "bullmq":
            (tmp_path / name).mkdir()
        text = output_of("client-config", "django", *nodes(cluster))
        declaration = shlex.split(re.search(r"kvnode (config set .*)", text)[1])
        output_of(*declaration, "maxmemory", str(LIMIT), *nodes(cluster))
        for key in ORDERS:
            cluster.client("A").set(key, "paid", ex=3600)
        site = deploy(
            "django", "django_pages.py", save("django", text, tmp_path / "django") | {"PAGE_BYTES": str(PAGE_BYTES)}, 0
        )
        queues = [
            deploy(name, PROGRAMS[name], generate(name, cluster, tmp_path / name) | {"VISIBILITY_TIMEOUT": "10"}, 1)
            for name in ("celery", "bullmq")
        ]
        first_term = cluster.info(cluster.wait_for_leader())["term"]
        for _ in range(KILLS):
            for queue in queues:
                queue.run_some(JOBS)
            views = site.submit(VIEWS // KILLS)
            eventually(
                lambda views=views: str(views[len(views) // 2]) in site.lines("produce", "sent"),
                "pages are cached",
                RECOVERY_S,
            )
            for queue in queues:
                queue.run_some(JOBS)
            site.submit(VIEWS // KILLS // 4)
            eventually(lambda: cluster.info(cluster.wait_for_leader(), "stats")["evicted_keys"], "this leader evicts")
            kill_leader(cluster, cluster.wait_for_leader())
        total = site.submit(1).stop
        eventually(lambda: len(site.lines("produce", "sent")) == total, "all pages are cached", RECOVERY_S)
        site.finish()
        assert site.lines("produce", "result") == [*map(str, range(0, total, 10))]
        elections = cluster.info(cluster.wait_for_leader())["term"] - first_term
        assert len(site.lines("produce", "missed")) <= 1 + elections, "only a new leader may evict the popular key"
        for queue in queues:
            queue.wait_for_all_jobs(settle_s=0)
            print(counts := queue.finish())
            assert counts.lost_jobs == counts.missing_results == 0
        outputs = [path for role in ("produce", "work") for path in tmp_path.glob(f"*/{role}.*")]
        assert [path for path in outputs if re.search("OOM|OutOfMemory|IMPORTANT! Eviction", path.read_text())] == []
        leader = cluster.wait_for_leader()
        assert cluster.client(leader).exists(*ORDERS) == len(ORDERS)
        assert cluster.info(leader)["dataset_bytes"] <= LIMIT
