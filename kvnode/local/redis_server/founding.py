"""Creates the data directory of a node that stands in for Redis.

A temporary node on private ports imports Redis's files, and logs the settings that belong to the cluster. One rename
then puts its directory in place, so no client sees a partial import, and an interrupted start begins again.

Safety: This is the only step in which a flag can declare a cache. Later starts only compare the flags with the log.
"""

from __future__ import annotations

import os
import secrets
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from kvclient import KVClient, KVError, requests
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.formatting import moment
from kvnode.admin.staging import staging_directory
from kvnode.admin.system import REAL_SYSTEM
from kvnode.config import single_node
from kvnode.config.config import MIB, PASSWORD_VARIABLE, Config
from kvnode.config.members import Member
from kvnode.local import processes
from kvnode.local.free_ports import is_taken
from kvnode.local.nodes import NodeProcess, stop_all, with_this_package
from kvnode.local.ports import HOST, reserve_port
from kvnode.local.private_node import PrivateNode, without_production
from kvnode.local.readiness import wait_and_report
from kvnode.local.redis_server.plan import EVENTS, POLICY, Plan
from kvnode.local.redis_server.redis_files import digests
from kvnode.log.directory import CLUSTER_NAME, LOCK, is_ignored_file
from kvnode.log.errors import LogError
from kvnode.log.files import REAL, make_directories, replace_durably
from kvnode.store.setting_names import config_in

_DEFAULTS: Final = {POLICY: "noeviction", EVENTS: ""}
_INHERITED: Final = (
    *("cluster_name", "cluster_version_max", "key_bytes_max", "value_bytes_max", "request_bytes_max"),
    *("output_bytes_max", "segment_bytes"),
)
"""The settings that shape the new log, or limit what it can import. `maxmemory` applies only afterward."""
_FROM_A_SERVER: Final = (
    "Redis's files are unchanged. To copy the data from a running server instead, start Redis on them again, give this "
    "node an empty directory or volume, and run: kvclient import redis://OLD-HOST:6379 --node NEW-HOST:6379 --verify"
)


def prepare_data(plan: Plan, say: Callable[[str], None]) -> None:
    """Make sure that the node will serve the data of Redis's files. Raises Failure."""
    config, names = plan.config, plan.redis_names
    try:
        files = names.files()
        if _has_data(config.data) or config.join or len(config.members) > 1 or not config.is_single:
            _require_imported(config, files)
            return
        if not files:
            names.refuse_other_names()
        make_directories(REAL, config.data.parent)
        if files or any(value != _DEFAULTS[name] for name, value in plan.logged.items()):
            _found(plan, files, say)
        else:
            _record_of(config).unlink(missing_ok=True)
    except OSError as error:
        raise Refusal(f"cannot use {Path(error.filename or config.data).absolute()}: {error.strerror}") from None
    except LogError as error:
        raise Refusal(str(error)) from None


def differences(plan: Plan, settings: Mapping[bytes, bytes]) -> Iterator[dict[str, str]]:
    """Yield the fields of a warning for each flag that differs from the log's `settings`."""
    policy = config_in(settings).get("maxmemory_policy", _DEFAULTS[POLICY])
    found = {POLICY: policy, EVENTS: settings.get(EVENTS.encode(), b"").decode()}
    for name, value in plan.logged.items():
        if value != found[name]:
            advice = f"change the flag, or send: CONFIG SET {name} {shlex.quote(value)}"
            yield {"setting": name, "flag": value, "in_effect": found[name], "advice": advice}


def _has_data(data: Path) -> bool:
    return data.exists() and any(name != LOCK and not is_ignored_file(name) for name in REAL.listdir(data))


def _record_of(config: Config) -> Path:
    """This file lists the digests of Redis's files as they were imported."""
    return config.data.with_name(f"{config.data.name}.imported")


def _require_imported(config: Config, files: list[Path]) -> None:
    """Safety: If Redis has run here again, each side may have writes that the other lacks."""
    record = _record_of(config)
    imported = record.read_text(errors="replace").splitlines() if record.exists() else []
    if new := [path for path, digest in zip(files, digests(files), strict=True) if digest not in imported]:
        again = f"move {config.data.absolute().parent} away" if _has_data(config.data) else "start a single node"
        raise Refusal(
            f"{new[0].absolute()} has not been imported in its present state, so it may have writes that this node "
            f"lacks. To serve Redis's data, {again}. To serve the cluster's data, move away: {_listed(files)}"
        )


