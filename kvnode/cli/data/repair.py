"""The implementation of `kvnode repair`: fill the gaps in a stopped node's log with records from running members."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from kvclient.cli.terminal import echo
from kvnode.admin.directory_info import find_holder, require_data_directory
from kvnode.admin.offline_repair import RecordsUnavailableError, Repair, Source
from kvnode.admin.records_client import ClientPort, RecordsError
from kvnode.cli.common import Failure, Refusal, warn_if_not_owner
from kvnode.cli.connecting import Connector, Denied, NoAnswer
from kvnode.cli.inspect_log.views import count
from kvnode.cli.progress import Bar
from kvnode.config.config import PEER_PORT_OFFSET
from kvnode.config.members import Address
from kvnode.log.directory import LOCK, check_file_types, owners, read_identity, segment_paths
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.identity import Identity
from kvnode.log.record import BadRecord
from kvnode.log.repair.damaged import DamagedLog

INFO_S = 2.0


def repair_log(connector: Connector, data: Path, addresses: Sequence[Address]) -> None:
    """Repair as many gaps as possible and print the result.

    Raises Refusal if the repair cannot start, or Failure after a disk error.
    """
    with ExitStack() as stack:
        try:
            require_data_directory(data)
            check_file_types(REAL, data)
            whose = _read_owner(data)
            if (holder := find_holder(data / LOCK)) is not None:  # `DamagedLog.open` takes the lock later.
                raise Refusal(
                    f"{data} is in use by process {holder}: node {whose.node_id} is running. A node repairs its log "
                    "automatically; to repair it manually, stop the node first."
                )
            sources = _reach(connector, addresses, whose)
            for source in sources:
                stack.callback(source.close)
            size = sum(path.stat().st_size for _, path in segment_paths(REAL, data))
            with Bar("reading", size) as report:
                log = DamagedLog.open(
                    data,
                    cluster_id=whose.cluster_id,
                    node_id=whose.node_id,
                    members=whose.members,
                    progress=report.of,
                )
        except LogError as error:
            raise Refusal(str(error)) from None
        except OSError as error:
            raise Refusal(f"cannot read {error.filename or data}: {error.strerror}.") from None
        stack.callback(log.close)
        holes = log.holes
        what = f"{count(len(holes), 'range')} to repair" if holes else "nothing to fetch"
        echo("\n  ".join([f"{data}: node {whose.node_id}, {what}", *map(str, holes)]))
        missing = sum(len(range(hole.first_seq, hole.last_seq + 1)) for hole in holes)
        # Estimate the total from the average size of the readable entries.
        with Bar("fetching", size * missing // max(log.last_seq - missing, 1)) as report:
            work = Repair(log, sources, report)
            try:
                work.run()
            except RecordsUnavailableError as error:
                report.hide()
                echo(f"kvnode: {error}", err=True)
            except LogError as error:
                raise Failure(str(error)) from None
        _print_result(work, len(holes))
        if work.closed:
            warn_if_not_owner(data)


def _read_owner(data: Path) -> Identity:
    """Return the node metadata. If `identity` is unreadable, use the segment headers. Raises Refusal or LogError."""
    try:
        return read_identity(REAL, data)
    except BadRecord as bad:
        found = set(owners(REAL, data))
        if len(found) != 1:
            raise Refusal(
                f"{data}: the identity file cannot be read ({bad.reason}), and the segments do not identify one node."
            ) from None
        return Identity(*found.pop(), members=(), may_vote=False)


def _reach(connector: Connector, addresses: Sequence[Address], whose: Identity) -> list[Source]:
    """Connect to the members and report those that are unreachable. Raises Refusal if all are."""
    tls = connector.peer_context()
    sources = []
    problems = []
    for address in addresses:
        try:
            try:
                sources.append(Source(address, whose, tls))
            except ClientPort:
                peer = Address(address.host, _peer_port(connector, address))
                echo(f"kvnode: {address} is a client port; using the peer port {peer} instead", err=True)
                sources.append(Source(peer, whose, tls))
        except RecordsError as error:
            advice = connector.peer_advice(str(error), f"the certificate of member {whose.node_id}")
            problems.append(f"{error}. {advice}" if advice else str(error))
    if not sources:
        raise Refusal("; ".join(problems))
    for problem in problems:
        echo(f"kvnode: {problem}", err=True)
    return sources


def _peer_port(connector: Connector, address: Address) -> int:
    """Return the peer port of the node with this client address, or the default if the node does not report it."""
    try:
        return int(connector.info(str(address), "server raft", INFO_S)["peer_port"])
    except Denied as error:
        echo(f"kvnode: cannot ask for the peer port of {error.message}", err=True)
    except (NoAnswer, LookupError, ValueError):
        pass
    return address.port + PEER_PORT_OFFSET


def _print_result(work: Repair, holes: int) -> None:
    if not holes:
        return
    given = [f"{count(number, 'entry', 'entries')} from {member}" for member, number in work.given.items()]
    fetched = f": {', '.join(given)}, {count(work.bytes, 'byte')}" if given else ""
    echo(f"repaired {len(work.closed):,} of {count(holes, 'range')}{fetched}")
