"""Puts the image in the place of Redis's. tests/machines/test_docker.py does so under a real Docker engine."""

import os
import re
import shlex
from pathlib import Path

import pytest
import yaml

from tests.support.cluster.containers import IMAGE_HEALTH_CHECK
from tests.support.cluster.harness import eventually
from tests.support.cluster.image import Container, needs_namespaces
from tests.support.cluster.manual import blocks
from tests.support.cluster.redis_data import left_by_redis, state_of

pytestmark = [pytest.mark.root, needs_namespaces]

SERVICES = yaml.safe_load(Path(__file__).with_name("compose_services.yaml").read_text())
REDIS_USER = 999


@pytest.fixture
def volume(tmp_path):
    (tmp_path / "volume").mkdir()
    return tmp_path / "volume"


def give_to(volume, user):
    for path in (volume, *volume.rglob("*")):
        os.chown(path, user, user)
        path.chmod(0o755 if path == volume else 0o700 if path.is_dir() else 0o600)


@pytest.mark.slow
@pytest.mark.parametrize("name", SERVICES)
def test_a_public_service_passes_its_probe_and_serves_its_application(name, tmp_path, volume):
    service = SERVICES[name]
    command, variables = service.get("command", []), service.get("environment", {})
    has_password = "secret" in str([command, variables.get("REDIS_PASSWORD"), service.get("files")])
    options = {key: service[key] for key in ("files", "user", "read_only") if key in service}
    variables = variables | ({} if has_password else {"ALLOW_EMPTY_PASSWORD": "yes"})
    volumes = {service.get("volume", "/data"): volume}
    with Container(tmp_path, command, environment=variables, volumes=volumes, **options) as container:
        container.wait_until_ready()
        assert container.run(*service.get("probe", IMAGE_HEALTH_CHECK)).returncode == 0
        assert container.ask(*["-a", "secret"] * has_password, "set", "key", "value") == "OK"
        assert not has_password or "NOAUTH" in container.ask("-a", "wrong", "get", "key")
    assert (volume / "kvnode-data/single/identity").exists()


@pytest.mark.parametrize(("path", "owner"), [("/data", REDIS_USER), ("/bitnami/redis/data", 0)])
def test_the_guides_service_takes_over_a_volume_of_redis(path, owner, tmp_path, volume):
    service = yaml.safe_load(blocks("docs/guide/MIGRATION.md", "yaml")[0].replace("${PASSWORD}", "pw"))
    service = service["services"]["redis"]
    left_by_redis(volume, appendonly=True)
    give_to(volume, owner)
    before = state_of(volume)
    for count in ("1", "2"):
        with Container(tmp_path, shlex.split(service["command"]), volumes={path: volume}, read_only=True) as container:
            container.wait_until_ready()
            assert container.run(*service["healthcheck"]["test"][1:]).stdout == "PONG\n"
            assert container.run(*IMAGE_HEALTH_CHECK).returncode == 0
            assert container.ask("-a", "pw", "get", "after-snapshot") == "yes"
            assert container.ask("-a", "pw", "incr", "starts") == count
            assert re.search(r"Uid:\s+10001\s+10001", container.run("cat", "/proc/1/status").stdout)
            assert "pw" not in container.run("cat", "/proc/1/cmdline").stdout.split("\0")
            assert "1 of 1 member up" in container.run("env", "KVCLIENT_PASSWORD=pw", "kvnode", "status").stdout
    assert state_of(volume) == before
    assert (volume.stat().st_uid, volume.stat().st_mode & 0o777) == (owner, 0o755)


def test_a_backup_that_root_has_copied_to_the_volume_is_restored(tmp_path, volume):
    with Container(tmp_path, volumes={"/data": volume}) as container:
        container.wait_until_ready().run("redis-cli", "set", "key", "old")
        done = container.run("sh", "-c", "kvnode backup /dev/shm/b && cp /dev/shm/b /data/kvnode-data/kvnode.backup")
        assert done.returncode == 0, done.stderr
        container.run("redis-cli", "set", "key", "new")
    (restore,) = re.findall(r"run --rm redis (restore .*)", "".join(blocks("docs/reference/REDIS_SERVER.md", "sh")))
    with Container(tmp_path, restore.split(), volumes={"/data": volume}) as container:
        assert container.wait_for_exit() == 0, container.log
    with Container(tmp_path, volumes={"/data": volume}) as container:
        assert container.wait_until_ready().run("redis-cli", "get", "key").stdout == "old\n"


def test_without_a_password_only_the_container_itself_is_served(tmp_path, volume):
    with Container(tmp_path, volumes={"/data": volume}) as container:
        container.wait_until_ready()
        assert re.match("DENIED .*REDIS_PASSWORD.*--protected-mode no", container.ask("set", "key", "1"))
        assert container.run("redis-cli", "exists", "key").stdout == "0\n"
        assert "clients on other hosts are refused" in container.log
    with Container(tmp_path, ["--protected-mode", "no"], volumes={"/data": volume}) as container:
        assert container.wait_until_ready().ask("set", "key", "1") == "OK"


def test_a_mounted_file_works_for_any_user(tmp_path):
    files = {"/etc/redis.conf": "port 7000\nrequirepass 'p w'\ndir ./\n"}
    with Container(tmp_path, ["/etc/redis.conf"], files=files, user="1234") as container:
        assert container.wait_until_ready().ask("-p", "7000", "-a", "p w", "set", "key", "1") == "OK"
        assert container.run(*IMAGE_HEALTH_CHECK).returncode == 0
        assert container.run("ls", "/data").stdout == "kvnode-data\n"


@pytest.mark.parametrize(("user", "owner"), [("", 10001), ("0", 0), ("0:10001", 0), ("1234:10001", 1234)])
def test_a_member_runs_as_the_user_that_it_had_in_the_image_of_0_6_0(user, owner, tmp_path, volume):
    volume.chmod(0o777)
    files = {"/etc/kvnode/kvnode.toml": 'id = "A"\ncluster = "A=localhost:3000"'}
    options = {"environment": {"KVNODE_PROTECTED": "false"}, "volumes": {"/var/lib/kvnode": volume}}
    with Container(tmp_path, files=files, user=user, **options) as container:
        eventually(lambda: "event=serving" in container.log, "the member serves")
        assert container.run(*IMAGE_HEALTH_CHECK).returncode == 0
    assert (volume / "data/A/identity").stat().st_uid == owner


def test_a_member_whose_folder_is_missing_does_not_start_as_redis(tmp_path, volume):
    (volume / "A").mkdir()
    (volume / "A/identity").touch()
    with Container(tmp_path, volumes={"/var/lib/kvnode": volume}) as container:
        assert container.wait_for_exit() == 2
        assert "cannot read the config file /etc/kvnode/kvnode.toml" in container.log