def _listed(files: list[Path]) -> str:
    return shlex.join(str(path.absolute()) for path in files)


def _found(plan: Plan, files: list[Path], say: Callable[[str], None]) -> None:
    config = plan.config
    if files and is_taken(config.listen, config.me.client_port):
        raise Refusal(f"port {config.me.client_port} is in use. Stop Redis first, so that its files are final")
    with staging_directory(config.data.absolute()) as staging:
        needed = 2 * sum(path.stat().st_size for path in files)
        if (free := shutil.disk_usage(staging).free) < needed:
            raise Refusal(
                f"the import needs at least {needed // MIB + 1} MiB on the disk of {config.data.absolute()}, for a "
                f"copy of Redis's files and for the log, but {free // MIB} MiB are free"
            )
        imported = digests(files)
        source = plan.redis_names.source(staging) if files else None
        if (name_file := config.data.with_name(CLUSTER_NAME)).exists():  # An earlier restore has named the cluster.
            shutil.copy(name_file, staging)
        with _temporary_node(config, staging, say) as (address, password):
            if source is not None:
                written = moment(int(max(path.stat().st_mtime for path in files) * 1000))
                say(f"importing Redis's {source.name}, last written at {written}; the port opens when that is done")
                _import(source, address, password, staging)
            with KVClient([address], password=password) as client:
                for name, value in plan.logged.items():
                    if value != _DEFAULTS[name]:
                        client.execute(requests.command("CONFIG", "SET", name, value))
                used = client.info("memory")["used_memory_dataset"]
        if files and 0 < config.maxmemory < int(used):  # Safety: An eviction policy could delete jobs that Redis kept.
            raise Refusal(
                f"Redis's data needs {int(used) // MIB + 1}mb in kvnode, so the node would evict keys or refuse writes "
                f"at once. Raise --maxmemory well above that. If it is only a cache, move away: {_listed(files)}"
            )
        if digests(plan.redis_names.files()) != imported:
            raise Refusal("Redis's files changed during the import. Stop the server that writes them, and start again")
        if _has_data(config.data):
            raise Refusal(f"another process has created {config.data.absolute()} meanwhile")
        replace_durably(REAL, _record_of(config), "".join(f"{line}\n" for line in imported).encode())
        (config.data / LOCK).unlink(missing_ok=True)
        REAL.rename(staging / single_node.ID, config.data)
        REAL.fsync_dir(config.data.parent)


@contextmanager
def _temporary_node(config: Config, staging: Path, say: Callable[[str], None]) -> Iterator[tuple[str, str]]:
    """Yield the address and the password of a node whose data is in `staging`."""
    password, log = secrets.token_hex(16), staging / "server.log"
    with ExitStack() as stack:
        member = Member(single_node.ID, HOST, reserve_port(stack), HOST, reserve_port(stack))
        arguments = ["--port", f"{member.client_port}/{member.peer_port}", "--data", str(staging / single_node.ID)]
        arguments += [f"--{name.replace('_', '-')}={getattr(config, name)}" for name in _INHERITED]
        output = stack.enter_context(log.open("wb")).fileno()
        node = NodeProcess(member, arguments, output, without_production(os.environ) | {PASSWORD_VARIABLE: password})
        stack.callback(stop_all, [node])
        no_room = f"the disk of {config.data.absolute()} is too full for the node's log"
        wait_and_report(REAL_SYSTEM, PrivateNode(node, password, log, "the new node", no_room).check_ready, say)
        try:
            yield member.client_address, password
        except KVError as error:
            raise Failure(f"the new node refused a setting: {error}") from None


def _import(source: Path, address: str, password: str, staging: Path) -> None:
    """The copy that kvclient needs is on the node's own disk, because a container may have no other."""
    environment = without_production(os.environ) | {"KVCLIENT_PASSWORD": password, "TMPDIR": str(staging)}
    command = [sys.executable, "-P", "-m", "kvclient", "import", str(source), "--node", address]
    if processes.spawn(command, env=with_this_package(environment), stdin=subprocess.DEVNULL).wait():
        raise Refusal(f"the import is incomplete, so no node was started. {_FROM_A_SERVER}")
