"""`kvnode cluster`: run all members of a local cluster as child processes.

Each node runs in its own session, so Ctrl-C reaches only this process, which then shuts the nodes down gracefully.
SIGHUP and SIGTERM do the same, and SIGKILL kills the nodes too. A node that exits is reported but not restarted; use
`kvnode start` to restart it.

With --shell, only the shell writes to standard output, so its output can be piped. This command's messages go to
standard error, and the server logs go to files next to the data directories.
"""

from __future__ import annotations

import errno
import os
import shlex
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import cycle
from pathlib import Path
from typing import TYPE_CHECKING, TextIO

import click

from kvclient.cli.security_options import SecurityOptions
from kvclient.cli.streams import exit_if_output_closed
from kvclient.cli.terminal import Escaped, echo, styled
from kvnode.admin.errors import Denied, Refusal
from kvnode.cli.cluster.cluster_access import ClusterAccess, access_options, choose_access
from kvnode.cli.common import INTERRUPTED, cluster_option, config_option, exit_on_signal, warn
from kvnode.config.config import (
    LOG_LEVELS,
    PASSWORD_VARIABLE,
    Config,
    Member,
    has_member_list,
    load,
    load_members,
    parse_http,
    without_ignored,
)
from kvnode.config.members import Address, is_loopback, parse_address
from kvnode.local.free_ports import choose_http_addresses, on_free_ports
from kvnode.local.nodes import STOP_SECONDS_MAX, NodeProcess, stop_all
from kvnode.local.readiness import ExitedError, wait_until_ready

if TYPE_CHECKING:
    from kvnode.admin.members.local import LocalMembers

POLL_SECONDS = 0.05
COLORS = ("cyan", "magenta", "yellow", "green", "blue")


class Node(NodeProcess):
    """A node whose output is copied to `file` (by default, standard output), with `prefix` in front of each line."""

    def __init__(
        self,
        member: Member,
        arguments: Sequence[str],
        prefix: str = "",
        file: TextIO | None = None,
        environment: Mapping[str, str] = os.environ,
    ) -> None:
        super().__init__(member, arguments, subprocess.PIPE, without_ignored(environment))
        self.arguments = arguments
        self._prefix = prefix
        self._file = file
        self._last_line = ""
        self._reader = threading.Thread(target=self._copy_lines, daemon=True)
        self._reader.start()

    def _copy_lines(self) -> None:
        assert self.process.stdout is not None
        with self.process.stdout as output:
            for data in output:
                line = data.decode("utf-8", "replace").rstrip("\r\n")
                self._last_line = click.unstyle(line).strip() or self._last_line
                with suppress(OSError):  # The disk may be full.
                    echo(Escaped(self._prefix + line), file=self._file)  # A node escapes its own output.

    def finish_output(self) -> None:
        """Wait until the remaining output of the exited process has been copied."""
        self._reader.join(timeout=1.0)

    def last_output(self) -> str:
        """Return the last line of output, or the exit status if there was no output."""
        self.finish_output()
        return self._last_line.removeprefix("kvnode: ") or self.exit_status()


@click.command(short_help="Run all members of a local cluster in one terminal.")
@click.option("--data", type=click.Path(path_type=Path), default=Path("data"), show_default=True, metavar="DIR",
              help="Parent of the nodes' data directories, DIR/ID.")  # fmt: skip
@cluster_option
@click.option("--cluster-name", metavar="NAME", help="Name of the cluster, for example the one given to `restore`.")
@config_option
@click.option("--log-level", metavar="LEVEL", help="Server log level: " + ", ".join(LOG_LEVELS) + ".")
@click.option("--http", metavar="HOST:PORT",
              help="Serve the live page, metrics and probes on consecutive ports from this one, such as :8080 for "
              "loopback. A port that is taken is skipped.")  # fmt: skip
