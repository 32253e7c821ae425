"""Tests that unmodified Sentinel clients keep working when the leader, to which they are connected, fails.

Each program gets the nodes as a JSON list of [host, port]. It increments a counter, reads it back (from a replica if
the client can), and prints `count <reply to INCR> <reply to GET>`, until it is killed. The Python clients do
not repeat a command at another node, so the program does that after a connection error. It prints
`error <text>` for any other error.
"""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.programs.counter_program import Program
from tests.programs.generated import fail_node, generate, lead_with, replace_nodes
from tests.programs.launching import ENVIRONMENT, HERE, SERVER, interpreter
from tests.programs.secured import SecuredCluster
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HOST, PRODUCT_TIMEOUTS, ROOT, Cluster
from tests.support.cluster.sentinel_ports import add_sentinel_ports
from tests.torture.links import Links, isolate

pytestmark = pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")

LONG = ["sentinel_redis_py.py asyncio", "sentinel_django_redis.py", "sentinel-ioredis.mjs", "sentinel-node-redis.mjs"]
PREDIS = "sentinel_predis.php"
ALL = ["sentinel_redis_py.py", *LONG, "sentinel_django_redis.py replicas", PREDIS]
GENERATED = {"sentinel_redis_py.py": "redis-py", "sentinel_django_redis.py": "django"}
DEFAULTS = [f"{program} defaults" for program in ALL if "django" not in program and program != PREDIS]


@contextmanager
def running(
    program: str, cluster: Cluster, directory: Path, python: str = "", asks_follower: bool = False, order: str = ""
) -> Iterator[Program]:
    """By default the leader is the first Sentinel, so a failure takes the client's master and its Sentinel at once."""
    name, *arguments = program.split()
    offset = int(str(cluster.options.get("sentinel_port_offset", 0)))
    ids = order or (cluster.wait_for_leader(), *cluster.followers())
    nodes = [(cluster.host, cluster.client_ports[id] + offset) for id in ids]
    if asks_follower:
        nodes.reverse()
    command = [python or interpreter(name), str(HERE / name), json.dumps(nodes), *arguments]
    environment = dict(ENVIRONMENT)
    if name in GENERATED:
        environment |= generate(GENERATED[name], cluster, directory)
        if nodes != [*map(cluster.address, cluster.ids)]:
            replace_nodes(environment, nodes)
        if "asyncio" in arguments:
            file = Path(environment["CLIENT_CONFIG"])
            file.write_text(re.sub(r"from redis\.(retry|sentinel)", r"from redis.asyncio.\1", file.read_text()))
    output = directory / "output"
    with output.open("wb") as out, subprocess.Popen(command, stdout=out, stderr=out, env=environment) as process:
        try:
            client = Program(process, output)
            client.wait_for_progress()
            yield client
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("program", "python"),
    [
        # The project's environment has another major version of redis-py than that of the other libraries.
        pytest.param("sentinel_redis_py.py", sys.executable, id="locked redis-py"),
        pytest.param("sentinel_redis_py.py asyncio", sys.executable, id="locked asyncio"),
        *(pytest.param(program, "", id=program) for program in ALL),
    ],
)
def test_client_survives_a_graceful_stop_and_a_kill(
    program: str, python: str, cluster: Cluster, tmp_path: Path
) -> None:
    with running(program, cluster, tmp_path, python) as client:
        leader = cluster.wait_for_leader()
        assert cluster.stop(leader) == 0
        client.wait_for_progress()
        assert client.repeated_writes() == 0
        cluster.start(leader)
        cluster.kill(cluster.wait_for_leader())
        client.wait_for_progress()
        assert client.repeated_writes() <= 1
        assert client.error_codes() == set()


@pytest.mark.parametrize("program", ALL)
def test_client_leaves_a_frozen_leader(program: str, cluster: Cluster, tmp_path: Path) -> None:
    with running(program, cluster, tmp_path) as client:
        cluster.send_signal(cluster.wait_for_leader(), signal.SIGSTOP)
        client.wait_for_progress()
        assert client.repeated_writes() <= 1
        assert client.error_codes() == set()


@pytest.mark.parametrize("program", ["sentinel-ioredis.mjs", "sentinel-node-redis.mjs"])
def test_client_leaves_a_frozen_leader_when_its_sentinel_announces_another(
    program: str, cluster: Cluster, tmp_path: Path
) -> None:
    """No connection fails or times out, so only a published event can move the client."""
    with running(program, cluster, tmp_path, asks_follower=True) as client:
        cluster.send_signal(cluster.wait_for_leader(), signal.SIGSTOP)
        client.wait_for_progress()
        assert client.repeated_writes() <= 1
        assert client.error_codes() == set()


