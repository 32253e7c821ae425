"""Tests what `kvnode branch` builds. Production and the branch's node run in virtual time."""

import errno
import os
import shutil
from pathlib import Path

import pytest

from kvnode import versions
from kvnode.admin.branch.folder import temporary_folder
from kvnode.admin.formatting import moment
from kvnode.cli.data import branch as command
from kvnode.config import single_node
from kvnode.config.config import load
from kvnode.local import branch as running
from kvnode.log.directory import read_identity
from kvnode.log.files import REAL
from kvnode.store.types.hashes import EXPIRES_MS_MAX
from tests.support.cli.virtual_tools import VirtualTools
from tests.support.small_cluster import Cluster, led_by

FORMATS = Path(__file__).parents[2] / "formats"


class Site(VirtualTools):
    """Production, and the last branch. A virtual node takes the place of the branch's process."""

    def __init__(self, monkeypatch, cluster):
        super().__init__(monkeypatch, cluster)
        cluster.run_until(lambda: cluster.leaders and cluster[cluster.leader].compatibility.identity)
        self.node = self.made = None
        monkeypatch.setattr(running, "choose_ports", lambda *_: cluster.member(single_node.ID))
        monkeypatch.setattr(command, "serve", self._keep)

    def _keep(self, made, *_, **__):
        self.made = made
        return 0

    def ask(self, request):
        return self.cluster.client(self.cluster.leader).wait_for(request)

    def write(self, *requests):
        for request in requests:
            assert not isinstance(reply := self.ask(request), str), reply
        return self.cluster[self.cluster.leader].raft.commit_seq

    def branch(self, options=""):
        """Build and start a branch. Return the output, and a function that sends the branch a request."""
        self.stop_branch()
        output = self.run(f"branch --data staging {options}")
        ids, name = [single_node.ID], self.made.cluster_name
        self.node = Cluster(ids, down=ids, data=Path("staging"), cluster_name=name)
        self.node.now_ms = self.cluster.now_ms
        host = self.node.hosts[single_node.ID]
        host.directory, host.cluster_name = Path("staging/data"), name
        self.node.start(*ids)
        return output, self.node.client(single_node.ID).wait_for

    def stop_branch(self):
        if self.node:
            self.node.crash(single_node.ID)
            shutil.rmtree("staging")


