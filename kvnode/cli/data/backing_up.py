"""The implementation of `kvnode backup`: read a data directory or fetch from a running node."""

from __future__ import annotations

import os
import ssl
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from kvclient import KVError
from kvclient.cli.terminal import echo
from kvclient.requests import command, dbsize
from kvnode.admin.backup.build import summarize, write_backup
from kvnode.admin.backup.data_dir import read_copy
from kvnode.admin.backup.download import Members, fetch_backup
from kvnode.admin.backup.file import BackupWriter, read_backup
from kvnode.admin.directory_info import require_data_directory
from kvnode.admin.records_client import HandshakeRefused, RecordsClient, RecordsError, Refused
from kvnode.cli.common import Failure, Refusal, warn
from kvnode.cli.connecting import Connector, Denied, NoAnswer
from kvnode.cli.data.backup_file import describe_backup, path_of, refuse_bad_target, staging_directory
from kvnode.cli.data.backup_replacing import publish
from kvnode.cli.progress import Bar
from kvnode.config.config import parse_address, parse_members
from kvnode.config.members import Address, Member
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.identity import cluster_id
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord

REQUEST_TIMEOUT_S = 5.0
NICENESS = 10
CERTIFICATE = "a backup or member certificate"
TRIES = 3
"""The number of attempts if a running node deletes files or changes its term during a read."""


def back_up_directory(directory: Path, file: str, *, with_log: bool, replace: bool) -> None:
    """Raises Refusal if the backup cannot start, or Failure if it fails later."""
    _refuse_bad_file(file)
    _back_up(Connector(), directory, file, with_log=with_log, replace=replace)


def back_up_cluster(
    connector: Connector, addresses: Sequence[Address], file: str, *, with_log: bool, replace: bool
) -> None:
    """Back up through the first of `addresses` that can provide a backup. Raises Refusal or Failure."""
    _refuse_bad_file(file)
    problems = []
    for address in addresses:
        try:
            node = _choose_node(connector, address)
        except Refusal as error:
            problems.append(error.message)
        else:
            _back_up(connector, node, file, with_log=with_log, replace=replace)
            return
    raise Refusal("\nkvnode: ".join(dict.fromkeys(problems)))


def _refuse_bad_file(file: str) -> None:
    if file == "-" or (file.endswith("/") and not Path(file).is_dir()):
        raise Refusal(f"{file}: expected a file name for the backup")
    refuse_bad_target(path_of(file))


def _back_up(connector: Connector, source: Path | Node, file: str, *, with_log: bool, replace: bool) -> None:
    node = source if isinstance(source, Node) else None
    with suppress(OSError):  # Give priority to any nodes on this machine.
        os.nice(NICENESS)
    target = path_of(file).resolve()
    try:
        with staging_directory(target) as place:
            made = place / "backup"
            if isinstance(source, Path):
                _read(source, made, with_log=with_log)
            else:
                _fetch(source, made, place / "fetched", with_log=with_log)
            with Bar("verifying", made.stat().st_size) as report:
                summary = summarize(REAL, made, made, report.add)
            kept = publish(made, target, replace=replace, is_leaderless=node is not None and not node.is_committed)
    except LogError as error:
        raise Refusal(str(error)) from None
    except (BadRecord, RecordsError) as error:
        if isinstance(error, Refused) and (advice := connector.peer_advice(str(error), CERTIFICATE)):
            raise Refusal(f"{error}. {advice}") from None
        raise Failure(f"backup failed: {error}") from None
    except OSError as error:
        raise Failure(f"backup failed: {error.filename or target}: {error.strerror or error}") from None
    echo(describe_backup(summary, path_of(file), kept))
    if node and summary.log and 0 < node.restorable_seq < summary.log[0] - 1:
        warn(
            f"the backup can be restored only from seq {summary.log[0] - 1}, although the node reported seq "
            f"{node.restorable_seq}. If you need the earlier entries, try again or back up a data directory"
        )