@pytest.mark.parametrize("is_timed", [False, pytest.param(True, marks=pytest.mark.timing)])
@pytest.mark.parametrize("fault", ["killed", "frozen"])
@pytest.mark.parametrize("program", [*GENERATED, "sentinel_redis_py.py asyncio"])
def test_generated_configuration_loses_and_repeats_no_write(
    program: str, fault: str, is_timed: bool, tmp_path: Path
) -> None:
    """In this order, the nodes are those that `kvnode client-config` prints."""
    with closing(SecuredCluster(tmp_path / "cluster", "localhost", "required")) as cluster:
        lead_with(started(cluster), "A")
        with running(program, cluster, tmp_path, order="ABC") as client:
            fail_node(cluster, "A", fault)
            began_s = time.monotonic()
            client.wait_for_progress()
            print(f"{program}: continued after {(seconds := time.monotonic() - began_s):.1f} s")
            if is_timed:
                assert seconds < 20
            # Only the program repeats a write, after it has seen an error.
            assert client.repeated_writes() <= min(1, (tmp_path / "output").read_text().count("failed"))
            assert client.error_codes() == set()


def start_with_links(cluster: Cluster, links: Links) -> None:
    for id in cluster.ids:
        ports = {peer: links.ports.get((id, peer), cluster.peer_ports[id]) for peer in cluster.ids}
        members = [f"{peer}={HOST}:{cluster.client_ports[peer]}/{port}" for peer, port in ports.items()]
        cluster.start(id, cluster=",".join(members))
    cluster.wait_until_all_vote()


@pytest.mark.parametrize("program", [*ALL, *DEFAULTS])
def test_client_leaves_a_leader_that_is_partitioned_from_its_peers(program: str, tmp_path: Path) -> None:
    """A client with its default settings needs nodes that close its connection."""
    options = {**PRODUCT_TIMEOUTS, "close_when_unavailable": int(program in DEFAULTS)}
    with (
        closing(Cluster(tmp_path / "cluster", options=options)) as cluster,
        closing(Links(cluster.peer_ports)) as links,
    ):
        start_with_links(cluster, links)
        with running(program, cluster, tmp_path) as client:
            links.add_rule(isolate(cluster.ids, cluster.wait_for_leader()), held=True)
            client.wait_for_progress()
            assert client.repeated_writes() <= 1
            assert client.error_codes() <= (set() if program in DEFAULTS else {"UNKNOWN", "CLUSTERDOWN"})


@pytest.mark.parametrize("port", ["client", "sentinel"])
@pytest.mark.parametrize("program", [*ALL, "sentinel_redis_rb.rb"])
def test_client_asks_the_next_node_if_the_first_is_partitioned(program: str, port: str, tmp_path: Path) -> None:
    with (
        closing(Cluster(tmp_path / "cluster", options=PRODUCT_TIMEOUTS)) as cluster,
        closing(Links(cluster.peer_ports)) as links,
    ):
        if port == "sentinel":
            add_sentinel_ports(cluster)
        start_with_links(cluster, links)
        leader, (first, last) = cluster.wait_for_leader(), cluster.followers()
        links.add_rule(isolate(cluster.ids, first), held=True)
        cluster.wait_for_info(first, leader="")
        assert not cluster.client(first, protocol=2).sentinel_masters()  # This waits until it expects no leader.
        with running(program, cluster, tmp_path, order=first + leader + last) as client:
            assert client.error_codes() == set()


@pytest.mark.parametrize("program", ALL)
def test_client_of_the_sentinel_ports_leaves_a_frozen_leader(program: str, tmp_path: Path) -> None:
    with closing(Cluster(tmp_path / "cluster", options=PRODUCT_TIMEOUTS)) as cluster:
        add_sentinel_ports(cluster)
        with running(program, started(cluster), tmp_path, asks_follower=True) as client:
            cluster.send_signal(cluster.wait_for_leader(), signal.SIGSTOP)
            client.wait_for_progress()
            assert client.repeated_writes() <= 1
            assert client.error_codes() == set()


@pytest.mark.parametrize(
    "program",
    ["glide_counter.py", "sentinel_redis_py.py", "sentinel-ioredis.mjs defaults", "sentinel-node-redis.mjs", PREDIS],
)
def test_client_survives_a_kill_when_every_node_reports_master(program: str, tmp_path: Path) -> None:
    with (
        closing(Cluster(tmp_path / "cluster", options={**PRODUCT_TIMEOUTS, "report_as_master": "true"})) as cluster,
        running(program, started(cluster), tmp_path, asks_follower=True) as client,
    ):
        cluster.kill(cluster.wait_for_leader())
        client.wait_for_progress()
        assert client.repeated_writes() <= (0 if "glide" in program else 1)
        assert client.error_codes() == set()


def test_documented_settings_are_those_of_the_programs() -> None:
    section = (ROOT / "docs/reference/SENTINEL.md").read_text().partition("## Other libraries")[2].partition("\n## ")[0]
    examples = re.findall(r"```(?:js|php)\n(.*?)```", section, re.DOTALL)
    sources = [(HERE / program).read_text() for program in ALL if ".py" not in program]
    assert len(examples) == len(sources)
    for example, source in zip(examples, sources, strict=True):
        assert [line for line in example.splitlines() if line not in source] == []
