"""Tests the warnings and the resources in /status, on a real cluster in which only A has an HTTP port."""

from __future__ import annotations

import json
import signal
import subprocess
from contextlib import closing

import pytest

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import Cluster, eventually, free_ports, node_environment, program
from tests.support.cluster.web import basic, fetch

USERS = """\
user default off
user admin on >pw ~* &* +@all
user scraper on >pw +info
user lister on >pw +info +acl|list
"""


class OwnUsers(Cluster):
    def command(self, id, **options):
        return super().command(id, acl_file=f"{id}.acl", **options)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """C shadows the cluster user `billing`. Only A accepts the second password of `admin`."""
    directory = tmp_path_factory.mktemp("warnings")
    for id in "ABC":
        (directory / f"{id}.acl").write_text(USERS.replace(">pw", ">pw >second", int(id == "A")))
    with closing(OwnUsers(directory, "ABC", {"maxmemory": "64MiB"})) as cluster:
        cluster.credentials = {"username": "admin", "password": "pw"}
        (cluster.http_ports["A"],) = free_ports(1)
        started(cluster)
        for name in ("billing", "shop"):
            admin(cluster, "A").execute_command("ACL", "SETUSER", name, "on", ">pw", "+info")
        (directory / "C.acl").write_text(USERS + "user billing on >old +get\n")
        admin(cluster, "C").acl_load()
        eventually(lambda: "no effect there: billing." in str(document(cluster)), "the user is named", poll_s=0.2)
        yield cluster


def admin(cluster, id):
    return cluster.client(id, **cluster.credentials)


def document(cluster, user="admin", password="pw"):
    return fetch(cluster, "A", "/status", basic(user, password)).json()


def resources(cluster):
    return {member["id"]: member["resources"] for member in document(cluster, "shop")["members"]}


def warnings_of_tool(cluster, user):
    command = [*program("kvnode"), "status", "--json", "--timeout=30", "--cluster", cluster.spec, "--user", user]
    environment = node_environment() | {"KVCLIENT_PASSWORD": "pw"}
    return json.loads(subprocess.run(command, env=environment, capture_output=True, check=True).stdout)["warnings"]


def test_the_warnings_are_those_of_kvnode_status(cluster):
    admin(cluster, "B").config_set("script_time_max_ms", 2000)
    expected = warnings_of_tool(cluster, "admin")
    for part in ("No certificate", "shadow cluster users at C", "A and B and C: admin, billing.", "max_ms on B"):
        assert part in str(expected)
    eventually(lambda: document(cluster)["warnings"] == expected, "/status has the same warnings", poll_s=0.2)


def test_the_tool_names_the_right_that_it_needs_to_leave_out_cluster_users(cluster):
    assert "may not run ACL LIST and ACL ORIGINS (+acl|list +acl|origins)" in str(warnings_of_tool(cluster, "lister"))


def test_only_a_viewer_who_may_list_users_sees_their_names(cluster):
    for _ in range(3):  # A body is reused for a short time.
        for login in (("scraper", "pw"), ("lister", "pw"), ("admin", "second")):
            eventually(lambda: "billing" in str(document(cluster)), "the admin sees the name")
            assert "billing" not in str(document(cluster, *login))
    eventually(lambda: "shadow cluster users at C" in str(document(cluster, "scraper")), "everyone is warned")
    assert {each["username"] for each in admin(cluster, "C").acl_log()} <= {"lister"}, "only the tool was denied"


def test_a_member_has_resources_only_while_it_answers(cluster):
    def are_known(id):
        found = resources(cluster)[id]
        return found if found["disk_size_bytes"] and found["dataset_bytes"] > 50_000 else None

    admin(cluster, "A").set("key", bytes(50_000))
    peer = max(cluster.followers())
    found = eventually(lambda: are_known(peer), "the peer reports the write", poll_s=0.2)
    assert None not in found.values()
    assert found["maxmemory_bytes"] == 64 * 2**20
    assert 0 < found["disk_free_bytes"] <= found["disk_size_bytes"]
    cluster.send_signal(peer, signal.SIGSTOP)
    try:
        eventually(lambda: set(resources(cluster)[peer].values()) == {None}, "its figures expire", poll_s=0.2)
    finally:
        cluster.send_signal(peer, signal.SIGCONT)
    eventually(lambda: are_known(peer), "they return", poll_s=0.2)


def test_a_limit_above_the_real_memory_is_reported(cluster):
    admin(cluster, "A").config_set("maxmemory", 2**48)
    try:
        assert "maxmemory exceeds the memory" in str(warnings_of_tool(cluster, "admin"))
    finally:
        admin(cluster, "A").config_set("maxmemory", 64 * 2**20)
