"""The contents of the folders that `kvnode init` writes, and the commands that it prints."""

from __future__ import annotations

import json
import os
import secrets
import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from kvnode.access.certificates import create_ca, issue
from kvnode.access.users import hash_password
from kvnode.admin.errors import Refusal
from kvnode.admin.installation import push_script
from kvnode.admin.installation.issuing import CA_CERT, CA_KEY, member_hosts
from kvnode.admin.installation.secret_files import refuse_existing, write_files
from kvnode.config.config import Config, load, load_members
from kvnode.config.members import (
    PEER_PORT_OFFSET,
    Address,
    ConfigError,
    Member,
    generate_name,
    is_loopback,
    parse_address,
)
from kvnode.config.memory import machine_of
from kvnode.config.parsing import clean
from kvnode.log.identity import NAME as IDENTITY
from kvnode.log.identity import cluster_id, decode_identity
from kvnode.log.record import BadRecord

OPERATOR: Final = "operator"
SENTINEL_PORT_OFFSET: Final = 20_000
_METRICS_PASSWORD: Final = "metrics.password"

_CONFIG: Final = """\
# Start this node with: kvnode start --config kvnode.toml
id = {id}
cluster = {cluster}
{optional}
# ~ is the home directory of the user who runs the node. A relative path would depend on the working directory.
data = {data}

# Refuse writes before the memory of the machine or container runs out. `kvnode config set` overrides this.
default.maxmemory = "auto"

# Sentinel clients connect to the client port plus this number. 0 closes that port.
default.sentinel_port_offset = {sentinel_port_offset}

# Refuse to run if another machine could use a port without credentials.
protected = true

# Without a quorum, close connections instead of answering with errors that job queue workers take as fatal.
close_when_unavailable = true

# These paths are relative to this file. The node reloads the files and the modes when they change.
acl_file = "users.acl"
tls_cert_file = "node.crt"
tls_key_file = "node.key"
tls_ca_file = "ca.crt"
tls_clients = "required"
tls_peers = "required"
"""

_ENVIRONMENT: Final = """\
# Source this file to use kvclient and the kvnode tools as the user admin: . ./env.sh
# bash and zsh find this folder wherever it is. For other shells, update the next line if you move it.
kvnode_folder={folder}
if [ -n "${{BASH_VERSION:-}}${{ZSH_VERSION:-}}" ]; then
  kvnode_folder=$(CDPATH= cd -- "$(dirname -- "${{BASH_SOURCE:-$0}}")" >/dev/null && pwd)
fi
export KVCLIENT_NODES={nodes}
# `kvnode member` pins the cluster's identity here.
export KVCLIENT_CLUSTER_IDENTITY=
export KVCLIENT_USER=admin
export KVCLIENT_PASSWORD_FILE="$kvnode_folder/admin.password"
export KVCLIENT_TLS_CA_FILE="$kvnode_folder/ca.crt"
export KVCLIENT_TLS_CERT_FILE="$kvnode_folder/backup.crt"
export KVCLIENT_TLS_KEY_FILE="$kvnode_folder/backup.key"
unset kvnode_folder KVCLIENT_PASSWORD KVNODE_CLUSTER
"""


def configure(
    cluster: str, data: str, listen: str, cluster_name: str, http: str = "", sentinel_port_offset: int | None = None
) -> list[Config]:
    """Validate the options as a node would, and return each member's settings. Raises ConfigError or Refusal."""
    members = load_members({"cluster": cluster}, {})
    # A node refuses a data directory of another name, such as that of an earlier `init`.
    cluster_name = cluster_name if clean(cluster_name) else generate_name()
    options = {"cluster": cluster, "listen": listen, "cluster_name": cluster_name}
    first_http = load(options | {"id": members[0].id, "http": http}, {}).http
    data = clean(data)
    # Safety: With a relative path, a node that is started from another directory would not find its log.
    if not f"{data}/".startswith(("/", "~/")) or not data or not data.isprintable():
        raise Refusal(f"--data: {data!r} must be a printable path that starts with / or ~/")
    addresses = _http_addresses(first_http, members)

    def configs(offset: int) -> list[Config]:
        own = [{"id": each.id, "http": addresses.get(each.id), "sentinel_port_offset": offset} for each in members]
        return [replace(config := load({**options, **each}, {}), data=Path(data, config.id)) for each in own]

    if sentinel_port_offset is None:
        with suppress(ConfigError):  # The default is left out if its ports are taken or too high.
            return configs(SENTINEL_PORT_OFFSET)
    return configs(sentinel_port_offset or 0)


