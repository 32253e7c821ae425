"""Everything that a release offered to programs is still there. Additions pass.

tests/support/interface/record.py makes the recordings from the releases' commits. If a test here fails, restore the old
name or form, for example as an alias. Do not edit a recording, and do not exempt a name because it is undocumented.
"""

from copy import deepcopy

import pytest

from kvclient import KVClient
from kvclient.cli import main
from kvnode.config.config import load
from kvnode.config.settings import ACCESS_FILES, SETTINGS
from tests.support.interface.compare import breaks, released
from tests.support.interface.describe import command_parameters, describe_nodes, describe_source, library
from tests.support.small_cluster import led_by

FIELDS_OF_PROCESS = {
    "persistence": "fsyncs fsync_last_us fsync_max_us fsync_total_us log_appends log_bytes_written log_records",
    "security": "plain_clients plain_peer_links protected reload_failed tls tls_handshakes tls_handshakes_failed",
}
"""Only a real process has these INFO fields. tests/cluster/releases/test_interface.py checks them."""


@pytest.fixture(scope="module")
def source():
    return describe_source()


def assert_none(found):
    assert not found, "\n".join(f"{message}, which breaks users of {version}" for message, version in found.items())


def test_the_library_tools_settings_and_metrics_are_compatible(source):
    assert_none(breaks(source))


def test_server_commands_and_info_fields_are_compatible():
    cluster = led_by("A")
    cluster.run(500)
    found = breaks(describe_nodes(cluster.client("A").ask, cluster.client("B").ask))
    for section, fields in FIELDS_OF_PROCESS.items():
        for field in fields.split():
            found.pop(f"INFO field `{section} {field}` was removed", None)
    assert_none(found)


def test_options_accept_their_released_choices_and_bounds():
    parameters = command_parameters()
    for _, kind, name, about in released():
        if kind == "parameter" and name in parameters:
            for value in (*about.get("choices", ()), *(about[bound] for bound in ("min", "max") if bound in about)):
                parameters[name].type.convert(str(value), parameters[name], None)


def test_every_released_setting_has_its_environment_variable():
    names = {name for _, kind, name, _ in released() if kind == "setting" and name in SETTINGS}
    values = {name: "file" if name in ACCESS_FILES else str(SETTINGS[name].default) for name in names}
    environment = {f"KVNODE_{name.upper()}": value for name, value in (values | {"id": "A", "data": "data"}).items()}
    load({}, environment, warn=pytest.fail)  # An unknown variable causes a warning or an error.


@pytest.mark.parametrize(
    ("method", "change"),
    [
        (lambda self, match=None, count=None, extra=0: None, None),
        (lambda self, count=None, match=None: None, "changed positional"),
        (lambda self, match=None, count=None, /: None, "lost match, count from its keywords"),
        (lambda self, match=None, count=10: None, "lost count=None from its defaults"),
        (lambda self, match=None, count=None, *, extra: None, "now requires extra"),
    ],
)
def test_only_an_incompatible_signature_is_reported(monkeypatch, method, change):
    monkeypatch.setattr(KVClient, "scan", method)
    found = [message for message in breaks({"library": library()}) if "`KVClient.scan`" in message]
    assert [change in message for message in found] == ([True] if change else [])


def test_a_removed_method_command_or_option_is_reported(monkeypatch):
    monkeypatch.delattr(KVClient, "upd")
    monkeypatch.setattr(main, "commands", {name: each for name, each in main.commands.items() if name != "ttl"})
    monkeypatch.setattr(main.commands["set"], "params", [p for p in main.commands["set"].params if p.name != "nx"])
    found = breaks(describe_source())
    assert found["library `KVClient.upd` was removed"] == "0.1.0"
    assert found["command `kvclient ttl` was removed"] == "0.2.0"
    assert found["command `kvclient set` lost --nx from its options"] == "0.1.0"


def test_no_released_name_is_exempt():
    found = breaks({kind: {} for _, kind, _, _ in released()})
    assert found.keys() == {f"{kind} `{name}` was removed" for _, kind, name, _ in released()}


def test_only_a_narrower_range_is_reported(source):
    settings = deepcopy(source["setting"])
    settings["heartbeat_ms"] = {"min": 50, "max": 10**9}
    found = [message for message in breaks({"setting": settings}) if "`heartbeat_ms`" in message]
    assert found == ["setting `heartbeat_ms` changed min from 5 to 50"]
