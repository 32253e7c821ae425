"""The output of `kvclient status`: one row per node from INFO raft, followed by a summary of the cluster."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress

from kvclient.advice import Cause
from kvclient.calls import NodeStatus
from kvclient.cli.output import Form, Output
from kvclient.cli.render import printable
from kvclient.cli.terminal import aligned, echo
from kvclient.client import KVClient
from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.strangers import describe_strangers
from kvclient.cluster.view import Answer, ClusterView
from kvclient.diagnosis import common_warnings, queue_warnings, size, why_no_leader
from kvclient.errors import KVError, WrongCluster

_COLUMNS = ("node", "role", "leader", "term", "last_seq", "durable_seq", "commit_seq", "applied_seq", "state")
_STATE_LABELS = {
    "cut off": "no quorum",
    "damage": "corrupt",
    "no vote": "non-voter",
    "set aside": "repairing",
    "strays": "diverged",
}


def state_label(state: str) -> str:
    """Return the `state` field of INFO raft in the terms shown to people. Output for programs keeps the raw values."""
    return ", ".join(_STATE_LABELS.get(part, part) for part in state.split(", "))


def view_of(statuses: Sequence[NodeStatus], pinned: str = "") -> ClusterView:
    return ClusterView.of(map(Answer.of, statuses), pinned, by_majority=True)


def current_members(client: KVClient, statuses: list[NodeStatus]) -> list[NodeStatus]:
    """Bring the statuses of several addresses up to date, if the cluster has changed its members.

    Members that were not named are added. Once all have answered, an address that gave no answer is left out.
    """
    view = view_of(statuses)
    if len(statuses) == 1 or not any(node.members_seq for node in view.nodes):
        return statuses
    # Safety: Unlike the roster, the client knows no addresses behind a proxy, where they must not get the password.
    missing = {str(node) for id, node in client._discovery.addresses.items() if not view.answer_of(id.decode())}
    missing -= {status.node for status in statuses}
    added = client.status(sorted(missing)) if missing else []
    is_complete = all(map(view_of(statuses + added).answer_of, view.roster.addresses))
    return [status for status in statuses if status.fields is not None or not is_complete] + added


def others(client: KVClient, view: ClusterView) -> list[str]:
    """If only one node was queried, return the addresses of the other members."""
    if len(view.answers) > 1:
        return []
    node = view.answers[0].info
    if view.answers[0].problem.cause is Cause.LOADING:
        with suppress(KVError):
            node = NodeInfo.of(client.info("persistence"))  # This section is available while the node is loading.
    return [address for id, address in node.roster.addresses.items() if id != node.node]


def summary(view: ClusterView) -> list[str]:
    """Return the lines below the table, starting with why there is no leader or why writes are rejected."""
    leader = view.leader
    lines = why_no_leader(view.nodes, has_leader=leader is not None)
    if leader and leader.why_no_writes:
        lines.append(f"Writes are refused: {leader.why_no_writes}")
    if (roster := leader.roster if leader else view.roster).learner:
        why = f": {leader.why_not_promoted}" if leader and leader.why_not_promoted else ""
        lines.append(f"Voters: {', '.join(roster.voters)}. {roster.learner} is a learner and does not vote yet{why}.")
    return lines + common_warnings(view) + figures(view)


def figures(view: ClusterView) -> list[str]:
    """Return the last lines of both status commands."""
    main = view.main
    return _usage(main) + _memory_usage(main) + _restorable(main) + _clock_skew(view.nodes) + _versions(view)


def _memory_usage(node: NodeInfo) -> list[str]:
    if not (limit := node.maxmemory_bytes):
        return []
    used = node.dataset_bytes
    cache = f", of which about {size(node.cache_bytes)} is cache" if node.cache_bytes else ""
    return [f"Data: {size(used)} of {size(limit)} maxmemory ({used / limit:.0%}){cache}."]


def _restorable(node: NodeInfo) -> list[str]:
    seq = node.earliest_restorable_seq
    if not seq:
        return []
    seconds, ms = divmod(node.earliest_restorable_ms, 1000)
    when = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))
    return [f"Earliest restorable time at {node.node}: {when}.{ms:03}Z (seq {seq})."]


def _clock_skew(members: Sequence[NodeInfo]) -> list[str]:
    skews = [f"{node.node} {node.clock_skew_ms:+,} ms" for node in members if node.clock_skew_ms is not None]
    return [f"Clock skew: {', '.join(skews)}."] if skews else []


def _versions(view: ClusterView) -> list[str]:
    if not any(node.has_cluster_version for node in view.nodes):
        return []
    version = view.cluster_version
    releases = []
    for node in view.nodes:
        release = f"{node.node} {node.kvnode_version or '0.2.0 or older'}"
        held = node.cluster_version_max
        is_holding = version <= held < node.cluster_version_supported
        releases.append(f"{release} (holds version {held})" if is_holding else release)
    return [f"Cluster version: {version}; kvnode releases: {', '.join(releases)}."]


def _usage(node: NodeInfo) -> list[str]:
    """Return the line with the key count, disk usage and memory usage, if the node reports them."""
    if node.log_bytes is None:
        return []
    checkpoint, log, memory = map(size, (node.checkpoint_bytes, node.log_bytes, node.memory_bytes))
    on_disk = f"log: {log} from seq {node.oldest_seq}; checkpoint: {checkpoint}"
    return [f"Keys: {node.keys:,}; {on_disk}; memory: {memory}."]


def show(statuses: Sequence[NodeStatus], output: Output, pinned: str = "") -> None:
    """Print the statuses as a table, as tab-separated values, or as JSON. Then raise WrongCluster for any stranger."""
    view = view_of(statuses, pinned)
    rows = [["address", *_COLUMNS], *(_row(view, answer) for answer in view.answers)]
    if output.form is Form.JSON:
        output.reply([_object(view, *pair) for pair in zip(view.answers, statuses, strict=True)])
    elif output.form is Form.RAW:
        output.reply(["\t".join(map(printable, row)) for row in rows])
        for line in queue_warnings(view.nodes):
            echo(printable(line), err=True)
    else:
        rows = [[*row[:-1], state_label(row[-1])] if len(row) > 2 else row for row in rows]
        for row, line in zip(rows, aligned(rows), strict=True):
            if len(row) > 2:
                output.text([line])
            else:
                output.error(line)
        output.text(summary(view))
    if view.strangers:
        raise WrongCluster(describe_strangers(view.strangers))


def _object(view: ClusterView, answer: Answer, status: NodeStatus) -> dict[str, object]:
    error = None if answer.info.node else status.error or str(answer.problem)
    return {"address": answer.address, "error": error, **view.fields_of(answer)}


def _row(view: ClusterView, answer: Answer) -> list[str]:
    """Return a node's address and columns, or its address and the error if the query failed."""
    if not answer.info.node:
        return [answer.address, answer.problem]
    values = view.fields_of(answer)
    return [answer.address, *(str(values.get(column, "-")) for column in _COLUMNS)]
