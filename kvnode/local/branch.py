"""Runs the node of a branch that kvnode/admin/branch has built."""

from __future__ import annotations

import os
import re
import signal
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager

from kvclient.credentials import PASSWORD_FILE_VARIABLE
from kvclient.identity import IDENTITY_VARIABLE
from kvclient.nodes import DB_VARIABLE, NODES_VARIABLE
from kvnode.admin.branch.build import Branch
from kvnode.admin.branch.folder import PASSWORD, SERVER_LOG, SPACE_ADVICE, start_options
from kvnode.admin.branch.inside import INSIDE_VARIABLE
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.system import REAL_SYSTEM
from kvnode.config import single_node
from kvnode.config.members import Member
from kvnode.config.parsing import clean
from kvnode.local.free_ports import is_taken
from kvnode.local.nodes import NodeProcess, stop_all
from kvnode.local.ports import HOST, reserve_port
from kvnode.local.private_node import PrivateNode, without_production
from kvnode.local.readiness import wait_and_report
from kvnode.log.files import REAL

URL_VARIABLE = "REDIS_URL"
_KEPT_VARIABLES = (DB_VARIABLE, "KVCLIENT_REMOTE_PASSWORD")
"""These neither name a cluster nor give access to one."""


def choose_ports(port: int | None, production: Sequence[Member], reservations: ExitStack) -> Member:
    """Return the node's addresses. The ports of a stopped member are free, but it needs them. Raises Refusal."""
    owners = {each.client_port: each.id for each in production if _is_this_machine(each.host)}
    owners |= {each.peer_port: each.id for each in production if _is_this_machine(each.peer_host)}

    def spare_port() -> int:
        while (found := reserve_port(reservations)) in (*owners, port):
            pass
        return found

    advice = "choose another --port, or omit it to get a free one"
    if port in owners:
        raise Refusal(f"port {port} belongs to member {owners[port]}; {advice}")
    try:
        if port and is_taken(HOST, port):
            raise Refusal(f"port {port} is in use; {advice}")
        return Member(single_node.ID, HOST, port or spare_port(), HOST, spare_port())
    except OSError as error:
        raise Refusal(f"cannot listen on {HOST}: {error.strerror or error}") from None


def _is_this_machine(host: str) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True


@contextmanager
def run_branch(
    branch: Branch, member: Member, say: Callable[[str], None], *, is_temporary: bool
) -> Iterator[PrivateNode]:
    """Yield once the node serves, and stop it afterwards. Raises Failure."""
    arguments = start_options(branch.folder.absolute(), f"{member.client_port}/{member.peer_port}")
    with ExitStack() as stack:
        try:
            log = REAL.create(branch.folder / SERVER_LOG)
            stack.callback(REAL.close, log)
            node = NodeProcess(member, arguments, log, without_production(os.environ))
        except OSError as error:
            raise Failure(f"cannot start the branch's node: {error}") from None
        stack.callback(stop_all, [node], signal.SIGKILL if is_temporary else signal.SIGTERM)
        no_room = f"the disk of {branch.folder} is too full for the node's log; {SPACE_ADVICE}"
        running = PrivateNode(node, branch.password, branch.folder / SERVER_LOG, "the branch's node", no_room)
        wait_and_report(REAL_SYSTEM, running.check_ready, say)
        yield running


def database_of(branch: Branch, *, is_for_command: bool) -> int:
    """Return the database for the branch's URL: the one in production's REDIS_URL, or else the first that has keys.

    A command always gets the former, because it may check that the database is empty, or add a number of its own."""
    url, with_keys = os.environ.get(URL_VARIABLE, ""), branch.counts.databases
    database = _database_in(url)
    return database if database in with_keys or (url and is_for_command) else min(with_keys, default=database)


def _database_in(url: str) -> int:
    """Read the database of any library's URL. As in redis-py, `?db=` overrides the path."""
    address = clean(url).rpartition("@")[2]
    found = re.search(r"[?&]db=([0-9]{1,9})\b", address) or re.search(r"[^/]/([0-9]{1,9})/?(?:$|[?#])", address)
    return int(found[1]) if found else 0


def url_of(branch: Branch, member: Member, database: int) -> str:
    """Return the branch's URL. It names the user, because redis-cli would otherwise send an empty name."""
    return f"redis://default:{branch.password}@{member.client_address}{f'/{database}' if database else ''}"


def command_environment(branch: Branch, member: Member) -> dict[str, str]:
    """Return the command's variables. With the pinned identity, kvclient and the tools refuse every other cluster."""
    environment = without_production(os.environ, _KEPT_VARIABLES)
    if database := _database_in(os.environ.get(NODES_VARIABLE, "")):
        environment[DB_VARIABLE] = str(database)
    return environment | {
        URL_VARIABLE: url_of(branch, member, database_of(branch, is_for_command=True)),
        NODES_VARIABLE: member.client_address,
        PASSWORD_FILE_VARIABLE: str(branch.folder.absolute() / PASSWORD),
        IDENTITY_VARIABLE: branch.identity,
        INSIDE_VARIABLE: "1",
    }


def other_servers(environment: Mapping[str, str]) -> list[str]:
    """Return the variables that would still lead a command to another server, such as CELERY_BROKER_URL."""
    return sorted(
        name
        for name, value in without_production(environment, _KEPT_VARIABLES).items()
        if name != URL_VARIABLE and (name.endswith("REDIS_HOST") or re.match(r"(redis|valkey|sentinel)\S*://", value))
    )
