"""Reloading, one poll at a time. tests/cluster/test_access.py covers it at running nodes."""

import asyncio
import time
from types import SimpleNamespace

import pytest
import structlog.testing

from kvnode.config import load
from kvnode.runtime.access_files import AccessFiles, Exposure, Origin
from kvnode.runtime.connections import Hub
from tests.certificates import Authority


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
    files.hub = Hub(config, SimpleNamespace(time=time.monotonic), logger, lambda: None)
    files.attach(files.hub, logger)
    return files


def poll(files, times=4):
    for _ in range(times):
        asyncio.run(files.poll())


def append(path, text):
    with path.open("a") as file:
        file.write(text)


def test_a_file_is_not_loaded_while_it_is_being_written(files, tmp_path):
    (tmp_path / "users.acl").write_text("")
    for line in ("user default off\n", "user new on nopass\n", "user app on >pw +ping\n"):
        append(tmp_path / "users.acl", line)
        poll(files, 1)
        assert set(files.access.users.by_name) == {b"default", b"app"}
    poll(files, 1)
    assert set(files.access.users.by_name) == {b"default", b"new", b"app"}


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


def test_a_truncated_config_file_turns_nothing_off(files, tmp_path):
    (tmp_path / "kvnode.toml").write_text('id = "A"\n')
    poll(files)
    assert "needs a restart" in files.errors["tls"]
    assert "would open this node" in files.errors["users"]
    assert files.hub.tls is not None
    assert files.access.users.anonymous is None


def test_a_bad_acl_file_does_not_hold_back_a_new_certificate(files, tmp_path):
    before = files.hub.tls
    append(tmp_path / "users.acl", "nonsense\n")
    append(tmp_path / files.hub.config.tls_cert_file, "\n")
    poll(files)
    assert (list(files.errors), files.hub.tls is before) == (["users"], False)
