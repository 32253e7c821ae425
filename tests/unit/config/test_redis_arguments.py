"""Tests how `kvnode redis-server` reads and translates Redis's arguments."""

import shlex
from contextlib import closing
from pathlib import Path

import pytest
from structlog.testing import CapturingLogger

from kvnode.access.rules import parse_users
from kvnode.access.state import Access
from kvnode.access.users import OPEN, Users, hash_password
from kvnode.config.config import MIB, ConfigError
from kvnode.local.redis_server.arguments import has_secret, read_arguments
from kvnode.local.redis_server.plan import make_plan
from kvnode.runtime.access_files import Exposure
from kvnode.runtime.connections import ClientConnection, Hub
from tests.support.redis_server import Connection, running_redis


@pytest.fixture(autouse=True)
def in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def plan(arguments, conf=None, **environment):
    if conf is not None:
        Path("redis.conf").write_bytes(conf if isinstance(conf, bytes) else conf.encode())
    words = ["redis.conf"] * (conf is not None) + shlex.split(arguments)
    return make_plan(read_arguments(words, environment), environment, print)


def accepts(made, password):
    return parse_users(made.users)[b"default"].accepts(hash_password(password))


def test_flags_override_the_file_and_its_includes_which_override_variables():
    Path("a.inc").write_text("maxclients 50\nmaxmemory 3mb\nport 7001")
    conf = "\ufeff# It's a comment\r\nPORT 7000\r\ninclude *.inc\r\n\r\n  maxmemory\t2mb\r\nslowlog-max-len 5\r\n"
    config = plan("'--loglevel warning' --timeout=7 --port 7002", conf, REDIS_PORT_NUMBER="1").config
    assert (config.me.client_port, config.maxmemory, config.clients_max) == (7002, 2 * MIB, 50)
    assert (config.log_level, config.timeout, config.slowlog_len_max) == ("warning", 7, 5)
    assert config.data == Path("kvnode-data/single")
    assert plan("", REDIS_ARGS="--maxmemory 1mb", VALKEY_PORT_NUMBER="7003").config.me.client_port == 7003


@pytest.mark.parametrize(
    ("arguments", "conf", "environment", "password"),
    [
        ("--requirepass --dashes", None, {"REDIS_PASSWORD": "other"}, b"--dashes"),
        ("--masterauth --requirepass 'a \"b\" #'", None, {}, b'a "b" #'),
        ("", r"requirepass a\b#c", {}, rb"a\b#c"),
        ("", r'requirepass "a\"\xff\n"', {}, b'a"\xff\n'),
        ("", r"requirepass 'it\'s'", {}, b"it's"),
        ("", "requirepass pä".encode("utf-16"), {}, "pä".encode()),
        ("", b"# caf\xe9\rrequirepass caf\xe9", {}, b"caf\xe9"),
        ("", None, {"REDIS_PASSWORD": "pässword\r"}, "pässword".encode()),
        ("", None, {"REDIS_PASSWORD": "", "VALKEY_PASSWORD_FILE": "file"}, b"saved"),
        ("", "requirepass old\nuser default on >new", {}, b"new"),
    ],
)
def test_the_password_is_the_one_that_redis_would_use(arguments, conf, environment, password):
    Path("file").write_text("saved\n")
    made = plan(arguments, conf, **environment)
    assert accepts(made, password)
    assert not accepts(made, b"")
    assert not arguments or has_secret(shlex.split(arguments))


def test_each_ignored_directive_is_named_once_without_its_value():
    remarks = plan(
        "--save 60 1 --save '' --appendonly no --hz 10 --masterauth secret --proto-max-bulk-len 512mb"
    ).remarks
    for name in ("save", "appendonly", "hz", "masterauth", "proto-max-bulk-len"):
        assert sum(name in each.partition(". ")[0] for each in remarks) == 1
    assert "secret" not in str(remarks)


