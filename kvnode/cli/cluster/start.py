"""`kvnode start`: run one node in the foreground."""

from __future__ import annotations

import errno
import gc
import os
import signal
import sys
import warnings
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

import click

from kvclient.cli.terminal import echo
from kvnode.admin.errors import Refusal
from kvnode.cli.common import cluster_option, config_option, echo_error, ignore_sighup_as_service, warn
from kvnode.cli.setting_options import CommandWithSettings, setting_options
from kvnode.config import single_node
from kvnode.config.config import Config, config_file, load
from kvnode.config.redis_conf import RedisConfError

if TYPE_CHECKING:
    from kvnode.runtime.serve import OnServing


@click.command(cls=CommandWithSettings, short_help="Run one node.")
@click.option("--port", metavar="PORT[/PEERPORT]", help="Run a single node on this loopback port, and print its URL.")
@click.option(
    "--id", "id", metavar="ID", help="This node's member id, one of those in --cluster. Required without --port."
)
@click.option(
    "--data",
    metavar="DIR",
    help="Data directory, created if it does not exist. [default: data/ID; with --port, kvnode-data/single]",
)
@cluster_option
@config_option
@setting_options
def start(file: Path | None, **options: str | None) -> None:
    """Run one node in the foreground until SIGTERM or Ctrl-C.

    \b
      kvnode start --port 6379              a single node, in place of Redis
      kvnode start --id B --data data/B     a member of a cluster

    An option such as --heartbeat-ms can also be set as KVNODE_HEARTBEAT_MS, or as heartbeat_ms in the --config file.
    Options override the environment, which overrides the file. Sizes accept KiB, MiB and GiB. Times accept ms, s, min
    and h. Use the same --cluster on every node of a new cluster. For a node that joins a running cluster,
    `kvnode member add` prints the command.

    \b
    Exit codes:
      0  stopped by SIGTERM or Ctrl-C, or by SIGHUP if it runs in a terminal
      1  fatal error: a bug or a resource limit
      2  could not start: bad configuration, port or data directory
      3  disk I/O error
      4  log entries are lost on every member
      5  the listen address is not available or does not resolve yet
      6  this member was removed from the cluster; do not restart it
    """
    exit_at_signals()
    try:
        config = load(options, os.environ, file, warn)
    except RedisConfError as error:
        echo(error.translation)
        raise Refusal(
            f"{error.file} is a Redis configuration, so no node was started. Its translation is on standard output. "
            "`kvnode redis-server` runs the file as it is."
        ) from None
    on_serving = (lambda node, logger: _announce(config)) if config.is_single else None
    run_node(config, lambda: load(options, os.environ, file), os.environ, on_serving, file=file)


def exit_at_signals() -> None:
    """Until the event loop runs, a signal ends the process at once."""
    ignore_sighup_as_service()
    for number in (signal.SIGTERM, signal.SIGHUP):  # As PID 1, the process would ignore these by default.
        if signal.getsignal(number) == signal.SIG_DFL:
            signal.signal(number, lambda number, frame: os._exit(0))


def run_node(
    config: Config,
    reload: Callable[[], Config],
    environment: Mapping[str, str],
    on_serving: OnServing | None,
    *,
    file: Path | None = None,
    users: bytes = b"",
) -> NoReturn:
    """Serve, and exit with the node's code. `Origin` and `serve` describe the arguments."""
    if config.is_single:
        _refuse_other_cluster(config.data)
    if config.cluster_name.startswith("branch-"):  # The import would slow down every other start.
        from kvnode.admin.branch.folder import protect_old_branch

        protect_old_branch(config.data.absolute().parent)
    sys.stderr = sys.__stderr__ or sys.stderr  # The server log must see write errors to count lost lines.
    if signal.getsignal(signal.SIGINT) != signal.SIG_IGN:  # The event loop installs its own handler later.
        signal.signal(signal.SIGINT, lambda number, frame: os._exit(0))
    # The runtime is imported here so that --help stays fast. Garbage collection would take 10% of the import time.
    gc.disable()
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", module="google_crc32c")  # `serve` logs a more helpful warning.
        from kvnode.runtime.access_files import Origin
        from kvnode.runtime.disk.opening import StartError
        from kvnode.runtime.exit_codes import resource_limit_advice
        from kvnode.runtime.serve import serve
        from kvnode.runtime.server_log import close_log

    gc.freeze()  # The modules stay loaded, so no collection needs to visit them.
    gc.enable()
    origin = Origin(environment, config_file(environment, file), reload, users)
    try:
        code = serve(config, origin, on_serving)
    except StartError as error:
        code = error.exit_code
        echo_error(f"kvnode: {_explain(error, config)}")
    except (MemoryError, OSError, RuntimeError) as error:  # The server log is not set up yet.
        advice = resource_limit_advice(error)
        if not advice:
            raise
        code = 1
        echo_error(f"kvnode: {advice}")
    close_log()
    os._exit(code)  # See `serve`.


def _refuse_other_cluster(data: Path) -> None:
    """Opening the directory checks its owner too, but not the cluster of a member that was added."""
    from kvnode.log.directory import read_identity
    from kvnode.log.errors import LogError
    from kvnode.log.files import REAL
    from kvnode.log.identity import NAME
    from kvnode.log.record import BadRecord

    with suppress(BadRecord, LogError, OSError):  # Opening the directory reports these.
        found = read_identity(REAL, data) if (data / NAME).is_file() else None
        if found and (found.node_id != single_node.ID or found.members not in ((), (single_node.ID,))):
            raise Refusal(
                f"{data} belongs to node {found.node_id}, which was not started with --port. Nothing was changed. "
                f"Choose another --data, or start that node with --id {found.node_id} and its own settings."
            )


def _announce(config: Config) -> bool:
    """Print the URL of a single node. It is all of the standard output, so a script can wait for it."""
    url = f"{'rediss' if config.tls_cert_file else 'redis'}://{config.me.client_address}"
    with suppress(OSError):  # The node serves in any case.
        echo(f"kvnode: the data is in {config.data.absolute()}", err=True)
        echo(f"kvnode: for kvclient and the tools: export KVCLIENT_NODES={url}", err=True)
    with suppress(OSError):
        os.write(1, f"{url}\n".encode())
    return True


def _explain(error: Exception, config: Config) -> str:
    """A node binds its ports before it locks its directory, so starting it twice fails as a port conflict."""
    from kvnode.admin.directory_info import find_holder  # These imports would slow down every start.
    from kvnode.log.directory import LOCK

    is_conflict = isinstance(error.__cause__, OSError) and error.__cause__.errno == errno.EADDRINUSE
    if is_conflict and (holder := find_holder(config.data / LOCK)) is not None:
        return f"a node is already running on {config.data} (process id {holder}); {error}"
    if is_conflict and config.is_single and f":{config.me.peer_port}:" in str(error):
        return f"{error}. That is the node's peer port; choose another with --port {config.me.client_port}/PEERPORT."
    if is_conflict and config.is_single and f":{config.me.client_port}:" in str(error):
        return f"{error}. Stop the program that has the port, such as Redis, or choose another --port."
    return str(error)
