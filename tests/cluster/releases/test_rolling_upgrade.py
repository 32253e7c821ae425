"""The procedures of docs/guide/MEMBERS.md with real released nodes, while clients write to every member."""

import subprocess
from functools import partial

import pytest
import redis

from kvnode import __version__, log_events
from kvnode.versions import CLUSTER_CONFIG, SUPPORTED
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually, node_environment, program
from tests.support.cluster.load import load
from tests.support.cluster.pipelined_load import PipelinedLoad
from tests.support.cluster.restoring import kvnode
from tests.support.cluster.varied_load import varied_load
from tests.support.forms import size
from tests.support.releases import release_environment

RELEASES = [("0.6.0", 5), ("0.5.0", 4), ("0.4.0", 3), ("0.3.0", 2), ("0.2.0", 1)]
REQUESTS = size(3, 3, long=10)
"""How many requests of each kind must succeed between two steps."""
SCRIPT = "return redis.call('INCR', 'calls')"


def start_release(make_cluster, release, **options):
    cluster = make_cluster(options=options)
    cluster.environments = {member: release_environment(release) for member in cluster.ids}
    return started(cluster)


def replace(cluster, member, writers, release=None, **settings):
    assert cluster.stop(member) == 0
    cluster.environments[member] = release_environment(release) if release else {}
    cluster.start(member, **settings)
    eventually(lambda: cluster.info(member)["leader"], f"{member} knows the leader")
    writers.wait_for(REQUESTS)


def tool(cluster, *arguments, release=None):
    command = [*program("kvnode"), *arguments, "--cluster", cluster.spec]
    environment = node_environment() | (release_environment(release) if release else {})
    return subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout


def status(cluster):
    return tool(cluster, "status", "--timeout", "10")


def wait_until_ok(cluster):
    def is_ok(id):
        return (info := cluster.maybe_info(id)) and info["state"] in ("", "ok")

    eventually(lambda: all(map(is_ok, cluster.ids)), "every member is ok")


def check_checkpoints_match(cluster):
    before = cluster.info("A")["last_seq"]
    cluster.client("A").dbsize()  # Unlike BGSAVE, a read waits until a node that has just reopened knows the leader.
    cluster.client("A").bgsave()

    def infos():
        return [cluster.info(member, "persistence") for member in cluster.ids]

    eventually(lambda: all(info["checkpoint_seq"] > before for info in infos()), "every member has a checkpoint")
    assert len({info["checkpoint_digest"] for info in infos()}) == 1


def check_scripts_work(cluster):
    for member in cluster.ids:
        client = cluster.client(member)
        sha = client.script_load(f"{SCRIPT} -- {member}")
        assert client.pipeline().set("calls", 0).evalsha(sha, 0).evalsha(sha, 0).execute() == [True, 1, 2]


@pytest.mark.parametrize(("release", "version"), RELEASES)
def test_rolling_upgrade_under_load(make_cluster, release, version):
    cluster = start_release(make_cluster, release)
    cluster.client("A").set("expiring", "v", ex=3600)
    with load(cluster, "k", clients=1, pause_ms=100) as writers:
        for member in cluster.ids:
            replace(cluster, member, writers)
            assert cluster.info(member)["cluster_version"] <= version
            check_scripts_work(cluster)
            check_checkpoints_match(cluster)
        eventually(lambda: all(cluster.info(id)["cluster_version"] == SUPPORTED for id in "ABC"), "it rises", 200, 0.5)
        sha = cluster.client("A").script_load(SCRIPT)
        assert cluster.client("B").evalsha(sha, 0) == 3
        outcomes = writers.stop()
    outcomes.check(cluster.client("C"))
    cluster.wait_until_equal()
    assert cluster.client("C").ttl("expiring") > 0
    assert f"Cluster version: {SUPPORTED};" in status(cluster)
    cluster.wait_for_log("A", f"previous={version} version={SUPPORTED}")