def _http_addresses(first: str, members: Sequence[Member]) -> dict[str, str]:
    """Every member gets the same address, except that members on the same machine get consecutive ports."""
    if not first:
        return {}
    host, port = parse_address(first)
    machines = [machine_of(member.host) for member in members]
    if host in machines and host != "localhost" and len(set(machines)) > 1:
        raise Refusal(f"--http: {host} is the host of only one machine; use 0.0.0.0:{port} or [::]:{port}")
    return {
        member.id: str(Address(host, port + machines[:index].count(machines[index])))
        for index, member in enumerate(members)
    }


def write_folders(
    out: Path, configs: Sequence[Config], hosts: Sequence[str], days: int, ca_days: int, entry: str = ""
) -> None:
    """`entry` is the tools' only address if the members run on a platform, which needs no push.sh."""
    ca = create_ca(configs[0].cluster_name, ca_days)
    password = secrets.token_hex(32).encode()
    users = f"user default off\nuser admin on #{hash_password(password)} ~* &* +@all\n"
    for_scraping = {}
    if configs[0].http:
        metrics_password = secrets.token_hex(32).encode()
        users += f"user metrics on #{hash_password(metrics_password)} +info\n"
        for_scraping[_METRICS_PASSWORD] = metrics_password + b"\n"
    shared = {CA_CERT: ca.cert_pem, "admin.password": password + b"\n", "users.acl": users.encode()}
    backup = issue(ca, backup=True, days=days)
    folders = {
        out / OPERATOR: {
            CA_KEY: ca.key_pem,
            "backup.crt": backup.cert_pem,
            "backup.key": backup.key_pem,
            "env.sh": _environment(out / OPERATOR, entry or ",".join(each.me.client_address for each in configs)),
            **for_scraping,
        }
    }
    for config in configs:
        node = issue(ca, member=config.id, hosts=member_hosts([config.me.host, config.me.peer_host, *hosts]), days=days)
        folders[out / folder_name(config.id)] = {
            "kvnode.toml": _config_file(config),
            "node.crt": node.cert_pem,
            "node.key": node.key_pem,
        }
    refuse_existing(folders)
    for config in configs:
        _refuse_used_directory(config)
    contents = {folder / name: data for folder, files in folders.items() for name, data in (files | shared).items()}
    write_files(contents | ({} if entry else push_script.missing_files(out, configs[0].data)))


def _refuse_used_directory(config: Config) -> None:
    """Raise Refusal if this machine has an earlier cluster's data where the member would keep its own."""
    try:
        directory = config.data.expanduser()
        found = decode_identity((directory / IDENTITY).read_bytes())
    except (OSError, RuntimeError, BadRecord):
        return
    is_same_name = found.cluster_id == cluster_id(config.member_ids, config.cluster_name)
    # A non-voter with this name may have been restored for this cluster. A member elsewhere has its own directory.
    if found.may_vote if is_same_name else is_loopback(config.me.host):
        raise Refusal(
            f"{directory} has the data of an earlier cluster. Nothing was written. Choose another --data, or keep that "
            "cluster and change its credentials with `kvnode cert` and `kvnode user`"
        )


def folder_name(id: str) -> str:
    """Safety: The prefix keeps a member named `operator` from getting the folder with the CA's key."""
    return f"node-{id}"


