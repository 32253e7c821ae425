"""The shell commands that the tools print for the folders: how to copy them, start the nodes and connect."""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence
from pathlib import Path

from kvnode.admin.installation.layout import CA_KEY, PUSH_SCRIPT, Layout
from kvnode.config.config import Config
from kvnode.config.members import Address, Member, is_loopback, parse_address
from kvnode.config.memory import machine_of


def next_steps(out: Path, configs: Sequence[Config]) -> bytes:
    """Return the text to print. It is bytes, because a path need not be valid UTF-8."""
    operator, members = Layout(out).operator, [config.me for config in configs]
    lines = [f"Wrote a folder for each node and one for the operator to {out}.", ""]
    if not configs[0].sentinel_port_offset:
        lines += ["The nodes have no Sentinel port. To open one, set sentinel_port_offset in each kvnode.toml.", ""]
    lines += [
        start_commands(out, members, push_command(out) if has_own_servers(members) else ""),
        "",
        "Check the cluster and connect as the user admin:",
        f"  . {shell_path(operator.environment)}",
        "  kvnode status --wait 60",
        "  kvclient shell",
        "",
        *_http_steps(out, configs[0]),
        "To survive the loss of all machines, run `kvnode archive` as docs/guide/BACKUP.md describes.",
        f"Keep {operator.path} private and back it up. You need its {CA_KEY} to renew the certificates.",
    ]
    return os.fsencode("\n".join(lines))


def has_own_servers(members: Sequence[Member]) -> bool:
    """Whether each member has a server to itself. push.sh and the unit set up one member per server."""
    return len({machine_of(member.host) for member in members} - {"localhost"}) == len(members)


def push_command(root: Path, ids: Sequence[str] = ()) -> str:
    """Return the command that runs push.sh for `ids`, or for all members.

    A script that the operator wrote must run in its own directory."""
    command = " ".join(["sh", PUSH_SCRIPT, *ids])
    return command if root == Path() else f"(cd {shell_path(root)} && {command})"


def start_commands(root: Path, members: Sequence[Member], push: str) -> str:
    """Say how to start the members: with the command `push` and systemd if it is given, and by hand."""
    layout, ids, lines = Layout(root), ", ".join(member.id for member in members), []
    if push:
        lines += [f"Install kvnode in /opt/kvnode for {ids}. Then copy the files and start the service:", f"  {push}"]
        lines += [f"  ssh root@{member.host} systemctl enable --now kvnode" for member in members]
    remote = [member for member in members if not is_loopback(member.host)]
    if remote:
        lines.append(f"{'Or, without systemd, copy' if push else 'Copy'} each folder to its machine:")
        lines += [f"  {_copy_command(layout.node(member.id).path, member.host)}" for member in remote]
    lines.append(f"Then start {ids} there:" if remote else f"Start {ids}, with a terminal for each node:")
    for member in members:
        file = layout.node(member.id).config
        path = f"~/{file.relative_to(root)}" if member in remote else shell_path(file)
        lines.append(f"  kvnode start --config {path}")
    return "\n".join(lines)


def _copy_command(folder: Path, host: str) -> str:
    destination = shlex.quote(f"[{host}]:" if ":" in host else f"{host}:")
    return f"scp -rp {shell_path(folder)} {destination}"


def _http_steps(out: Path, config: Config) -> list[str]:
    if not config.http:
        return []
    host, port = parse_address(config.http)
    address = Address(config.me.host if host in ("0.0.0.0", "::") else host, port)
    where = f" on the machine of {config.id}" if is_loopback(host) and not is_loopback(config.me.host) else ""
    operator = Layout(out).operator
    ca, password = shell_path(operator.ca_cert), shell_path(operator.metrics_password)
    url = shlex.quote(f"https://{address}/metrics")
    return [
        f"The user metrics may only read the metrics, the status and the live page. Try it{where}:",
        f"  sed 's/^/user = metrics:/' {password} | curl --config - --cacert {ca} {url}",  # ps shows no password.
        "",
    ]


def shell_path(path: Path) -> str:
    """Quote a path for a shell.

    Without `./`, scp would take a leading dash for an option, and a colon for the end of a hostname."""
    return shlex.quote(str(path) if path.is_absolute() else f"./{path}")
