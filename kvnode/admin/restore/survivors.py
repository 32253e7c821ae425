"""Checks that a quorum is really lost, and collects the logs of the members that are left."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from kvclient.cluster.node_info import NodeInfo, newest_roster
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.directory_info import require_data_directory
from kvnode.admin.errors import OtherCluster, Refusal
from kvnode.admin.history.choose_node import choose_among
from kvnode.admin.history.download import download
from kvnode.admin.history.places import BackupFile, DataDirectory
from kvnode.admin.reporter import Reporter
from kvnode.admin.restore.restore import RestoreRequest
from kvnode.config.members import parse_address
from kvnode.log.files import REAL
from kvnode.log.repair.survey import MetadataFiles


def fetch_logs(
    connector: Connector, answers: Mapping[str, NodeInfo], request: RestoreRequest, work: Path, reporter: Reporter
) -> list[BackupFile]:
    """Return backups of the running nodes, in `work`. `answers` has their INFO raft by address. Raises Failure."""
    copied = set()
    for path in (each.path for each in request.sources if isinstance(each, DataDirectory)):
        require_data_directory(path)
        copied.add(MetadataFiles(REAL, path).whose(None, None)[1])
    logs = [
        fetch_log(connector, address, work / f"survivor {id}", reporter)
        for id, address in choose_logs(answers, {*request.members}, copied).items()
    ]
    if not logs and not request.sources:
        raise Refusal("no survivor has a voter's data; give a backup, or a copy of a learner's data directory")
    return logs


def fetch_log(connector: Connector, address: str, path: Path, reporter: Reporter) -> BackupFile:
    """Download the log of one member, which may differ from the others'.

    Only the records show which entries are committed, and so whether two logs that differ are in conflict."""
    try:
        download(choose_among(connector, [parse_address(address)], reporter), path, reporter, from_oldest=True)
    except OtherCluster as error:
        raise Refusal(
            f"{error}. If a restore is unfinished, stop the node at {address} instead, and add a copy of its data "
            "directory to this command"
        ) from None
    return BackupFile(path, reporter)


def choose_logs(answers: Mapping[str, NodeInfo], survivors: set[str], copied: set[str]) -> dict[str, str]:
    """Return the address of each member whose log must be fetched. Raises Refusal."""
    nodes = {info.node: address for address, info in answers.items() if info.is_ready}
    roster = newest_roster(answers.values())
    voters = set(roster.voters)
    voting = sorted(id for id in voters & nodes.keys() if answers[nodes[id]].may_vote)
    # Unlike a ClusterView, this believes any node that knows a leader, because it only refuses.
    leader = next((info.leader for info in answers.values() if info.leader), "")
    # Safety: The old cluster would go on to acknowledge writes that the restored one lacks.
    if leader or 2 * len(voting) > len(voters):
        why = f"{leader} is the leader" if leader else f"{', '.join(voting)} are running and can vote"
        raise Refusal(
            f"the quorum is not lost: {why}. Nothing was changed. See `kvnode status`, and replace lost machines with "
            "`kvnode member replace`"
        )
    with_data = {id: address for id, address in nodes.items() if id in voters and answers[address].durable_seq}
    unready = {info.node for info in answers.values() if info.node not in roster.gone} - nodes.keys()
    # Safety: Any survivor may be the only one that has the last acknowledged writes.
    if unnamed := ", ".join(sorted((with_data.keys() | unready) - survivors)):
        raise Refusal(f"{unnamed} survived too, and may have later writes; add it to --survivors")
    if silent := ", ".join(sorted(survivors - nodes.keys() - copied)):
        raise Refusal(
            f"cannot read the log of {silent}, which is stopped, not ready or unreachable. Start it, or copy its data "
            "directory to this machine and add the copy to this command. Without a quorum, a node answers only "
            "local users, such as admin"
        )
    # A log cannot be relayed. If a shorter one is newer after all, its member refuses the restore (swap.py).
    direct = {id: address for id, address in with_data.items() if not answers[address].via}
    reached_seq = max((answers[address].durable_seq for address in direct.values()), default=0)
    for id, address in with_data.items():
        if answers[address].durable_seq > reached_seq and id not in copied:
            raise Refusal(f"{id} has a longer log than the members in reach; add a tunnel to it with --node")
    return direct