def _config_file(config: Config) -> bytes:
    optional = {"cluster_name": config.cluster_name, "listen": config.listen, "http": config.http}
    return _CONFIG.format(
        id=_toml(config.id),
        cluster=_toml(",".join(map(member_text, config.members))),
        optional="".join(f"{name} = {_toml(value)}\n" for name, value in optional.items() if value),
        data=_toml(str(config.data)),
        sentinel_port_offset=config.sentinel_port_offset,
    ).encode()


def member_text(member: Member) -> str:
    """Leave out a default peer port, so that it follows the client port when someone edits that."""
    return str(member).removesuffix(f"/{member.client_port + PEER_PORT_OFFSET}")


def _toml(text: str) -> str:
    """For printable text, a JSON string is also a TOML string."""
    return json.dumps(text, ensure_ascii=False)


def _environment(folder: Path, nodes: str) -> bytes:
    return os.fsencode(_ENVIRONMENT.format(folder=shlex.quote(str(folder.absolute())), nodes=shlex.quote(nodes)))


def next_steps(out: Path, configs: Sequence[Config]) -> bytes:
    """Return the text to print. It is bytes, because a path need not be valid UTF-8."""
    members = [config.me for config in configs]
    lines = [f"Wrote a folder for each node and one for the operator to {out}.", ""]
    if not configs[0].sentinel_port_offset:
        lines += ["The nodes have no Sentinel port. To open one, set sentinel_port_offset in each kvnode.toml.", ""]
    lines += [
        start_commands(out, members, push_command(out) if has_own_servers(members) else ""),
        "",
        "Check the cluster and connect as the user admin:",
        f"  . {shell_path(out / OPERATOR / 'env.sh')}",
        "  kvnode status --wait 60",
        "  kvclient shell",
        "",
        *_http_steps(out, configs[0]),
        "To survive the loss of all machines, run `kvnode archive` as docs/operate/BACKUP.md describes.",
        f"Keep {out / OPERATOR} private and back it up. You need its {CA_KEY} to renew the certificates.",
    ]
    return os.fsencode("\n".join(lines))


def has_own_servers(members: Sequence[Member]) -> bool:
    """push.sh and the unit set up one member per server."""
    return len({machine_of(member.host) for member in members} - {"localhost"}) == len(members)


def push_command(root: Path, ids: Sequence[str] = ()) -> str:
    """A script that the operator wrote must run in its own directory."""
    command = " ".join(["sh", push_script.SCRIPT, *ids])
    return command if root == Path() else f"(cd {shell_path(root)} && {command})"


def start_commands(root: Path, members: Sequence[Member], push: str) -> str:
    """Say how to start the members: with the command `push` and systemd if it is given, and by hand."""
    ids, lines = ", ".join(member.id for member in members), []
    if push:
        lines += [f"Install kvnode in /opt/kvnode for {ids}. Then copy the files and start the service:", f"  {push}"]
        lines += [f"  ssh root@{member.host} systemctl enable --now kvnode" for member in members]
    remote = [member for member in members if not is_loopback(member.host)]
    if remote:
        lines.append(f"{'Or, without systemd, copy' if push else 'Copy'} each folder to its machine:")
        lines += [f"  {_copy_command(root / folder_name(member.id), member.host)}" for member in remote]
    lines.append(f"Then start {ids} there:" if remote else f"Start {ids}, with a terminal for each node:")
    for member in members:
        file = f"{folder_name(member.id)}/kvnode.toml"
        lines.append(f"  kvnode start --config {f'~/{file}' if member in remote else shell_path(root / file)}")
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
    ca, password = (shell_path(out / OPERATOR / name) for name in (CA_CERT, _METRICS_PASSWORD))
    url = shlex.quote(f"https://{address}/metrics")
    return [
        f"The user metrics may only read the metrics, the status and the live page. Try it{where}:",
        f"  sed 's/^/user = metrics:/' {password} | curl --config - --cacert {ca} {url}",  # ps shows no password.
        "",
    ]


def shell_path(path: Path) -> str:
    """Without `./`, scp would take a leading dash for an option, and a colon for the end of a hostname."""
    return shlex.quote(str(path) if path.is_absolute() else f"./{path}")
