"""`kvclient export --follow` and `--finish` as an operator or a script uses them."""

import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from kvnode.admin.security.user_rules import APPLICATION_RULES
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HOST, eventually, free_ports
from tests.support.cluster.migration import FAR_MS, kvclient, nodes, raw, redis_server
from tests.support.cluster.standby import await_event, cluster_contents, confirm, contents, ending, exporting
from tests.support.redis_server import require_redis
from tests.support.releases import release_environment


@pytest.fixture
def server(tmp_path):
    with redis_server(tmp_path) as server:
        yield server


def test_done_waits_for_a_forgotten_writer_but_not_for_expiry(single, tmp_path):
    do, is_stopped = raw(*single.address("A")).execute_command, Event()

    def write():
        while not is_stopped.wait(0.01):
            do("INCR", "cron")

    with redis_server(tmp_path, name=require_redis("7.4")) as server, exporting(single, server.url) as process:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(write)
            try:
                await_event(process, phase="following")
                process.send_signal(signal.SIGUSR1)
                assert await_event(process, "still_written")["keys"] == ["cron"]
            finally:
                is_stopped.set()
        code = """for i = 1, 2000 do
            redis.call('SET', 'brief:' .. i, 'v', 'PX', 3 * i)
            redis.call('HSET', 'brief:' .. i % 500 .. ':hash', i, 'v')
            redis.call('HPEXPIRE', 'brief:' .. i % 500 .. ':hash', 3 * i, 'FIELDS', 1, i)
        end"""
        do("EVAL", code, 0)
        confirm(process)
        assert await_event(process, "verifying")
        code, summary, errors = ending(process)
        assert (code, summary["ok"], errors.count("Not finished")) == (0, True, 1), errors
        eventually(lambda: server.client().execute_command("DBSIZE") == 1, "the brief keys expire")
        assert contents(server.client) == cluster_contents(single)


def test_field_ttls_that_the_target_lacks_are_named_and_fail_the_comparison(single, tmp_path):
    do = raw(*single.address("A")).execute_command
    do("HSET", "cart", "f", "v")
    do("HPEXPIREAT", "cart", FAR_MS, "FIELDS", 1, "f")
    with redis_server(tmp_path, name=require_redis("7.0")) as server, exporting(single, server.url) as process:
        confirm(process)
        code, summary, errors = ending(process)
        assert (code, summary["verify"]["different"], "standby" in summary) == (1, 1, False)
        assert 'key "cart": its fields are copied without their TTLs' in errors
        code, _, errors = kvclient("export", server.url, "--finish")
        assert (code, '"cart" in database 0' in errors) == (0, True)
        assert server.client().execute_command("HGET", "cart", "f") == b"v"


def test_without_a_cluster_the_export_waits_and_one_command_makes_the_standby_ready(single, server):
    raw(*single.address("A")).execute_command("SET", "lock", "v", "PXAT", FAR_MS)
    expected = cluster_contents(single)
    with exporting(single, server.url, "--timeout", "1") as process:
        await_event(process, phase="following", behind=0)
        single.kill("A")
        assert "the cluster is unavailable" in await_event(process, phase="waiting")["problem"]
        code, _, errors = kvclient("export", server.url, "--follow", *nodes(single))
        assert (code, "use --finish" in errors) == (1, True)
        code, output, _ = kvclient("export", server.url, "--finish", KVCLIENT_TLS_CA_FILE="lost with the cluster")
        assert (code, "It is ready" in output) == (0, True)
        code, _, errors = ending(process)
        assert (code, "--finish has" in errors) == (1, True), errors
    assert contents(server.client) == expected
    assert "finished already" in kvclient("export", server.url, "--finish")[2]


def test_one_address_is_enough_to_outlive_its_node(cluster, server):
    follower = cluster.followers()[0]
    with exporting(cluster, server.url, through=[follower]) as process:
        await_event(process, phase="following")
        cluster.kill(follower)
        cluster.client(cluster.wait_for_leader()).set("later", "v")
        confirm(process)
        code, _, errors = ending(process)
    assert (code, server.client().execute_command("GET", "later")) == (0, b"v"), errors


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", "0.6.0"])
def test_a_cluster_of_an_earlier_release_can_have_a_standby(make_cluster, server, release):
    cluster = make_cluster("A")
    cluster.environments["A"] = release_environment(release)
    started(cluster).client("A").set("before", "v", pxat=FAR_MS)
    with exporting(cluster, server.url) as process:
        await_event(process, phase="following")
        cluster.client("A").rpush("jobs", "a", "b")
        confirm(process)
        code, _, errors = ending(process)
    assert (code, contents(server.client)) == (0, cluster_contents(cluster)), errors


