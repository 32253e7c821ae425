"""The commands and limits of a cluster, or those of this release with default settings.

kvclient cannot import kvnode, so tests/unit/kvclient/migration/test_capabilities.py compares the limits with it.
"""

from __future__ import annotations

from typing import NamedTuple

from kvclient.declared_commands import BY_VERSION, NAMES, SUBCOMMANDS
from kvclient.migration.pieces import MigrationError, Report
from kvclient.migration.servers.libraries import lacks_functions
from kvclient.migration.servers.server import Server

DATABASES = 16
STREAM_NAME_BYTES_MAX = 1024
STREAM_FIELDS_MAX = 20_000
FIELD_EXPIRY_MS_MAX = 2**46 - 1
LIBRARIES_MAX = 1000
FUNCTIONS_MAX = 20_000
LIBRARY_BYTES_MAX = 1024 * 1024
LIBRARY_NAME_BYTES_MAX = 256
ALL_LIBRARIES_BYTES_MAX = 16 * 1024 * 1024
DEFAULTS = {"key_bytes_max": 64 * 1024, "value_bytes_max": 60 * 1024 * 1024, "clients_max": 10_000, "maxmemory": 0}


class Capabilities(NamedTuple):
    """The commands and limits of an import's target.

    `commands` has names such as "GET" and "CLIENT LIST", and `settings` has those of DEFAULTS."""

    commands: frozenset[str]
    settings: dict[str, int]
    used_bytes: int = 0


def of_this_release() -> Capabilities:
    subcommands = {f"{name} {each}" for name, words in SUBCOMMANDS.items() for each in words.split()}
    return Capabilities(NAMES | subcommands, DEFAULTS)


def of_cluster(cluster: Server, report: Report) -> Capabilities:
    """What the cluster does not tell is reported, and taken from this release. Raises MigrationError."""
    if not cluster.is_kvnode:
        raise MigrationError("--node names a server that is not kvnode; omit it to check without a cluster")
    commands = of_this_release().commands
    if isinstance(listed := cluster.ask(0, b"COMMAND"), list):
        rows = [row for command in listed for row in (command, *(command[9] if len(command) > 9 else ()))]
        commands = frozenset(row[0].decode().upper().replace("|", " ") for row in rows)
    else:
        report.cannot_check("commands", f"which commands {cluster.name} has; allow COMMAND")
    if lacks_functions(cluster):
        report.warn(f"{cluster.name} is below cluster version 3, which HyperLogLog, geo commands and functions need")
    for version, names in BY_VERSION.items():
        if cluster.info.get("cluster_version", version) < version:
            commands = frozenset(name for name in commands if name not in names and name.split()[0] not in names)
    settings = dict(DEFAULTS)
    for name in settings:
        if isinstance(reply := cluster.ask(0, b"CONFIG", b"GET", name.encode()), list) and reply:
            settings[name] = int(reply[1])
        else:
            report.cannot_check("limits", f"the limits of {cluster.name}; allow CONFIG GET")
    return Capabilities(commands, settings, cluster.info.get("used_memory_dataset", 0))
