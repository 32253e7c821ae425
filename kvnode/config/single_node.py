"""The id, address and data directory that `--port` stands for."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from kvnode.config.members import PEER_PORT_OFFSET, Address, ConfigError, parse_members
from kvnode.config.parsing import clean

ID: Final = "single"
"""Safety: A data directory records its node's id, so this one cannot open those of A, B or C."""
PARENT: Final = Path("kvnode-data")
"""It is apart from the `data` of a local cluster, because a restore acts on a whole parent directory."""
EXAMPLE: Final = "kvnode start --port 6379"

Given = dict[str, tuple[object, str]]
"""The value and the source of each setting."""


def with_port(given: Given, text: str) -> Given:
    """Add the settings of a single node. Raises ConfigError."""
    found = re.fullmatch(r":?([0-9]{1,5})(?:/([0-9]{1,5}))?", clean(text))
    if not found or not 0 < (port := int(found[1])) <= 65535:
        raise ConfigError(["--port: expected a number from 1 to 65535, such as 6379; --listen sets the host"])
    id, source = given.get("id", (ID, ""))
    if id != ID:
        raise _names_a_cluster(source)
    defaults: dict[str, object] = {"id": ID, "data": PARENT / ID}
    members, source = given.get("cluster", ("", ""))
    if not _lists(members, port):  # A node that has grown gets a member list.
        if source not in ("", "KVNODE_CLUSTER"):
            raise _names_a_cluster(source)
        peer_port = found[2] or port + (PEER_PORT_OFFSET if port + PEER_PORT_OFFSET <= 65535 else -PEER_PORT_OFFSET)
        address = client_address(str(given.get("listen", ("",))[0]), port)
        given = given | {"cluster": (f"{ID}={address}/127.0.0.1:{peer_port}", "--port")}
        defaults["listen"] = "localhost"  # Some clients try only ::1 for that name.
    unset = [name for name in defaults if not clean(str(given.get(name, ("",))[0]))]
    return given | {name: (defaults[name], "--port") for name in unset}


def client_address(listen: str, port: int) -> Address:
    host = clean(listen).strip("[]")
    return Address("127.0.0.1" if host in ("", "0.0.0.0", "::") else host, port)


def _lists(members: object, port: int) -> bool:
    text = ",".join(f"{id}={address}" for id, address in members.items()) if isinstance(members, dict) else str(members)
    return ID in text and any((each.id, each.client_port) == (ID, port) for each in parse_members(text))


def _names_a_cluster(source: str) -> ConfigError:
    advice = "omit one of them (a member of a cluster takes its port from --cluster)"
    return ConfigError([f"--port runs a single node, but {source} describes another node; {advice}"])