@pytest.fixture
def site(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    site = Site(monkeypatch, led_by("A"))
    yield site
    site.stop_branch()


def files_in(path):
    return {each: each.is_file() and each.read_bytes() for each in Path(path).rglob("*")}


@pytest.mark.parametrize("source", ["", "archive", "backup"])
def test_a_branch_has_the_data_of_a_seq_a_time_or_an_age(site, source):
    seq, time = site.write("SET color green"), moment(site.wall_ms() + 500)
    site.cluster.run(2000)
    site.write("SET color blue")
    if source:
        site.run("archive archive --once" if source == "archive" else "backup backup --with-log")
    before = site.cluster.log("A"), files_in("archive")
    for point in (f"--until-seq {seq}", f"--until-time {time}", "--until-time '1.5 seconds ago'"):
        output, ask = site.branch(f"{source} {point}")
        assert ask("SET color red GET") == b"green"
        assert "color blue" in output.partition("First entry left out")[2]
    assert site.branch(source)[1]("GET color") == b"blue"
    assert (site.cluster.log("A"), files_in("archive")) == before


def test_an_age_is_measured_in_cluster_time(site, monkeypatch):
    site.write("SET color green")
    site.cluster.run(2000)
    site.write("FLUSHALL")
    monkeypatch.setattr(site, "wall_ms", lambda: VirtualTools.wall_ms(site) + 60_000)
    assert site.branch("--until-time '1s ago'")[1]("GET color") == b"green"


def test_a_source_that_ends_before_the_time_gets_a_warning(site):
    site.run("backup backup")
    site.cluster.run(2000)
    assert "so it lacks any writes up to" in site.run("branch backup --until-time '1s ago'")


def test_a_branch_has_no_trace_of_its_sources_identity_or_members(site):
    site.cluster.remove_member("C")
    _, ask = site.branch()
    assert ask("SET color red") == b"OK"
    first = read_identity(REAL, Path("staging/data"))
    assert first.cluster_identity == site.made.identity
    stored = b"".join(filter(None, files_in("staging").values()))
    for text in (site.cluster.cluster_id, site.cluster["A"].compatibility.identity, site.address("A")):
        assert text.encode() not in stored
    site.branch()
    second = read_identity(REAL, Path("staging/data"))
    assert first.cluster_id != second.cluster_id
    assert first.cluster_identity != second.cluster_identity


def test_a_branch_drops_users_pauses_and_the_settings_of_machines(site):
    site.write("ACL SETUSER app on >secret ~* +@all")
    for setting in ("maxmemory 1GiB", "archive_lag_warn_ms 5000", "worker_user app", "redeliver_extra_keys jobs"):
        site.run(f"config set {setting}")
    site.write("CLIENT PAUSE 600000 WRITE")
    _, ask = site.branch()
    assert ask("SET color red") == b"OK"
    assert ask("AUTH app secret").startswith("-WRONGPASS")
    assert site.made.state.settings == {b"config:redeliver_extra_keys": b"=jobs"}


def test_a_branch_has_private_files_and_its_own_password(site):
    passwords = set()
    for folder in (Path("one"), Path('tw"o \\ é')):
        output = site.run(f"branch --data '{folder}'")
        config = load({"port": "6380"}, {}, folder / "kvnode.toml")
        assert config.data == folder.resolve() / "data"
        assert config.password_file
        passwords.add(Path(config.password_file).read_text())
        assert site.made.password not in output
        assert not [path for path in (folder, *folder.rglob("*")) if path.stat().st_mode & 0o077]
    assert len(passwords) == 2


def test_expired_keys_and_fields_are_counted_or_shifted(site):
    site.write("SET gone 1 PX 4000", "SET moved 1 PX 4000", "MOVE moved 3", "SET stays 1 EX 100", "SET forever 1")
    for key in ("part", "all", "both"):
        site.write(f"HSET {key} a 1 b 2", f"HPEXPIRE {key} 4000 FIELDS 1 a")
    site.write("HPEXPIRE all 900 FIELDS 1 b", "PEXPIRE both 4000", f"HPEXPIREAT part {EXPIRES_MS_MAX} FIELDS 1 b")
    site.write(f"SET last 1 PXAT {2**63 - 1}")
    expires_ms, time_ms = site.ask("PEXPIRETIME gone"), site.wall_ms() + 100
    site.cluster.run(5000)

    output, ask = site.branch(f"--until-time {moment(time_ms)}")
    assert "deletes 4 keys and 1 hash field whose expiry time has passed. Pass --shift-expiry" in output
    assert (sorted(ask("KEYS *")), ask("HKEYS part")) == ([b"forever", b"last", b"part", b"stays"], [b"b"])

    output, ask = site.branch(f"--until-time {moment(time_ms)} --shift-expiry")
    assert "deletes" not in output
    expires_ms += site.wall_ms() - time_ms
    assert [ask(f"PEXPIRETIME {key}") for key in ("gone", "forever", "last")] == [expires_ms, -1, 2**63 - 1]
    assert ask("HPEXPIRETIME part FIELDS 2 a b") == [expires_ms, EXPIRES_MS_MAX]
    assert (ask("SELECT 3"), ask("PEXPIRETIME moved")) == (b"OK", expires_ms)


def test_a_job_that_was_in_flight_is_reported_and_returns(site):
    seq = site.write("RPUSH queue:mail first second", "BLPOP queue:mail 0")
    output, ask = site.branch(f"--until-seq {seq}")
    assert "Workers had just taken 1 job" in output
    site.node.run(10_000)
    assert ask("LRANGE queue:mail 0 -1") == [b"first", b"second"]


def test_without_a_quorum_the_newest_log_is_used_with_a_warning(site):
    site.cluster.partition("A")
    site.cluster.elect("B")
    site.write("SET color green")
    site.cluster.crash("C")
    site.cluster.run(2500)
    output, ask = site.branch()
    assert "may lack acknowledged writes" in output
    assert ask("GET color") == b"green"
    site.cluster.crash("A", "B")
    assert "give an archive, a backup or a data directory" in site.run("branch", 2)


def test_a_user_needs_the_rights_of_a_backup(site, monkeypatch):
    site.write("ACL SETUSER app on >pw ~* +get", "ACL SETUSER saver on >pw %R~* +info +dbsize +backup")
    monkeypatch.setenv("KVCLIENT_PASSWORD", "pw")
    assert "info" in site.refused("branch --user app").lower()
    assert "0 keys from the cluster's log" in site.run("branch --user saver")


@pytest.mark.parametrize(
    "source",
    sorted(
        str(path.relative_to(FORMATS)) for name in ("A", "*.backup", "archive") for path in FORMATS.glob(f"*/{name}")
    ),
)
def test_the_files_of_every_release_give_a_branch_with_all_commands(site, source):
    release = (FORMATS / source).parent
    before = files_in(release)
    _, ask = site.branch(str(FORMATS / source))
    assert ask("DEBUG DIGEST").decode() == site.made.state.digest
    if not source.endswith(("with-log.backup", "archive")):  # These end after the recorded state.
        assert site.made.state.digest in next(release.glob("*.json")).read_text()
    assert f"cluster_version:{versions.SUPPORTED}\r".encode() in ask("INFO raft")
    assert files_in(release) == before


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--until-time '1 week ago'", "the cluster's log has nothing from"),
        ("--until-time '999999999 weeks ago'", "give an archive or a backup"),
        ("--until-time 2100-01-01", "is in the future"),
        ("--until-time yesterday", "An age is written like"),
        ("--until-time 10 minutes ago", "quotes around a time"),
        ("--until-seq 99 --data new/staging", "too late for the cluster's log"),
        ("--until-seq 1 --until-time now", "mutually exclusive"),
        ("old/state.backup --until-seq 1", "too early"),
        ("missing", "missing: No such file"),
        ("''", "is empty"),
        ("old/export.jsonl", "kvclient import"),
        ("old/contents.json", "is not a backup"),
        ("redis://host:3000", "with --node"),
        ("old/A --node host:3000", "SOURCE excludes"),
        ("old/A pytest", "Put -- before a command"),
        ("--", "Missing command"),
        ("--data ''", "--data is empty"),
        ("--data old", "is not empty"),
        ("--data old/state.backup", "is not a directory"),
        ("--data old/A", "is a node's data directory"),
        ("--data link/checkpoints/new", "is a node's data directory"),
        ("old/archive --data old/archive/new", "in its source"),
    ],
)
def test_a_bad_branch_names_the_cause_and_changes_no_file(site, options, message):
    shutil.copytree(FORMATS / "release-0.5.0", "old")
    Path("link").symlink_to("old/A")
    before = files_in(".")
    assert message in site.refused(f"branch {options}")
    assert files_in(".") == before