def test_the_export_outlasts_a_pause_of_all_commands_and_can_end_in_a_pause_of_writes(single, server):
    do = raw(*single.address("A")).execute_command
    with exporting(single, server.url, "--timeout", "1") as process:
        await_event(process, phase="following")
        do("CLIENT", "PAUSE", 3000, "ALL")
        do("SET", "after", "v")
        seq = single.info("A")["commit_seq"]
        eventually(lambda: await_event(process, phase="following")["seq"] >= seq, "the export continues")
        do("CLIENT", "PAUSE", 600_000, "WRITE")
        confirm(process)
        code, _, errors = ending(process)
    assert (code, server.client().execute_command("GET", "after")) == (0, b"v"), errors


def test_a_node_with_outdated_files_does_not_set_the_standby_back(cluster, server, tmp_path):
    stale = cluster.followers()[0]
    cluster.stop(stale)
    shutil.copytree(cluster.data(stale), tmp_path / "outdated")
    cluster.start(stale)
    with exporting(cluster, server.url, through=[stale]) as process:
        await_event(process, phase="following")
        cluster.client(cluster.wait_for_leader()).rpush("jobs", "a")
        eventually(lambda: server.client().execute_command("LLEN", "jobs"), "the standby has the job")
        cluster.kill(stale)
    cluster.wipe(stale)
    shutil.copytree(tmp_path / "outdated", cluster.data(stale), dirs_exist_ok=True)
    cluster.start(stale)
    with exporting(cluster, server.url, through=[stale]) as process:
        confirm(process)
        code, _, errors = ending(process)
    assert (code, "copied again" in errors, contents(server.client)) == (0, False, cluster_contents(cluster)), errors


def test_a_second_exporter_and_other_copies_are_refused(single, server, tmp_path):
    with exporting(single, server.url) as process:
        await_event(process, phase="following")
        code, _, errors = kvclient("export", server.url, "--follow", *nodes(single))
        assert (code, "another `kvclient export` is writing" in errors) == (1, True), errors
        for direction in ("import", "export"):
            code, _, errors = kvclient(direction, server.url, *nodes(single))
            assert (code, "is a standby" in errors) == (1, True)
        process.terminate()
        code, _, errors = ending(process)
        assert (code, "repeat the command to continue" in errors) == (143, True)


def test_a_wrong_url_or_option_changes_nothing(single, server):
    own = "redis://{}:{}".format(*single.address("A"))
    cases = [
        (1, "is kvnode", own),
        (1, "cannot connect", f"redis://{HOST}:{free_ports(1)[0]}"),
        (1, "is not kvnode", server.url, "--node", f"{HOST}:{server.port}"),
        (2, "URL of a running server", "keys.jsonl"),
        (2, "whole cluster", server.url, "--db", "1"),
        (2, "whole cluster", server.url, "--exclude", "cache:*"),
        (2, "mutually exclusive", server.url, "--finish"),
        (2, "needs an empty target", server.url, "--replace"),
    ]
    for expected, text, *arguments in cases:
        code, _, errors = kvclient("export", "--follow", *arguments, *(() if "--node" in arguments else nodes(single)))
        assert (code, text in errors) == (expected, True), errors
    assert server.client().execute_command("DBSIZE") == 0


def test_the_cluster_needs_an_admin_and_the_target_the_documented_rights(make_cluster, tmp_path):
    (users := tmp_path / "users.acl").write_bytes(b"user app on >secret " + APPLICATION_RULES + b" +changes +info")
    cluster = started(make_cluster("A", {"acl_file": users}))
    raw(*cluster.address("A")).execute_command("SET", "k", "v", "PXAT", FAR_MS)
    rules = ("--user", "copy", "on", ">other", "~*", "+@all", "-@admin")
    with redis_server(tmp_path, *rules) as server:
        url = server.url.replace("//", "//copy:other@")
        with exporting(cluster, url, "--user", "app", KVCLIENT_PASSWORD="secret") as process:
            confirm(process)
            code, _, errors = ending(process)
        assert (code, "needs an admin" in errors, server.client().execute_command("DBSIZE")) == (1, True, 0), errors
        server.client().execute_command("ACL", "SETUSER", "narrow", "on", ">other", "~k", "~export:*", "+@all")
        with exporting(cluster, url.replace("copy", "narrow")) as process:
            confirm(process)
            assert "needs a user with all keys" in ending(process)[2]
        with exporting(cluster, url) as process:
            confirm(process)
            assert ending(process)[0] == 0
        assert contents(server.client) == cluster_contents(cluster)