# A data directory


def _read(directory: Path, made: Path, *, with_log: bool) -> None:
    require_data_directory(directory)
    for tries_left in reversed(range(TRIES)):
        try:
            with Bar("reading", 0) as report:
                copy = read_copy(REAL, directory, progress=report.of, from_oldest=with_log)
            with Bar("saving", copy.source.size) as report:
                write_backup(REAL, made, copy.source, with_log=with_log, report=report.add)
        except (BadRecord, FileNotFoundError):
            if not tries_left:
                raise
        else:
            break
    if copy.why:
        echo(
            f"kvnode: the backup ends at seq {copy.source.end.seq} because {directory} has a gap: {copy.why}. Other "
            "members may have later entries",
            err=True,
        )


# A running node


@dataclass(frozen=True, slots=True)
class Node:
    """The peer addresses to fetch from, and the arguments for `fetch_backup`."""

    addresses: tuple[Address, ...]
    cluster_id: str
    target: RecordEnd
    is_committed: bool
    has_all: bool
    restorable_seq: int
    tls: ssl.SSLContext | None


def _choose_node(connector: Connector, address: Address) -> Node:
    """Choose the node to back up: the one at `address`, or another member if only that one is up to date."""
    name = str(address)
    try:
        fields, warning = _info_after_read(connector, name)
        cluster_name = _ask_cluster_name(connector, name)
    except (NoAnswer, KVError) as error:
        _refuse_peer_port(address)
        raise Refusal(f"{name}: {str(error).rpartition(f'{name}: ')[2]}") from None
    if "commit_seq" not in fields:
        raise Refusal(f"{name} is not ready ({fields.get('state', 'starting')}); wait or use another member")
    if "checkpoint_seq" not in fields:
        version = fields.get("kvnode_version", "an earlier version")
        raise Refusal(f"{name} runs kvnode {version}, which cannot serve backups; back up its data directory")
    members = parse_members(str(fields["members"]))
    if warning and (serving := _find_serving_member(connector, members, fields, cluster_name)):
        address, fields = serving
        warning = ""
        echo(f"kvnode: {name} cannot confirm that it is up to date, so the backup comes from {address}", err=True)
    if warning and fields.get("leader", "") not in ("", fields["node"]):
        raise Refusal(
            f"{name} cannot confirm that it is up to date, and no other member responds; "
            f"use the leader ({fields['leader']}) or try again later"
        )
    if warning:
        echo(f"kvnode: {warning}", err=True)
    return _plan_fetch(address, fields, cluster_name, _peer_tls(connector, address, fields), is_committed=not warning)


def _peer_tls(connector: Connector, address: Address, fields: dict[str, str | int]) -> ssl.SSLContext | None:
    """Return the TLS context for the peer ports. Raises Refusal if the node needs a certificate that was not given."""
    if not connector.has_certificate and fields.get("tls_peers") == "required":
        problem = f"the peer port of {address} requires TLS"
        raise Refusal(f"{problem}. {connector.peer_advice(problem, CERTIFICATE)}")
    return connector.peer_context()


def _plan_fetch(
    address: Address, fields: dict[str, str | int], cluster_name: str, tls: ssl.SSLContext | None, *, is_committed: bool
) -> Node:
    """Use a node's INFO to decide where the backup ends and which members may supply it."""
    members = parse_members(str(fields["members"]))
    others = [Address(each.peer_host, each.peer_port) for each in members if each.id != fields["node"]]
    if not is_committed:
        # Safety: the end of this node's log may be uncommitted, so no other member can stand in for it.
        target, others = RecordEnd(int(fields["durable_seq"])), []
    else:
        target = RecordEnd(int(fields["applied_seq"]), int(fields["term"]), int(str(fields["log_checksum"]), 16))
    return Node(
        (Address(address.host, int(fields["peer_port"])), *others),
        cluster_id([each.id for each in members], cluster_name),
        target,
        is_committed,
        fields["oldest_seq"] == 1,
        int(fields.get("earliest_restorable_seq", 0)),
        tls,
    )