def test_the_command_gets_no_way_to_production(site, monkeypatch):
    site.run("backup backup")
    site.run("branch")
    for name in ("KVNODE_CLUSTER", "KVNODE_CONFIG", "KVCLIENT_PASSWORD", "KVCLIENT_TLS_CA_FILE", "REDIS_URL"):
        monkeypatch.setenv(name, "of production")
    environment = running.command_environment(site.made, site.cluster.member(single_node.ID))
    assert "of production" not in environment.values()
    monkeypatch.setattr(os, "environ", environment)
    for tool in ("restore backup", "archive archive --once"):
        assert "does not run inside `kvnode branch`" in site.refused(tool)
    assert REAL.listdir(Path()) == ["backup"]


@pytest.mark.parametrize(
    ("with_keys", "production", "for_command", "printed"),
    [
        ([0], "", "", ""),
        ([2], "", "/2", "/2"),
        ([2, 5], "", "/2", "/2"),
        ([0, 2], "redis://host/2", "/2", "/2"),
        ([0, 2], "rediss://app:a/1?@host:3000/2?ssl_cert_reqs=none", "/2", "/2"),
        ([0, 2], "redis://host/1?db=2", "/2", "/2"),
        ([2], "redis://10.0.0.1:3000", "", "/2"),
        ([0], "redis://host/2", "/2", ""),
    ],
)
def test_the_url_names_the_applications_database(site, monkeypatch, with_keys, production, for_command, printed):
    site.write("SET gone 1", "MOVE gone 1", "FLUSHALL")
    for database in with_keys:
        client = site.cluster.client("A")
        assert [client.wait_for(f"SELECT {database}"), client.wait_for("RPUSH jobs first")] == [b"OK", 1]
    monkeypatch.setenv("REDIS_URL", production)
    output, member = site.run("branch -- true"), site.cluster.member(single_node.ID)
    url = running.url_of(site.made, member, 0)
    assert running.command_environment(site.made, member)["REDIS_URL"] == url + for_command
    assert running.url_of(site.made, member, running.database_of(site.made, is_for_command=False)) == url + printed
    assert ("Other databases with keys" in output) == (with_keys != [int(for_command[1:] or 0)])


