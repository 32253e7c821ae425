"""The image under a real Docker engine: in place of Redis, and as the three nodes of deploy/compose/compose.yaml."""

import json
import re

import pytest

from tests.machines.docker import IMAGE, SIZE, disk_with_image
from tests.machines.guest import HANG_S, running_guests
from tests.machines.walkthrough import STATUS
from tests.support.cluster.deployments import manual_commands
from tests.support.cluster.harness import eventually

PASSWORD = "the-password"
LOGIN = f"--no-auth-warning -a {PASSWORD}"
SERVICES = """
services:
  cache:
    image: redis:7
    command: redis-server --appendonly yes --requirepass ${PASSWORD} --maxmemory 256mb --maxmemory-policy allkeys-lru
    volumes: [data:/data]
    healthcheck: {test: [CMD, redis-cli, -a, "${PASSWORD}", ping], timeout: 60s}
  flags:
    image: redis:7
    command: --requirepass ${PASSWORD} --save 60 1
    volumes: [./made-by-docker:/data]
    healthcheck: {disable: true}
  file:
    image: redis:7
    command: redis-server /usr/local/etc/redis/redis.conf
    volumes: [./redis.conf:/usr/local/etc/redis/redis.conf:ro]
    healthcheck: {timeout: 60s}
  confined:
    image: redis:7
    environment: {REDIS_PASSWORD: "${PASSWORD}"}
    user: "1234"
    read_only: true
    cap_drop: [ALL]
    healthcheck: {disable: true}
  migrated:
    image: redis:7
    command: redis-server --appendonly yes --requirepass ${PASSWORD}
    volumes: [old:/data]
    healthcheck: {disable: true}
  application:
    image: redis:7
    entrypoint: [sleep, infinity]
    init: true
    healthcheck: {disable: true}
volumes:
  data:
  old: {external: true}
"""
"""A health check takes seconds of an emulated CPU, so only some services have one, and its timeout is longer."""
FILL_WITH_REDIS = """
umask 077
(exec -a redis-server /usr/bin/redis-check-rdb --dir /data --appendonly yes --save '') &
until [ "$(redis-cli ping)" = PONG ]; do sleep 1; done
redis-cli set saved 1; redis-cli -n 3 rpush queue a b; redis-cli save
redis-cli set appended 2 ex 86400; redis-cli shutdown nosave; wait
"""
"""Debian's redis-check-rdb is the server, which chooses its role by its name."""
LIST_REDIS_FILES = """
cd /var/lib/docker/volumes/old/_data
find dump.rdb appendonlydir -printf '%p %U:%G %m %T@\\n' -type f -exec sha256sum {} \\; | sort
"""


@pytest.fixture(scope="module")
def guest(tmp_path_factory, disk):
    with running_guests(tmp_path_factory.mktemp("docker"), disk_with_image(disk), [1], **SIZE) as (guest,):
        guest.run("systemctl start docker")
        yield guest


def wait_for(guest, script, text, container):
    """Repeat a script until it prints `text`. Fail with the container's log if it exits first."""

    def has_printed():
        done = guest.run(f"{script} || true; docker inspect -f 'state:{{{{.State.Status}}}}' {container}")
        assert "state:exited" not in done.stdout, guest.run(f"docker logs {container} 2>&1").stdout
        return re.search(rf"(?m)^{text}$", done.stdout)

    eventually(has_printed, f"`{script}` prints {text}", HANG_S, poll_s=3)


def wait_until_healthy(guest, container):
    wait_for(guest, f"docker inspect -f '{{{{.State.Health.Status}}}}' {container}", "healthy", container)


def node_users(guest, container):
    """Return the real, effective and saved user ids of the container's first process."""
    script = f"ps -o ruid=,euid=,suid= -p $(docker inspect -f '{{{{.State.Pid}}}}' {container})"
    return set(guest.run(script).stdout.split())


@pytest.fixture(scope="class")
def redis_files(guest):
    """Start the services, and yield the list of the files that Redis has written."""
    guest.run("docker volume create old; cd /var/lib/docker/volumes/old/_data; touch keep; chown 999:999 .")
    guest.run(f"docker run --rm -i --no-healthcheck -u 999:999 -v old:/data --entrypoint bash {IMAGE}", FILL_WITH_REDIS)
    files = guest.run(LIST_REDIS_FILES).stdout
    guest.write("/root/shop/compose.yaml", SERVICES.replace("redis:7", IMAGE))
    guest.write("/root/shop/redis.conf", f"bind 0.0.0.0\nport 6380\nrequirepass {PASSWORD}\nappendonly yes\n")
    guest.run(f"cd shop; echo PASSWORD={PASSWORD} > .env; docker compose up --pull never --detach")
    guest.run(f"docker run --pull never --detach --health-timeout 60s --name bare --network shop_default {IMAGE}")
    yield files
    # This frees the CPU. `docker compose down` can fail to remove the network right after a kill.
    guest.run("docker rm --force bare; cd shop; docker compose kill")


