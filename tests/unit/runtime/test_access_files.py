"""Reloading, one poll at a time. tests/cluster/runtime/test_access.py covers it at running nodes."""

import asyncio
import os
from contextlib import closing

import pytest
import structlog.testing

from kvnode.config.config import load
from kvnode.runtime.access_files import POLLS_PER_RETRY, AccessFiles, Exposure, Origin
from kvnode.runtime.connections import Hub
from kvnode.runtime.disk.opening import StartError
from tests.support.certificates import Authority


@pytest.fixture
def files(tmp_path):
    """The files of a protected node that other machines can reach."""
    settings = {"id": "A", "protected": "true", "acl_file": "users.acl"} | Authority(tmp_path).node_options("A")
    file = tmp_path / "kvnode.toml"
    file.write_text("".join(f'{name} = "{value}"\n' for name, value in settings.items()))
    (tmp_path / "users.acl").write_text("user default off\nuser app on >pw +ping\n")
    config = load({}, {}, file)
    files = AccessFiles(config, Origin({}, file, lambda: load({}, {}, file)))
    files.check_exposure(Exposure(clients=True, peers=True))
    logger = structlog.testing.CapturingLogger()
    with closing(asyncio.new_event_loop()) as files.loop:
        files.hub = Hub(config, files.access, files.loop, logger, lambda: None)
        files.attach(files.hub, logger)
        yield files


def poll(files, times=4):
    for _ in range(times):
        files.loop.run_until_complete(files.poll())


def append(path, text):
    with path.open("a") as file:
        file.write(text)


@pytest.mark.system
def test_a_file_is_not_loaded_while_it_is_being_written(files, tmp_path):
    (tmp_path / "users.acl").write_text("")
    for line in ("user default off\n", "user new on nopass\n", "user app on >pw +ping\n"):
        append(tmp_path / "users.acl", line)
        poll(files, 1)
        assert set(files.access.users.by_name) == {b"default", b"app"}
    poll(files, 1)
    assert set(files.access.users.by_name) == {b"default", b"new", b"app"}


@pytest.mark.parametrize("text", ["", "\ufeff\r\n", "# no users yet\n"])
def test_an_acl_file_without_users_needs_a_password(tmp_path, text):
    (tmp_path / "users.acl").write_text(text, encoding="utf-8")
    config = load({"id": "A", "acl_file": str(tmp_path / "users.acl")}, {})
    with pytest.raises(StartError, match="has no users"):
        AccessFiles(config, Origin({}, None, lambda: config))
    assert AccessFiles(config, Origin({"KVNODE_PASSWORD": "pw"}, None, lambda: config)).access.users.anonymous is None


def test_a_protected_node_needs_its_acl_file_to_define_the_default_user_even_on_loopback(tmp_path):
    (tmp_path / "users.acl").write_text("user app on >pw +ping\n")
    config = load({"id": "A", "protected": "true", "acl_file": str(tmp_path / "users.acl")}, {})
    with pytest.raises(StartError, match="user default off"):
        AccessFiles(config, Origin({}, None, lambda: config)).check_exposure(Exposure())


def test_a_protected_node_refuses_an_open_http_port():
    config = load({"id": "A", "protected": "true"}, {})
    with pytest.raises(StartError, match="anyone who reaches the HTTP port is the default user"):
        AccessFiles(config, Origin({}, None, lambda: config)).check_exposure(Exposure(http=True))
    AccessFiles(config, Origin({"KVNODE_PASSWORD": "pw"}, None, lambda: config)).check_exposure(Exposure(http=True))


@pytest.mark.system
def test_a_reload_cannot_open_a_port_of_a_protected_node(files, tmp_path):
    append(tmp_path / "kvnode.toml", 'tls_peers = "dial"\n')
    (tmp_path / "users.acl").write_text("user default on nopass ~* &* +@all\n")
    poll(files)
    assert [reason.startswith("protected is set") for reason in files.errors.values()] == [True, True]
    assert (files.hub.config.tls_peers, files.access.users.anonymous) == ("required", None)

    (tmp_path / "kvnode.toml").write_text((tmp_path / "kvnode.toml").read_text().replace('"true"', "false"))
    poll(files, 6)
    assert (files.errors, files.hub.config.tls_peers) == ({}, "dial")
    assert files.access.users.anonymous is not None


@pytest.mark.system
def test_a_truncated_config_file_turns_nothing_off(files, tmp_path):
    (tmp_path / "kvnode.toml").write_text('id = "A"\n')
    poll(files)
    assert "needs a restart" in files.errors["tls"]
    assert "would open this node" in files.errors["users"]
    assert files.hub.tls_guard.tls is not None
    assert files.access.users.anonymous is None


@pytest.mark.system
@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ('id = "A"', 'id = "B"', "that of member B"),
        ("id =", 'data = "~nobody-here/data"\nid =', "unknown user"),
        ("id =", f"x = {'[' * 10_000}\nid =", ""),
    ],
    ids=["another member", "unknown home", "nested too deeply"],
)
def test_a_wrong_config_file_only_fails_the_reload(files, tmp_path, old, new, reason):
    file = tmp_path / "kvnode.toml"
    file.write_text(file.read_text().replace(old, new))
    poll(files)
    assert (list(files.errors), reason in files.errors["config"]) == (["config"], True)


@pytest.mark.system
@pytest.mark.parametrize("make", [os.mkfifo, lambda path: path.symlink_to(os.devnull)], ids=["fifo", "device"])
@pytest.mark.parametrize("part", ["config", "users", "tls"])
def test_a_special_file_does_not_block_later_reloads(files, tmp_path, part, make):
    path = tmp_path / {"config": "kvnode.toml", "users": "users.acl", "tls": files.hub.config.tls_key_file}[part]
    path.rename(tmp_path / "saved")
    make(path)
    poll(files)
    assert "not a regular file" in files.errors[part]
    (tmp_path / "saved").replace(path)
    append(tmp_path / "users.acl", "user new on nopass\n")
    poll(files)
    assert (files.errors, b"new" in files.access.users.by_name) == ({}, True)


@pytest.mark.system
def test_a_failed_reload_is_repeated(files, tmp_path):
    before = files.hub.tls_guard.tls
    files.errors["tls"] = "the certificate is not valid yet"
    poll(files, POLLS_PER_RETRY)
    assert (files.errors, files.hub.tls_guard.tls is before) == ({}, False)


@pytest.mark.system
def test_a_bad_acl_file_does_not_hold_back_a_new_certificate(files, tmp_path):
    before = files.hub.tls_guard.tls
    append(tmp_path / "users.acl", "nonsense\n")
    append(tmp_path / files.hub.config.tls_cert_file, "\n")
    poll(files)
    assert (list(files.errors), files.hub.tls_guard.tls is before) == (["users"], False)
