"""Writes the folders of `kvnode init`, with the settings, certificates and passwords of a new cluster."""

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
from kvnode.admin.installation.issuing import member_hosts
from kvnode.admin.installation.layout import Folder, Layout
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

SENTINEL_PORT_OFFSET: Final = 20_000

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

_CHART_VALUES: Final = """\
# Pass this file to every `helm upgrade`. `helm show values` lists the other values.
namespace: {namespace}
image: {image}
memory: 3Gi # For 1 GiB of data; see docs/guide/THREE_MACHINES.md.
storage: 11Gi # For the same data. It cannot change after the installation.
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
    """Return each member's HTTP address.

    Every member gets the same address, except that members on the same machine get consecutive ports."""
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
    """Write all folders, or none. Raises Failure.

    `entry` is the tools' only address if the members run on a platform, which needs no push.sh."""
    layout, ca = Layout(out), create_ca(configs[0].cluster_name, ca_days)
    operator, backup = layout.operator, issue(ca, backup=True, days=days)
    nodes = entry or ",".join(each.me.client_address for each in configs)
    files = {
        operator.ca_key: ca.key_pem,
        operator.backup_cert: backup.cert_pem,
        operator.backup_key: backup.key_pem,
        operator.environment: _environment(operator.path, nodes),
    }
    password = secrets.token_hex(32).encode()
    users = f"user default off\nuser admin on #{hash_password(password)} ~* &* +@all\n"
    if configs[0].http:
        metrics_password = secrets.token_hex(32).encode()
        users += f"user metrics on #{hash_password(metrics_password)} +info\n"
        files[operator.metrics_password] = metrics_password + b"\n"
    folders: list[Folder] = [operator]
    for config in configs:
        folders.append(folder := layout.node(config.id))
        node = issue(ca, member=config.id, hosts=member_hosts([config.me.host, config.me.peer_host, *hosts]), days=days)
        files |= {folder.config: _config_file(config), folder.cert: node.cert_pem, folder.key: node.key_pem}
    for each in folders:
        files |= {each.ca_cert: ca.cert_pem, each.password: password + b"\n", each.users: users.encode()}
    refuse_existing([each.path for each in folders])
    for config in configs:
        _refuse_used_directory(config)
    write_files(files | ({} if entry else push_script.missing_files(out)))


def write_chart_values(out: Path, namespace: str, image: str) -> None:
    """Add the values for the Helm chart, which mark the folders as those of pods."""
    values = _CHART_VALUES.format(namespace=json.dumps(namespace), image=json.dumps(image))
    write_files({Layout(out).operator.chart_values: values.encode()})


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
    """Format a member for a `cluster` setting.

    Leave out a default peer port, so that it follows the client port when someone edits that."""
    return str(member).removesuffix(f"/{member.client_port + PEER_PORT_OFFSET}")


def _toml(text: str) -> str:
    """Quote text for TOML. For printable text, a JSON string is also a TOML string."""
    return json.dumps(text, ensure_ascii=False)


def _environment(folder: Path, nodes: str) -> bytes:
    return os.fsencode(_ENVIRONMENT.format(folder=shlex.quote(str(folder.absolute())), nodes=shlex.quote(nodes)))