@pytest.mark.usefixtures("redis_files")
class TestInPlaceOfRedis:
    """The services start together, and an application's container reaches them by name."""

    @pytest.fixture
    def ask(self, guest):
        def ask(service, command, options=LOGIN):
            client = f"docker exec shop-application-1 redis-cli -h {service} {options}"
            wait_for(guest, f"{client} exists nothing", "0", f"shop-{service}-1")
            return guest.run(f"{client} {command}").stdout.split()

        return ask

    def test_a_service_works_with_only_its_image_changed(self, guest, ask):
        assert ask("cache", "set greeting hello") == ["OK"]
        assert ask("cache", "config get maxmemory-policy") == ["maxmemory-policy", "allkeys-lru"]
        assert "NOAUTH" in guest.run("docker exec shop-application-1 redis-cli -h cache get greeting").stdout
        wait_until_healthy(guest, "shop-cache-1")
        assert node_users(guest, "shop-cache-1") == {"10001"}

    def test_its_data_survives_a_killed_and_a_recreated_container(self, guest, ask):
        ask("cache", "set before-kill 1")
        guest.run("cd shop; docker compose kill cache; docker compose start cache")
        ask("cache", "set before-recreation 2")
        guest.run("cd shop; docker compose up --pull never --detach --force-recreate cache")
        assert ask("cache", "mget before-kill before-recreation") == ["1", "2"]

    def test_a_command_of_only_flags_works_on_a_directory_that_docker_made_as_root(self, guest, ask):
        assert ask("flags", "set greeting hello") == ["OK"]
        assert guest.run("find shop/made-by-docker -name identity").stdout
        assert node_users(guest, "shop-flags-1") == {"10001"}

    def test_a_mounted_redis_conf_is_read_by_the_node_and_by_the_health_check(self, guest, ask):
        assert ask("file", "set greeting hello", f"{LOGIN} -p 6380") == ["OK"]
        wait_until_healthy(guest, "shop-file-1")

    def test_redis_password_works_for_any_user_in_a_read_only_container_without_capabilities(self, guest, ask):
        assert ask("confined", "set greeting hello") == ["OK"]
        assert "NOAUTH" in guest.run("docker exec shop-application-1 redis-cli -h confined get greeting").stdout
        assert node_users(guest, "shop-confined-1") == {"1234"}

    def test_without_a_password_only_loopback_clients_are_served(self, guest):
        wait_for(guest, "docker exec bare redis-cli set greeting hello", "OK", "bare")
        refused = guest.run("docker exec shop-application-1 redis-cli -h bare get greeting 2>&1", check=False).stdout
        assert ("DENIED" in refused, "--protected-mode no" in refused, "hello" in refused) == (True, True, False)
        wait_until_healthy(guest, "bare")
        assert node_users(guest, "bare") == {"10001"}

    def test_the_data_of_redis_is_served_and_its_files_stay_unchanged(self, guest, ask, redis_files):
        assert re.search(r"(?m)^dump.rdb 999:999 600 ", redis_files)
        assert re.search(r"(?m)incr.aof 999:999 600 ", redis_files)
        assert ask("migrated", "mget saved appended") == ["1", "2"]
        assert ask("migrated", "-n 3 lrange queue 0 -1") == ["a", "b"]
        assert "0" not in node_users(guest, "shop-migrated-1")
        ask("migrated", "set saved 3")
        guest.run("cd shop; docker compose restart migrated")
        assert ask("migrated", "mget saved appended") == ["3", "2"]
        assert guest.run(LIST_REDIS_FILES).stdout == redis_files


def test_the_compose_file_works_as_the_manual_says_and_survives_a_killed_leader(guest):
    """The operator is root here, so the containers run as 0:10001, as they do with rootless Docker."""
    # Compose would build the image three more times, because it does not find the layers of `docker build`.
    override = f"{{build: !reset null, image: '{IMAGE}', healthcheck: {{timeout: 60s}}}}"
    built = "".join(f"  node-{id}: {override}\n" for id in "abc")
    guest.write("/root/kvnode/deploy/compose/compose.override.yaml", f"services:\n{built}")
    script = "\n".join(["cd kvnode", *manual_commands("Docker Compose")])
    script = script.replace("kvnode status", f"{STATUS} --wait 300")
    assert "3 of 3 members up" in guest.run(script.replace("kvclient set", "kvclient --timeout 120 set")).stdout

    def operate(script):
        return guest.run(f"cd kvnode/deploy/compose; . kvnode-cluster/operator/env.sh; {script}").stdout

    leader = json.loads(operate(f"{STATUS} --wait 300 --json"))["leader"].lower()
    operate(f"docker compose kill node-{leader}")
    assert operate("kvclient --timeout 120 append greeting ' again'").split() == ["11"]
    operate(f"docker compose up --pull never --wait; {STATUS} --wait 300")
    assert operate("kvclient --timeout 120 get greeting") == "hello again\n"
    operate("docker compose kill")


@pytest.mark.slow
def test_the_guide_to_replacing_redis_restores_a_backup_and_grows_to_three_nodes(guest):
    def block(heading, language):
        return manual_commands(heading, language)

    def operate(*lines):
        return guest.run("\n".join(["cd grown; . ./.env", *lines])).stdout

    def ask(service, command):
        return operate(f"docker compose exec {service} redis-cli {LOGIN} {command}").strip()

    _, *tools = block("Replace one Redis", "sh")  # The first command builds the image.
    note_id, *growing = block("Grow to three nodes", "sh")
    guest.write("/root/grown/compose.yaml", "\n".join(block("Replace one Redis", "yaml")))
    guest.write("/root/grown/.env", f"PASSWORD={PASSWORD}\n")
    operate(f"docker tag {IMAGE} kvnode", "docker compose up --pull never --wait")
    assert ask("redis", "set greeting hello") == "OK"
    assert "1 of 1 member up" in operate(*tools)
    assert ask("redis", "set greeting overwritten") == "OK"
    operate(*block("Restore a backup", "sh"), note_id)
    guest.write("/root/grown/compose.override.yaml", "\n".join(block("Grow to three nodes", "yaml")))
    operate(*growing, "docker compose kill redis")
    wait_for(guest, f"docker exec grown-redis-b-1 redis-cli {LOGIN} get greeting", "hello", "grown-redis-b-1")
    assert ask("redis-c", "append greeting !") == "6"
    operate("docker compose kill")