def test_kvclient_keeps_the_database_of_productions_address(site, monkeypatch):
    monkeypatch.setenv("KVCLIENT_NODES", f"redis://{site.address('A')}/3")
    site.run("branch")
    assert running.command_environment(site.made, site.cluster.member(single_node.ID))["KVCLIENT_DB"] == "3"


def test_an_earlier_branch_is_not_replaced(site):
    start = "kvnode start --config staging/kvnode.toml --data staging/data --port"
    assert start in site.run("branch --data staging")
    before = files_in(".")
    assert start in site.refused("branch --data staging")
    assert files_in(".") == before


def test_the_files_of_a_killed_build_are_replaced(site):
    Path("staging/branch.unfinished/data").mkdir(parents=True)
    Path("staging/branch.unfinished/lock").write_text("1\n")
    site.run("branch --data staging")
    assert REAL.listdir(Path("staging")) == [".gitignore", "data", "kvnode.toml", "password"]


def test_only_abandoned_temporary_folders_are_deleted(site):
    site.run("branch --data kvnode-branch-kept")
    with temporary_folder() as used:
        shutil.copytree(used, "kvnode-branch-abandoned")
        site.run("branch")
        assert set(REAL.listdir(Path())) == {"kvnode-branch-kept", used.name}


@pytest.mark.parametrize(("size_max", "code"), [(0, 2), (500, 1)])
def test_a_full_disk_is_named_and_nothing_stays(site, monkeypatch, size_max, code):
    def pwrite(fd, data, offset, real=os.pwrite):
        if offset + len(data) > size_max:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return real(fd, data, offset)

    site.write(f"SET large {'x' * 1000}")
    monkeypatch.setattr(os, "pwrite", pwrite)
    output = site.run("branch", code)
    assert "No space left" in output
    assert "TMPDIR" in output
    assert not files_in(".")


def test_the_command_is_checked_before_the_branch_is_built(site, monkeypatch):
    Path("script").touch()
    assert "was not found" in site.run("branch -- no-such-program", 127)
    assert "is not executable" in site.run("branch -- ./script", 126)
    assert site.made is None
    monkeypatch.setenv("CELERY_BROKER_URL", "rediss://app:secret@production.invalid")
    output = site.run("branch -- true")
    assert "CELERY_BROKER_URL" in output
    assert "secret" not in output