@pytest.mark.slow
@pytest.mark.parametrize("retain_bytes", ["256MiB", 0], ids=["from its log", "from its checkpoint"])
def test_an_upgraded_cluster_grows_once_its_version_has_risen(make_cluster, retain_bytes):
    cluster = start_release(make_cluster, "0.3.0", retain_bytes=retain_bytes)
    cluster.client("A").set("old", "v")

    def check_refused(member, reason):
        with pytest.raises(redis.exceptions.TryAgainError, match=f"needs cluster version 3, {reason}"):
            cluster.client(member).execute_command("MEMBER", "ADD", cluster.reserve("D"))

    with load(cluster, "k", clients=1, pause_ms=100) as writers:
        for _ in range(2):
            check_checkpoints_match(cluster)
        for member, old in ("A", "B, C"), ("B", "C"):
            replace(cluster, member, writers)
            check_refused(member, f"but (A, )?{old} may be down or limited to an older version")
        replace(cluster, "C", writers)
        check_refused(cluster.wait_for_leader(), "which takes effect once all members have been connected")
        eventually(lambda: all(cluster.info(id)["cluster_version"] == SUPPORTED for id in "ABC"), "it rises", 200, 0.5)
        cluster.add_member("D")
        assert (cluster.info("D", "persistence")["oldest_seq"] == 1) == bool(retain_bytes)
        cluster.add_member("E")
        cluster.remove_member("A")
        cluster.restart(*cluster.ids)
        writers.wait_for(REQUESTS)
        outcomes = writers.stop()
    outcomes.check(cluster.client("E"))
    assert cluster.client("D").get("old") == b"v"
    check_scripts_work(cluster)
    cluster.wait_for_voters()
    cluster.wait_until_equal()


@pytest.mark.parametrize(("release", "version"), [*RELEASES, pytest.param("0.1.0", 0, marks=pytest.mark.slow)])
def test_rollback_while_the_version_is_held(make_cluster, release, version):
    cluster = start_release(make_cluster, release)
    with load(cluster, "k", clients=1, pause_ms=20) as writers:
        for member in cluster.ids:
            replace(cluster, member, writers, cluster_version_max=version)
        check_scripts_work(cluster)
        if version:
            check_checkpoints_match(cluster)
        assert status(cluster).count(f"(holds version {version})") == 3
        for member in cluster.ids:
            replace(cluster, member, writers, release)
        outcomes = writers.stop()
    outcomes.check(cluster.client("C"))
    cluster.wait_until_equal()


def test_a_member_of_0_5_0_knows_every_user_that_an_upgraded_leader_accepts(make_cluster):
    cluster = start_release(make_cluster, "0.5.0")
    with load(cluster, "k", clients=1, pause_ms=100) as writers:
        replace(cluster, "A", writers)
        writers.stop()
    wait_until_ok(cluster)
    tool(cluster, "transfer-leader", "A")
    with pytest.raises(redis.ResponseError, match=r"older releases cannot read \+usage"):
        cluster.client("A").execute_command("ACL", "SETUSER", "app", "on", ">secret", "+info", "+usage")
    cluster.client("A").execute_command("ACL", "SETUSER", "app", "on", ">secret", "+info")
    eventually(lambda: "app" in cluster.client("B").acl_users(), "the old member lists the user")


@pytest.mark.slow
@pytest.mark.parametrize("rolls_back", [True, False], ids=["rollback", "version rises"])
def test_upgrade_under_varied_load(make_cluster, tmp_path, rolls_back):
    """Both releases lead each mixed cluster, and each loads the checkpoints and the log that the other has written."""
    release, version = "0.3.0", 2
    cluster = start_release(make_cluster, release)

    def roll(to=None, **settings):
        for member in cluster.ids:
            check_checkpoints_match(cluster)
            replace(cluster, member, clients, to, **settings)
            wait_until_ok(cluster)
            for leader in "CA":
                tool(cluster, "transfer-leader", leader)
                clients.wait_for(REQUESTS)

    with load(cluster, "k", clients=1, pipeline=8, pause_ms=100) as writers, varied_load(cluster) as clients:
        clients.wait_for(REQUESTS)
        tool(cluster, "backup", tmp_path / "backup", release=release)
        roll(cluster_version_max=version)
        assert status(cluster).count(f"(holds version {version})") == 3
        if rolls_back:
            roll(release)
        else:
            for member in cluster.ids:
                replace(cluster, member, clients)
            eventually(lambda: cluster.info("A")["cluster_version"] == SUPPORTED, "it rises", 200, 0.5)
            clients.wait_for(REQUESTS)
        check_checkpoints_match(cluster)
        outcomes = writers.stop()
    for member in cluster.ids:
        assert cluster.info(member)["kvnode_version"] == (release if rolls_back else __version__)
        outcomes.check(cluster.client(member))
        clients.check(member)
        assert "level=error" not in cluster.log_text(member)
    cluster.wait_until_equal()


