"""Runs Redis Cluster clients and BullMQ on the cluster that `kvnode init` makes, while its leaders and members change.

A program gets a JSON list of [host, port], redis-py's options for TLS and the user in LOGIN, and a prefix for its keys
in NAME. In each round it increments and reads a counter, and prints `count <reply> <value>`. It then uses a pipeline, a
transaction, a script, SCAN and both kinds of pub/sub, and prints `round`. After a failure it prints `error <text>` and
starts the next round. A wrong reply ends it.
"""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.programs.counter_program import RECOVERY_S, Program
from tests.programs.job_application import Application
from tests.programs.launching import ENVIRONMENT, HERE, SERVER, interpreter
from tests.support.cluster.deployments import Systemd, manual_commands
from tests.support.cluster.harness import HANG_S, ROOT, Cluster, eventually
from tests.support.cluster.manual import blocks

pytestmark = [
    pytest.mark.skipif(bool(SERVER), reason="this test needs a kvnode cluster"),
    pytest.mark.skipif(not shutil.which("redis-cli"), reason="redis-cli is not installed"),
]

PROGRAMS = {
    "redis-py": ("redis_cluster.py", "app"),
    "asyncio": ("redis_cluster.py asyncio", "app-0.3.0"),
    "ioredis": ("cluster-ioredis.mjs", "app-0.4.0"),
    "node-redis": ("cluster-node-redis.mjs", "app"),
}
"""Each program's command and user."""


def deploy(machines: Systemd) -> None:
    machines.follow(manual_commands("Create the configuration"))
    for release in ("0.3.0", "0.4.0"):
        machines.releases = {"": release}
        machines.check(f"kvnode user add app-{release} --acl-file operator/users.acl > app-{release}.password")
    machines.releases = {}
    for heading in ("Start and check", "Add an application user"):
        machines.follow(manual_commands(heading))
    machines.check(blocks(ROOT / "docs/reference/CLUSTER_CLIENTS.md", "sh")[0])


def login(machines: Systemd, user: str) -> dict[str, str]:
    password = (machines.working_directory / f"{user}.password").read_text().strip()
    options = {"username": user, "password": password, "ssl": True, "ssl_ca_certs": str(machines.operator / "ca.crt")}
    return {"LOGIN": json.dumps(options), "REDISCLI_AUTH": password}


class Clients:
    def __init__(self, machines: Systemd, stack: ExitStack) -> None:
        self._directory = machines.directory
        nodes = [machines.address(id) for id in machines.ids]
        variables = login(machines, "app") | {"CLUSTER_CLIENT": "1"}
        self.jobs = stack.enter_context(closing(Application("bullmq-jobs.mjs", nodes, self._directory, variables, 1)))
        self.programs: dict[str, Program] = {}
        for name, (line, user) in PROGRAMS.items():
            file, *arguments = line.split()
            command = [interpreter(file), HERE / file, json.dumps(nodes), *arguments]
            environment = ENVIRONMENT | login(machines, user) | {"NAME": name}
            with (self._directory / name).open("wb") as out:
                process = stack.enter_context(subprocess.Popen(command, stdout=out, stderr=out, env=environment))
            stack.callback(process.kill)
            self.programs[name] = Program(process, self._directory / name)

    def _rounds(self, name: str) -> int:
        self.programs[name].counts()
        return (self._directory / name).read_text().count("round\n")

    def wait_for_progress(self) -> None:
        """This returns while jobs are running."""
        for name, before in {name: self._rounds(name) for name in PROGRAMS}.items():
            what = f"{self._directory / name} shows two more rounds"
            eventually(lambda name=name, before=before: self._rounds(name) >= before + 2, what, RECOVERY_S, 0.1)
        self.jobs.run_some(50)


def check_with_redis_cli(machines: Systemd) -> None:
    host, port = machines.address(machines.followers()[0])
    options = ["--tls", "--cacert", machines.operator / "ca.crt", "--user", "app"]
    command = ["redis-cli", *options, "--cluster", "check", f"{host}:{port}"]
    text = subprocess.check_output(command, env=ENVIRONMENT | login(machines, "app"), text=True, timeout=HANG_S)
    for part in ("16384 slots | 2 slaves", "All nodes agree", "All 16384 slots covered"):
        assert part in text


@pytest.mark.slow
def test_clients_lose_nothing_while_leaders_die_and_are_replaced(clusters: list[Cluster], tmp_path: Path) -> None:
    clusters.append(machines := Systemd(tmp_path))
    deploy(machines)
    with ExitStack() as stack:
        clients = Clients(machines, stack)
        clients.wait_for_progress()
        assert not [name for name, program in clients.programs.items() if program.error_codes()]
        for _ in range(2):
            machines.kill(leader := machines.wait_for_leader())
            clients.wait_for_progress()
            machines.start(leader)
        machines.send_signal(leader := machines.wait_for_leader(), signal.SIGSTOP)
        clients.wait_for_progress()
        machines.send_signal(leader, signal.SIGCONT)

        machines.add_machine("D", "10.0.0.4")
        machines.check(f"kvnode member replace {machines.wait_for_leader()} D=10.0.0.4:3000 --no-wait")
        machines.follow(["sh push.sh D", "ssh root@10.0.0.4 systemctl enable --now kvnode"])
        clients.wait_for_progress()
        check_with_redis_cli(machines)
        machines.check("kvclient export keys.jsonl")  # The tools must not take kvnode for a Redis Cluster.

        former = machines.wait_for_leader()
        machines.check("kvnode transfer-leader D")
        machines.kill(former)
        clients.wait_for_progress()

        clients.jobs.wait_for_all_jobs(settle_s=1)
        print(jobs := clients.jobs.finish())
        assert (jobs.lost_jobs, jobs.missing_results, jobs.worker_exits) == (0, 0, 0)
        for name, program in clients.programs.items():
            print(name, len(program.counts()), "increments,", program.repeated_writes(), "repeated")
    assert [machines.client(id, **machines.credentials).acl_log() for id in machines.running] == [[], []]
