"""Real programs under the declarations that the manual and `kvclient import --check` give."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.programs.job_application import PROGRAMS, RECOVERY_S, Application
from tests.programs.launching import HERE, SERVER, SYMFONY
from tests.support.cli.running import output_of
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, ROOT, Cluster, eventually, node_environment, program
from tests.support.cluster.migration import kvclient, nodes, raw, redis_server

pytestmark = pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")

BY_DATABASE, BY_PATTERN = re.findall(
    r"^kvnode (config set .*)", (ROOT / "docs/guide/CACHE.md").read_text(), re.MULTILINE
)
JOBS, LIMIT, PAGE_BYTES = 100, 4 * 2**20, 20_000
LIBRARIES = {
    "celery": (PROGRAMS["celery"], {"TRANSPORT_OPTIONS": json.dumps({"global_keyprefix": "shop:"})}),
    "rq": (PROGRAMS["rq"], {"RQ_KEY_PREFIX": "shop"}),
    "bullmq": (PROGRAMS["bullmq"], {"KEY_PREFIX": "{shop}"}),
    "huey": (PROGRAMS["huey"], {}),
    "sidekiq": (PROGRAMS["sidekiq"], {"KEY_PREFIX": "{shop}"}),
    "arq": ("arq_queue.py", {}),
    "dramatiq": ("dramatiq_queue.py", {}),
}
"""huey has no option for a prefix."""


@pytest.fixture
def node(tmp_path: Path):
    with closing(Cluster(tmp_path / "cluster", "A")) as cluster:
        yield started(cluster)


def declare(cluster: Cluster, command: str) -> None:
    output_of(*shlex.split(command), *nodes(cluster))
    output_of("config", "set", "maxmemory", f"{LIMIT}B", *nodes(cluster))


def cached_prices(address: tuple[str, int], db: int, namespace: str) -> list[int]:
    """Return how many of 100 prices Symfony serves before and after it invalidates them."""
    if not shutil.which("php") or not SYMFONY.exists():
        pytest.skip("php-symfony-cache is not installed")
    command = ["php", HERE / "symfony_tags.php", "redis://{}:{}/{}".format(*address, db), namespace]
    return [*map(int, subprocess.check_output(command, timeout=HANG_S).split())]


@pytest.mark.parametrize(("command", "db"), [(BY_DATABASE, 15), (BY_PATTERN, 0)], ids=["database", "pattern"])
def test_symfony_invalidates_its_tags_under_the_manuals_declaration(node: Cluster, command: str, db: int) -> None:
    declare(node, command)
    assert cached_prices(node.address("A"), db, "cache") == [100, 0]
    assert node.info("A", "stats")["evicted_keys"] > 500


@pytest.mark.parametrize("namespace", ["cache", "Qx7fLw0pZa"])
def test_symfony_invalidates_its_tags_under_the_advice(node: Cluster, namespace: str, tmp_path: Path) -> None:
    with redis_server(tmp_path, "--maxmemory", str(LIMIT), "--maxmemory-policy", "volatile-lru") as old:
        assert cached_prices((node.address("A")[0], old.port), 0, namespace)[1] == 0
        old.client().sadd(f"{namespace}:\0tags\0menu", "item")  # The program has invalidated its own tag.
        _, found, _ = kvclient("import", old.url, "--check", "--json", *nodes(node))
    declare(node, re.search("`kvnode (.*)`", found["obstacles"]["eviction"]["examples"][0]["reason"])[1])
    assert cached_prices(node.address("A"), 0, namespace) == [100, 0]


def test_symfony_caches_nothing_in_a_database_that_may_lose_its_tags(node: Cluster) -> None:
    declare(node, "config set cache_databases 15")
    assert cached_prices(node.address("A"), 15, "cache") == [0, 0]


def test_the_preview_shows_the_waiting_jobs_of_arq_and_a_script_needs_yes(node: Cluster, tmp_path: Path) -> None:
    with closing(Application("arq_queue.py", [node.address("A")], tmp_path, workers=0)) as queue:
        queue.submit(JOBS)
        eventually(lambda: len(queue.lines("produce", "sent")) == JOBS, "the jobs are queued")
    command = [*program("kvnode"), "config", "set", "maxmemory_policy", "volatile-lru", *nodes(node)]
    done = subprocess.run(command, env=node_environment(), input="", capture_output=True, text=True, check=False)
    assert (done.returncode, '"arq:queue"' in done.stderr, "--yes" in done.stderr) == (2, True, True)
    assert re.search(rf'"arq:job:\*" +string +{JOBS} ', done.stdout)


def test_hotkeys_gets_a_true_error_under_lfu(node: Cluster) -> None:
    declare(node, "config set maxmemory_policy allkeys-lfu")
    node.client("A").set("key", "value")
    if not shutil.which("redis-cli"):
        pytest.skip("redis-cli is not installed")
    command = ["redis-cli", "-u", "redis://{}:{}".format(*node.address("A")), "--hotkeys"]
    assert "even under an LFU policy" in subprocess.run(command, capture_output=True, text=True, check=False).stderr


def jobs_beside_a_cache(address: tuple[str, int], directory: Path, stack: ExitStack) -> dict[str, Application]:
    """Cache five times the limit while jobs wait, and again while the workers run and more jobs arrive."""
    client, queues = stack.enter_context(raw(*address)), {}
    for name, (source, variables) in LIBRARIES.items():
        (directory / name).mkdir()
        queues[name] = stack.enter_context(closing(Application(source, [address], directory / name, variables, 0)))
    for round in 1, 2:
        for queue in queues.values():
            queue.submit(JOBS)
            if round == 2:
                queue.add_worker()
        for queue in queues.values():
            eventually(lambda it=queue: len(it.lines("produce", "sent")) >= JOBS, "jobs are queued", RECOVERY_S)
        for number in range(5 * LIMIT // PAGE_BYTES):
            assert client.set(f"cache:{round}:{number}", bytes(PAGE_BYTES), ex=3600)
    return queues


@pytest.mark.slow
def test_no_library_loses_a_job_in_the_database_of_a_cache(node: Cluster, tmp_path: Path) -> None:
    declare(node, BY_PATTERN)
    with ExitStack() as stack:
        for name, queue in jobs_beside_a_cache(node.address("A"), tmp_path, stack).items():
            queue.wait_for_all_jobs(settle_s=0)
            assert (len(queue.jobs_run()), queue.lines("produce", "error")) == (2 * JOBS, []), name
    outputs = [path for role in ("produce", "work") for path in tmp_path.glob(f"*/{role}.*")]
    assert [path for path in outputs if re.search("OOM|noeviction", path.read_text())] == []
    assert node.info("A", "stats")["evicted_keys"] > 8 * LIMIT // PAGE_BYTES