def check_catch_up(cluster, member, **settings):
    """The member misses writes twice. It first fetches the log, and then a checkpoint."""
    others = [id for id in cluster.ids if id != member]

    def have_compacted(seq):
        cluster.client(others[0]).save()
        return all(cluster.info(id, "persistence")["oldest_seq"] > seq for id in others)

    for needs_checkpoint in False, True:
        assert cluster.stop(member) == 0
        since = len(cluster.log_text(member))
        with load(cluster, "missed", *others, clients=1, pipeline=10, value_bytes=50_000) as writers:
            writers.wait_for(200)  # These exceed the records that a leader has in memory.
        if needs_checkpoint:
            eventually(partial(have_compacted, cluster.info(others[0])["last_seq"]), "the log is compacted", poll_s=1)
        cluster.start(member, **settings)
        cluster.wait_for_log(member, log_events.CHECKPOINT_FETCHED if needs_checkpoint else log_events.CAUGHT_UP, since)
        wait_until_ok(cluster)
        assert (log_events.CHECKPOINT_FETCHED in cluster.log_text(member)[since:]) == needs_checkpoint


@pytest.mark.slow
@pytest.mark.parametrize("rolls_back", [True, False], ids=["rollback", "finish"])
@pytest.mark.parametrize(("release", "version"), RELEASES[:3])
def test_upgrade_under_pipelined_load(make_cluster, tmp_path, release, version, rolls_back):
    """Both releases lead each mixed cluster, and each catches up from two members of the other."""
    hold = {"cluster_version_max": version} if version < CLUSTER_CONFIG else {}
    cluster = start_release(make_cluster, release, retain_bytes=0)

    def roll(to):
        for member in cluster.ids:
            replace(cluster, member, clients, to, **hold)
            wait_until_ok(cluster)
            for leader in "CA":
                tool(cluster, "transfer-leader", leader)
                clients.wait_for(3)
            if member == "A" and rolls_back:
                check_catch_up(cluster, member, **hold)
            check_checkpoints_match(cluster)

    with varied_load(cluster, PipelinedLoad) as clients:
        clients.wait_for(3)
        tool(cluster, "backup", tmp_path / "backup")
        begun = kvnode("upgrade", "begin", "--cluster", cluster.spec)
        assert f"KVNODE_CLUSTER_VERSION_MAX={version}" in begun.stderr if hold else begun.returncode == 0
        roll(None)
        assert status(cluster).count(f"(holds version {version})") == 3
        if rolls_back:
            roll(release)
        else:
            assert "has risen" in tool(cluster, "upgrade", "finish")
            replace(cluster, "A", clients)
    for member in cluster.ids:
        assert cluster.info(member)["kvnode_version"] == (release if rolls_back else __version__)
        clients.check(member)
        assert "level=error" not in cluster.log_text(member)
    cluster.wait_until_equal()


@pytest.mark.parametrize("release", dict(RELEASES))
def test_an_older_release_does_not_start_at_the_current_version(make_cluster, release):
    cluster = started(make_cluster("A"))
    cluster.client("A").set("k", "v")
    cluster.stop("A")
    cluster.environments["A"] = release_environment(release)
    code, output = cluster.refused_start("A")
    assert code != 0
    assert (f"version {SUPPORTED}" if release >= "0.5.0" else "IDENTITY") in output
    cluster.environments.clear()
    assert started(cluster).client("A").get("k") == b"v"
