"""Tests unmodified ioredis, BullMQ and Celery with TLS and a user, directly and through Sentinel.

A program gets a JSON list of [host, port]. It connects to a single node directly, and uses several nodes as Sentinels.
The variable LOGIN holds the user, the password and the TLS files, as JSON with redis-py's option names. The output is
that of test_sentinel_clients.py; a job queue prints the number of each job and its result.
"""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.programs.counter_program import RECOVERY_S, Program
from tests.programs.generated import generate, replace_nodes
from tests.programs.launching import ENVIRONMENT, HERE, SERVER, interpreter, kill_group
from tests.programs.secured import SecuredCluster
from tests.support.cluster.harness import eventually

pytestmark = pytest.mark.skipif(bool(SERVER), reason="these tests need a kvnode cluster")

RESTRICTED_USERS = {
    "secured-ioredis.mjs": "shop",
    "secured-bullmq.mjs": "shop",
    "celery_secured.py": "shop-celery",
}
each_program = pytest.mark.parametrize("program", RESTRICTED_USERS)


@contextmanager
def running(
    program: str, cluster: SecuredCluster, nodes: list[tuple[str, int]], login: dict, output: Path
) -> Iterator[Program]:
    command = [interpreter(program), HERE / program, json.dumps(nodes)]
    environment = ENVIRONMENT | {"LOGIN": json.dumps(login)}
    if program == "celery_secured.py" and len(nodes) > 1:
        environment |= generate("celery", cluster, output.parent, login["username"])
        environment["REDIS_PASSWORD"] = login["password"]
        replace_nodes(environment, nodes)
    with output.open("wb") as out:
        process = subprocess.Popen(command, stdout=out, stderr=out, env=environment, process_group=0)
    try:
        yield Program(process, output)
    finally:
        kill_group(process)
        print(output.read_text()[-4000:])


@each_program
def test_the_default_rules_suffice_at_a_follower(program: str, secured: SecuredCluster, tmp_path: Path) -> None:
    nodes = [secured.address(secured.followers()[0])]
    with running(program, secured, nodes, secured.login("app"), tmp_path / "output") as client:
        client.wait_for_progress()
        assert secured.denials() == []


@each_program
def test_a_user_with_key_patterns_survives_a_leader_kill_through_sentinel(
    program: str, secured: SecuredCluster, tmp_path: Path
) -> None:
    leader = secured.wait_for_leader()
    nodes = [secured.address(id) for id in (leader, *secured.followers())]
    with running(program, secured, nodes, secured.login(RESTRICTED_USERS[program]), tmp_path / "output") as client:
        client.wait_for_progress()
        assert secured.denials() == []
        secured.kill(leader)
        client.wait_for_progress()
        assert client.repeated_writes() <= 1
        assert secured.denials() == []


def test_ioredis_receives_the_event_that_replaces_a_frozen_leader(secured: SecuredCluster, tmp_path: Path) -> None:
    leader = secured.wait_for_leader()
    nodes = [secured.address(id) for id in (*secured.followers(), leader)]
    with running("secured-ioredis.mjs", secured, nodes, secured.login("shop"), tmp_path / "output") as client:
        client.wait_for_progress()
        secured.send_signal(leader, signal.SIGSTOP)
        client.wait_for_progress()


@pytest.mark.parametrize(
    ("program", "ids", "mistake", "text"),
    [
        ("secured-ioredis.mjs", "A", "password", "WRONGPASS"),
        ("secured-ioredis.mjs", "ABC", "password", "WRONGPASS"),
        ("secured-ioredis.mjs", "A", "hostname", "ERR_TLS_CERT_ALTNAME_INVALID"),
        ("secured-ioredis.mjs", "ABC", "hostname", "All sentinels are unreachable"),
        ("celery_secured.py", "A", "password", "invalid username-password pair"),
        ("celery_secured.py", "ABC", "password", "AuthenticationError"),
        ("celery_secured.py", "A", "hostname", "mismatch"),
        ("celery_secured.py", "ABC", "hostname", "No master found"),
    ],
)
def test_a_wrong_password_or_hostname_is_reported(
    program: str, ids: str, mistake: str, text: str, secured: SecuredCluster, tmp_path: Path
) -> None:
    host = secured.other_host if mistake == "hostname" else secured.host
    login = secured.login("app") | ({"password": "wrong"} if mistake == "password" else {})
    output = tmp_path / "output"
    with running(program, secured, [(host, secured.client_ports[id]) for id in ids], login, output) as client:
        eventually(lambda: text in output.read_text(), f"the program prints {text!r}", RECOVERY_S)
        assert client.counts() == []