@pytest.mark.parametrize(
    ("arguments", "conf", "reason"),
    [
        ("--loadmodule /json.so", None, "--loadmodule: kvnode has no modules"),
        ("--replicaof primary 6379", None, "--replicaof: kvnode replicates only within"),
        ("--sentinel", "sentinel auth-pass main secret", "no separate Sentinel"),
        ("", "\nunixsocket /run/redis.sock", "unixsocket in line 2 of redis.conf: kvnode has no Unix socket"),
        ("--daemonize yes", None, "runs in the foreground"),
        ("--databases 32", None, "has 16 databases"),
        ("--rename-command CONFIG secret", None, "renames no commands"),
        ("--tls-port 6380", None, "one client port"),
        ("--tls-port 6380 --port 0", None, "TLS also needs tls_cert_file"),
        ("--notify-keyspace-events Km", None, "has only the classes"),
        ("--maxmemory 1.5gb", None, "--maxmemory: '1.5gb' is not a size"),
        ("--maxmemory-policy lru", None, "expected one of noeviction"),
        ("--requirepass", None, "check for an empty variable"),
        ("--requirepass --maxmemory 1gb", None, "check for an empty variable"),
        ("--requirepas secret", None, "did you mean requirepass?"),
        ("--data data/A", None, "--data: only `kvnode start` has this flag; name Redis's directory with --dir"),
        ("--config kvnode.toml", None, "name a redis.conf as the first argument"),
        ("--dir missing", None, "--dir: missing is not a directory"),
        ("--port 1 a.conf", None, "expected one value"),
        ("a.conf", None, "cannot read a.conf: No such file"),
        (".", None, "which Docker mounts if the file is missing"),
        ("", 'requirepass "secret', "line 1 of redis.conf has an unclosed"),
        ("", "maxmemory 1gb # secret", "ends with a comment"),
        ("", 'password = "secret"', "is not a directive"),
        ("", "include redis.conf", "include each other"),
        ("", "user app on >secret +nothing", "user in line 1 of redis.conf: rule 3"),
    ],
)
def test_what_cannot_be_honored_is_an_error_without_the_password(arguments, conf, reason):
    with pytest.raises(ConfigError) as raised:
        plan(arguments, conf)
    assert reason in str(raised.value)
    assert "secret" not in str(raised.value)


def test_a_feature_that_is_turned_off_is_no_error():
    assert plan("--replicaof no one --daemonize no --unixsocket '' --databases 4").config.is_single


@pytest.mark.system
@pytest.mark.parametrize("release", ["7.0", "8.8"])
def test_the_defaults_of_every_directive_of_redis_are_accepted(release, tmp_path):
    with running_redis(tmp_path, release) as path, closing(Connection(path)) as connection:
        words = connection.ask("CONFIG", "GET", "*")
    found = {name.decode(): value.decode() for name, value in zip(words[::2], words[1::2], strict=True)}
    found |= {"port": "6379", "unixsocket": ""}
    assert plan(shlex.join(word for name, value in found.items() for word in (f"--{name}", value))).config.is_single


@pytest.mark.parametrize(
    ("bind", "hosts", "listen"),
    [
        ("127.0.0.1 10.0.0.5", ("127.0.0.1", "10.0.0.5"), "10.0.0.5"),
        ("127.0.0.1 *", ("0.0.0.0",), "0.0.0.0"),
        ("localhost", ("localhost",), "localhost"),
    ],
)
def test_every_bound_host_is_served(bind, hosts, listen):
    config = plan(f"--bind {bind}").config
    assert (config.client_hosts, config.listen) == (hosts, listen)


class Transport:
    def __init__(self, host):
        self.host, self.written, self.is_closed = host, b"", False

    def get_extra_info(self, name):
        return self.host, 50000

    def write(self, data):
        self.written += data

    def close(self):
        self.is_closed = True


@pytest.mark.parametrize(
    ("arguments", "environment", "host", "is_denied"),
    [
        ("", {}, "172.18.0.3", True),
        ("--requirepass ''", {"REDIS_PASSWORD": ""}, "::ffff:172.18.0.3", True),
        ("--user default on nopass +@all", {}, "fd00::3", True),
        ("", {}, "::ffff:127.0.0.1", False),
        ("", {}, "::1", False),
        ("--requirepass pw", {}, "172.18.0.3", False),
        ("--protected-mode no", {}, "172.18.0.3", False),
        ("", {"ALLOW_EMPTY_PASSWORD": "yes"}, "172.18.0.3", False),
    ],
)
def test_protected_mode_denies_other_hosts_without_a_password(arguments, environment, host, is_denied):
    made = plan(arguments, **environment)
    hub = Hub(made.config, Access(Users(OPEN.by_name | parse_users(made.users))), None, CapturingLogger(), None)
    connection = ClientConnection(hub)
    connection.attach(transport := Transport(host))
    connection.is_known = True
    connection.data_received(b"FLUSHALL\r\n")
    assert (transport.written.startswith(b"-DENIED"), transport.is_closed) == (is_denied, is_denied)
    assert bool(hub.events) != is_denied


@pytest.mark.parametrize("exposure", [Exposure(http=True), Exposure(peers=True)])
def test_protected_mode_does_not_excuse_another_open_port(exposure):
    config = plan("").config
    assert config.protected
    assert list(exposure.open_ports(config, OPEN))
    assert not list(Exposure(clients=True).open_ports(config, OPEN))
