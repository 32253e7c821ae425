"""Checks the arguments of `local_cluster` before any node starts or any file is written."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from string import ascii_uppercase

from kvnode.config.config import Config, ConfigError, load
from kvnode.config.members import MEMBERS_MAX
from kvnode.config.settings import ACCESS_FILES, SETTINGS

DEFAULTS = {"huge_pages": 0}
"""This optimization is for a node that has a machine to itself."""
UNSUPPORTED = {
    **dict.fromkeys(("id", "cluster", "join", "gone_members"), "a local cluster chooses its own members"),
    **dict.fromkeys(("password", "requirepass"), "a local cluster reads its password from password_file"),
    "node": "the argument is called nodes",
    "port": "a local cluster chooses free ports",
    "listen": "a local cluster listens only on loopback",
    "http": "a local cluster has no HTTP ports; use `kvnode cluster --http`",
    "notify_keyspace_events": "it is stored with the data; send CONFIG SET notify-keyspace-events to any node",
    **{name: "a local cluster has no TLS" for name in SETTINGS if name.startswith("tls_")},
}


def node_ids(nodes: int) -> list[str]:
    if type(nodes) is not int or not 1 <= nodes <= MEMBERS_MAX:
        raise ValueError(f"nodes must be an integer from 1 to {MEMBERS_MAX}, not {nodes!r}")
    return list(ascii_uppercase[:nodes])


def parse_settings(settings: Mapping[str, object]) -> tuple[Config, list[str]]:
    """Return the values, and the flags of `kvnode start` that set them. Raises ValueError."""
    given = DEFAULTS | {name: value for name, value in settings.items() if value is not None}
    for name, value in given.items():
        if isinstance(value, list | tuple | set | dict):
            raise ValueError(f"{name} must be a number or a string as on the command line, not {value!r}")
        if name in UNSUPPORTED:
            raise ValueError(f"{name} cannot be set, because {UNSUPPORTED[name]}")
    try:
        config = load(given | {"id": "A", "cluster": "A=127.0.0.1:2/1"}, {})  # No Sentinel port can conflict here.
    except ConfigError as error:
        faults = [re.sub(r"^--([\w-]+)", lambda flag: flag[1].replace("-", "_"), fault) for fault in error.faults]
        raise ValueError("; ".join(faults)) from None
    # The working directory may change before a node restarts.
    given |= {name: Path(getattr(config, name)).absolute() for name in ACCESS_FILES if name in given}
    return config, [f"--{name.replace('_', '-')}={value}" for name, value in given.items()]


def why_unusable(data: Path, ids: Sequence[str]) -> str:
    """Return why these nodes cannot use a persistent directory, or "". Raises OSError.

    The nodes would refuse it too, but by then the additional ones would have created directories for the wrong members.
    """
    from kvnode.admin.directory_info import find_holder  # A temporary cluster does not need these imports.
    from kvnode.admin.members.local import read_identities
    from kvnode.log.directory import LOCK
    from kvnode.log.identity import NAME as IDENTITY

    if data.exists() and not data.is_dir():
        return "it is not a directory"
    if (data / IDENTITY).is_file():
        return "it is the data directory of one node; pass its parent"
    for id, identity in sorted(read_identities(data).items()):
        members = list(identity.members)
        if holder := find_holder(data / id / LOCK):
            return f"it is in use by node {id} of a running cluster (process {holder})"
        if identity.has_joined or members != list(ascii_uppercase[: len(members)]):
            return "its members have other names or have changed; start them with `kvnode cluster`"
        if members != list(ids):
            return f"it was created with nodes={len(members)}, not nodes={len(ids)}"
    return ""