@click.option("--shell", is_flag=True, help="Open a kvclient shell. Exiting the shell stops the nodes.")
@access_options
def cluster(
    security: SecurityOptions,
    acl_file: str | None,
    data: Path,
    cluster: str | None,
    cluster_name: str | None,
    file: Path | None,
    log_level: str | None,
    http: str | None,
    shell: bool,
) -> None:
    """Run all members of a local cluster in this terminal until Ctrl-C.

    A node that exits is not restarted. With --shell, the server logs go to DIR/ID.out, and the exit code is that of the
    shell (for piped input, that of the last command). After `kvnode member`, the next run starts the current members
    that have a directory in DIR. With --shell and no member list, the nodes move to other ports if theirs are taken.

    KVNODE_PASSWORD, --password-file or --ask-password sets the default user's password, and the shell logs in with it.
    With an ACL file and --user, the last two give that user's password instead. For TLS, use `kvnode init`.

    \b
    Exit codes:
      0    stopped by Ctrl-C
      1    all nodes exited on their own
      2    invalid configuration, or a node did not start
      130  interrupted by Ctrl-C before the cluster was ready
    """
    local = _find_members(data, cluster, file, may_move=shell)
    members, listed = local.here, ",".join(map(str, local.members))
    elsewhere = [member.id for member in local.members if member not in members]
    if not members:
        raise Refusal(f"the given members were removed, and the cluster is now {listed}")
    if local.join:
        others = f"; start {', '.join(elsewhere)} separately" if elsewhere else ""
        say(f"the members have changed to {', '.join(member.id for member in local.members)}{others}")
    access = choose_access(security, acl_file, file)
    options: dict[str, object] = {"cluster": listed, "cluster_name": cluster_name, "log_level": log_level}
    first_http = _first_http_address(http, options | {"id": members[0].id}, file)
    _check(members, data, options | {"http": "off"}, file)
    http_addresses = choose_http_addresses(first_http, members, say) if first_http else {}
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, exit_on_signal)
    is_default = list(local.members) == list(load_members({}, {}, None))
    arguments = ["--cluster", listed, *access.node_arguments]
    if local.join:
        arguments += ["--join", local.join]
    if cluster_name is not None:
        arguments += ["--cluster-name", cluster_name]
    if file is not None:
        arguments += ["--config", str(file)]
    if log_level is not None:
        arguments += ["--log-level", log_level]
    if shell and _may_show_names(first_http, access, load(options | {"id": members[0].id}, os.environ, file)):
        arguments += ["--http-key-names", "1"]
    if not shell and sys.stdout.isatty():  # The nodes write to pipes, so they cannot detect the terminal.
        arguments += ["--log-format", "text"]
    nodes: list[Node] = []
    try:
        for member, colour in zip(members, cycle(COLORS), strict=False):
            output = (data / f"{member.id}.out").open("a", encoding="utf-8") if shell else None
            prefix = "" if shell else styled(f"{member.id} │ ", fg=colour)
            own = ["--id", member.id, "--data", str(data / member.id)]
            own += ["--http", str(http_addresses.get(member.id, "off"))] if first_http or http is not None else []
            nodes.append(Node(member, own + arguments, prefix, output, access.node_environment))
        say(", ".join(f"{node.id} is process {node.process.pid} on {node.member.client_address}" for node in nodes))
        try:
            say(f"{wait_until_ready(access.connector, nodes, data, say)} is the leader")
        except ExitedError as error:
            exited = next(node for node in nodes if node is error.node)
            raise Refusal(f"{exited.id} did not start: {_with_remedy(exited.last_output())}") from None
        except Denied:
            if shell or not access.connector.is_anonymous:
                raise
            say("the nodes are running; to see the leader here, pass --user and --password-file")
        if http_addresses:
            say(_describe_pages(http_addresses))
        if shell:
            _print_commands(nodes, access, "" if is_default else listed)
        code = _run_shell(nodes, data, access) if shell else _watch(nodes)
    except KeyboardInterrupt:
        code = INTERRUPTED
    finally:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)  # A second Ctrl-C would leave nodes running.
        for id in stop_all(nodes):
            say(f"{id} did not stop within {STOP_SECONDS_MAX:.0f} s and was killed")
        for node in nodes:
            node.finish_output()
    sys.exit(code)


def _find_members(data: Path, cluster: str | None, file: Path | None, *, may_move: bool) -> LocalMembers:
    """Only a cluster with a shell moves to other ports, because a script that starts one expects the default ports."""
    from kvnode.admin.members.local import find_local_members

    given = load_members({"cluster": cluster}, os.environ, file, warn)
    may_move = may_move and not has_member_list({"cluster": cluster}, os.environ, file)
    local = find_local_members(data, given, is_default=may_move)
    if not may_move:
        return local
    from kvnode.admin.directory_info import find_holder  # These imports would slow down every start.
    from kvnode.log.directory import LOCK

    for member in local.here:
        if holder := find_holder(data / member.id / LOCK):
            raise Refusal(
                f"a node is already running on {data / member.id} (process id {holder}). If the cluster runs in "
                "another terminal, use the commands that it has printed. Otherwise stop that process"
            )
    if local.here != local.members:
        return local  # A member that runs apart would not find the others at new ports.
    members = on_free_ports(local.members, say)
    return replace(local, members=members, here=members)


