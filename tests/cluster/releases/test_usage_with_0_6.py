"""`kvnode usage` beside a member of release 0.6.0, which knows only the queues of five libraries."""

import json
import socket
import subprocess
import sys

from tests.support.cli.running import output_of
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.releases import release_environment


def test_both_releases_report_with_both_tools_and_call_no_queue_unserved_in_error(make_cluster, tmp_path):
    cluster = make_cluster("AB", {"redeliver_extra_keys": "emails"})
    cluster.environments["A"] = release_environment("0.6.0")
    started(cluster).client("B").rpush("emails", "a", "b")
    cluster.client("A").blpop("emails")
    with socket.create_connection(cluster.address("B")) as worker:
        worker.sendall(b"BLPOP rq:queue:mail reply:1 0\r\n")

        def queues_at(id):
            report = json.loads(cluster.client(id).execute_command("USAGE", 0) or '{"queues": []}')
            return {row["name"]: (row["waiting_workers"], row["state"]) for row in report["queues"]}

        eventually(lambda: queues_at("A") == {"rq:queue:mail": (1, "empty")}, "A counts the worker at B")
        expected = {"rq:queue:mail": (1, "empty"), "emails": (0, "unknown")}
        eventually(lambda: queues_at("B") == expected, "B shows the declared queue")
        usage = "usage", "--timeout=30", "--cluster", cluster.spec
        for leader in "AB":  # The tool asks the follower.
            output_of("transfer-leader", leader, "--cluster", cluster.spec)
            new = output_of(*usage)
            assert ("needs cluster version 6" if "Memory at B" in new else "A runs an earlier release") in new
            command = [sys.executable, "-m", "kvnode", *usage]
            old = subprocess.check_output(command, env=release_environment("0.6.0"), cwd=tmp_path, text=True)
            assert "rq:queue:mail" in old
