"""The commands and settings to print for a cluster whose files this tool does not manage."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from pathlib import Path, PurePosixPath

from kvclient import KVError
from kvclient.cluster.node_info import Roster
from kvclient.requests import command
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.live_cluster import REQUEST_TIMEOUT_S, LeaderState
from kvnode.admin.cluster.survey import members_of
from kvnode.admin.errors import Denied
from kvnode.admin.installation.creating import member_text
from kvnode.admin.installation.layout import Layout
from kvnode.config.members import Member
from kvnode.config.settings import ACCESS_FILES, SETTINGS

_NOT_INHERITED = "join", "gone_members", "http", "listen", "log_format"


def start_steps(connector: Connector, state: LeaderState, new: Member, members: Iterable[Member]) -> str:
    """Return the new node's start command. It has the leader's own settings, because most must agree."""
    leader, lines = state.leader.node, []
    try:
        reply = connector.execute(state.addresses[leader], command("CONFIG", "GET", "*"), REQUEST_TIMEOUT_S)
    except (KVError, Denied):
        reply = {}
        lines.append(f"The settings of {leader} could not be read, so add them to the command below.")
    found = {name.decode().replace("-", "_"): value.decode(errors="replace") for name, value in reply.items()}
    directory = PurePosixPath(found.get("dir", ""))
    data = str(directory.with_name(new.id)) if directory.name == leader else f"data/{new.id}"
    options = {"id": new.id, "data": data, "cluster": _listed(members), "join": state.roster.cluster_id}
    # The log brings the cluster's values. As flags, they would outlast `kvnode config unset`.
    omitted = {*_NOT_INHERITED, *state.leader.cluster_settings}
    for name, setting in SETTINGS.items():
        if name in found and name not in omitted and found[name] != str(setting.default):
            options[name] = found[name]
    if found.get("listen") in ("0.0.0.0", "::"):
        options["listen"] = found["listen"]
    if files := [
        options[name] for name in ACCESS_FILES if name in options and name not in ("tls_cert_file", "tls_key_file")
    ]:
        lines.append(f"{new.id} needs copies of these files of {leader}: {', '.join(files)}")
    if "tls_cert_file" in options:
        folder = Layout(Path()).node(new.id)
        options |= {"tls_cert_file": str(folder.cert), "tls_key_file": str(folder.key)}
        lines.append(f"Issue its certificate, and copy {folder.path} to its machine:")
        lines.append(f"  kvnode cert issue --ca CA_FOLDER --member {new.id} --host {new.host} --out {folder.path}")
    if not connector.is_anonymous and "password_file" not in options:
        lines.append(f"If the members have KVNODE_PASSWORD, set it for {new.id} too.")
    words = [word for name, value in options.items() for word in ("--" + name.replace("_", "-"), value)]
    return "\n".join([*lines, f"Start {new.id} with an empty data directory:", f"  kvnode start {shlex.join(words)}"])


def settings_to_keep(roster: Roster) -> str:
    return (
        "Keep these in every member's settings for its next start. No restart is needed now.\n"
        f"  --cluster {shlex.quote(_listed(members_of(roster)))} --join {roster.cluster_id}"
    )


def _listed(members: Iterable[Member]) -> str:
    return ",".join(map(member_text, members))