def say(text: str) -> None:
    """Print a message from this command, styled differently from the nodes' output."""
    echo(styled(f"kvnode: {text}", dim=True), err=True)


def _with_remedy(failure: str) -> str:
    if not failure.endswith(os.strerror(errno.EADDRINUSE)):
        return failure
    return (
        f"{failure}. If a node from an earlier run still has the port, stop it; its process ID is in the file `lock` "
        "of its data directory. Otherwise choose other ports with --cluster or KVNODE_CLUSTER."
    )


def _first_http_address(option: str | None, options: dict[str, object], file: Path | None) -> str:
    """Return the address from --http, or else from the environment or the config file. It is "" if HTTP is off."""
    if option is None:
        return load(options, os.environ, file).http
    try:
        return parse_http(option)
    except ValueError as error:
        raise Refusal(f"--http: {error}") from None


def _may_show_names(http: str, access: ClusterAccess, config: Config) -> bool:
    """Whether only this machine can open the live page, where anybody can read the keys without a password anyway."""
    is_open = access.connector.is_anonymous and not config.acl_file and "--acl-file" not in access.node_arguments
    is_local = bool(http) and is_loopback(parse_address(http).host)
    return is_open and is_local and "http_key_names" not in config.layers.given


def _check(members: Sequence[Member], data: Path, options: dict[str, object], file: Path | None) -> None:
    """Validate every node's configuration. This reports an error once instead of per node."""
    for member in members:
        load(options | {"id": member.id, "data": data / member.id}, os.environ, file, warn)
    try:
        data.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise Refusal(f"cannot use the data directory {data}: {error.strerror}") from None


def _watch(nodes: Sequence[Node]) -> int:
    """Report each node that exits, until none is left or Ctrl-C is pressed. Return the exit code."""
    running = list(nodes)
    while running:
        exit_if_output_closed()
        for node in [node for node in running if not node.is_running()]:
            running.remove(node)
            node.finish_output()
            say(f"{node.id} {node.exit_status()}")
        try:
            time.sleep(POLL_SECONDS)
        except KeyboardInterrupt:
            return 0  # Ctrl-C is the normal way to stop the cluster.
    return 1


def _print_commands(nodes: Sequence[Node], access: ClusterAccess, members: str) -> None:
    """`members` is the member list, or "" if it is the default."""
    address = ["--node", nodes[0].member.client_address] if members else []
    say(f"from another terminal: {shlex.join([_program('kvclient'), *address, *access.client_arguments, 'shell'])}")
    if members:
        say(f"for the other commands, first run: export KVNODE_CLUSTER={shlex.quote(members)}")
    example = nodes[len(nodes) // 2]
    options = dict(zip(example.arguments[::2], example.arguments[1::2], strict=True))
    words = [word for pair in options.items() if members or pair[0] != "--cluster" for word in pair]
    password = f"{PASSWORD_VARIABLE}=... " if PASSWORD_VARIABLE in access.node_environment else ""
    say(f"if you kill {example.id}, restart it with: {password}{shlex.join([_program('kvnode'), 'start', *words])}")


def _program(name: str) -> str:
    return name if shutil.which(name) else os.path.relpath(Path(sys.executable).with_name(name))


def _run_shell(nodes: Sequence[Node], data: Path, access: ClusterAccess) -> int:
    say(f"server logs are in {data}{os.sep}{{{','.join(node.id for node in nodes)}}}.out")
    addresses = [word for node in nodes for word in ("--node", node.member.client_address)]
    arguments = [sys.executable, "-P", "-m", "kvclient", "shell", *addresses]
    # The shell uses Ctrl-C to cancel a line. Ignore it here with a handler, because the shell would inherit SIG_IGN.
    signal.signal(signal.SIGINT, lambda number, frame: None)
    shell = subprocess.Popen(arguments, env=access.shell_environment)
    try:
        return_code = shell.wait()
    finally:
        if shell.poll() is None:
            shell.terminate()
            shell.wait()
    return return_code if return_code >= 0 else 128 - return_code


def _describe_pages(addresses: dict[str, Address]) -> str:
    """Name every node's URL, because any of the nodes may be the one that gets killed."""
    first, *others = [f"http://{_for_browser(address)}/ ({id})" for id, address in addresses.items()]
    return f"live page: {first}" + (f", also at {', '.join(others)}" if others else "")


def _for_browser(address: Address) -> Address:
    return Address("127.0.0.1", address.port) if address.host in ("0.0.0.0", "::") else address