def _find_serving_member(
    connector: Connector, members: Sequence[Member], asked: dict[str, str | int], cluster_name: str
) -> tuple[Address, dict[str, str | int]] | None:
    """Return the address and INFO of another member that answers a linearizable read, if there is one."""
    for member in members:
        name = member.client_address
        with suppress(NoAnswer, Denied, KVError):
            if member.id == asked["node"] or not connector.info(name, "server raft", REQUEST_TIMEOUT_S).get("leader"):
                continue
            fields, warning = _info_after_read(connector, name)
            found = fields["node"], fields.get("members"), _ask_cluster_name(connector, name)
            if not warning and found == (member.id, asked["members"], cluster_name) and "checkpoint_seq" in fields:
                return parse_address(name), fields
    return None


def _info_after_read(connector: Connector, name: str) -> tuple[dict[str, str | int], str]:
    """Return the node's INFO after a linearizable read, and a warning if the read failed.

    A leader confirms reads only after it has committed in its term. So if the term and the process are the same before
    and after the read, the last applied record has that term, and no write acknowledged earlier comes after it.
    """
    fields = connector.info(name, "server raft", REQUEST_TIMEOUT_S)
    for _ in range(TRIES):
        warning = _read_once(connector, name)
        before, fields = fields, connector.info(name, "server persistence raft security", REQUEST_TIMEOUT_S)
        if warning or all(before.get(field) == fields.get(field) for field in ("node", "process_id", "term")):
            return fields, warning
    raise NoAnswer("the leader or the node at this address keeps changing; try again")


def _read_once(connector: Connector, name: str) -> str:
    """Send a linearizable read, after which the node has applied all earlier acknowledged writes.

    Return "" on success, or a warning if the read fails, for example because there is no leader.

    Safety: A denied read raises Denied. As a mere warning, it would give a backup that may lack acknowledged writes.
    """
    try:
        connector.execute(name, dbsize(), REQUEST_TIMEOUT_S)
    except KVError as error:
        reason = error.text.rpartition(f"{name}: ")[2]
        return f"backing up the log of {name}, which may lack some acknowledged writes ({reason})"
    return ""


def _ask_cluster_name(connector: Connector, address: str) -> str:
    reply = connector.execute(address, command("CONFIG", "GET", "cluster_name"), REQUEST_TIMEOUT_S)
    name = reply.get(b"cluster_name", b"") if isinstance(reply, dict) else b"".join(reply[1:])
    return str(name, "utf-8", "surrogateescape")


def _refuse_peer_port(address: Address) -> None:
    """Raise Refusal if `address` is a node's peer port. Releases before 0.3.0 do not report this themselves."""
    try:
        RecordsClient(address, "?", "").close()
    except HandshakeRefused:
        raise Refusal(f"{address} is a peer port; use the node's client port") from None
    except RecordsError:
        pass


def _fetch(node: Node, made: Path, fetched: Path, *, with_log: bool) -> None:
    path = made if with_log else fetched
    fd = REAL.create(path)

    def begin() -> BackupWriter:
        REAL.truncate(fd, 0)
        return BackupWriter(REAL, path, fd)

    try:
        with closing(Members(node.addresses, node.cluster_id, node.tls)) as members, Bar("fetching", 0) as report:
            about = {"from_oldest": with_log, "has_all": node.has_all, "is_committed": node.is_committed}
            fetch_backup(members, begin, node.target, restorable_seq=node.restorable_seq, report=report.of, **about)
        REAL.fsync(fd)
    finally:
        REAL.close(fd)
    if not with_log:
        source = read_backup(REAL, path)
        with Bar("saving", source.size) as report:
            write_backup(REAL, made, source, with_log=False, report=report.add)
