"""Compares the folders of `kvnode init` with the running nodes, to name the next step of an unfinished restore."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from pathlib import Path

from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.view import ClusterView
from kvnode.admin.installation.instructions import shell_path
from kvnode.admin.installation.lineage import Installation
from kvnode.admin.restore.own_archive import archived_end
from kvnode.admin.restore.restore_file import NewCluster, past_restores
from kvnode.log.identity import EMPTY_ORIGIN, restored_seq


def has_run(node: NodeInfo) -> bool:
    """Whether a node's cluster was restored and has had a leader since, so that it is too late for --undo."""
    return 0 < restored_seq(node.origin) < node.durable_seq


def next_step(installation: Installation, view: ClusterView) -> str:
    """Return "" unless a restore or its undo is unfinished. Either cluster's nodes may be the view's strangers."""
    lineage, nodes = installation.lineage, [each.info for each in view.answers if each.info.node]
    past, restore_file = past_restores(installation), installation.operator.restore_file
    files = dict.fromkeys(installation.undone_ids(), restore_file)
    files |= {each.id: path for path, each in past.items() if each.id not in lineage.identities}
    # The restore that the folders describe also replaces those that were abandoned before it.
    replaced = lineage.earlier.union(*(each.replaces for each in past.values() if each.id in lineage.current))
    old, new = ([node for node in nodes if node.cluster_id in ids] for ids in (replaced, lineage.current))
    for id, file in files.items():
        if id not in replaced and (undone := [node for node in nodes if node.cluster_id == id]):
            return _undo_step(undone, file, can_resume=file == restore_file)
    resume = f"`kvnode restore {shell_path(restore_file)}`"
    if len(lineage.current) > 1 and restore_file.exists():
        return f"A restore or its undo has changed only some of the folders. Run {resume}, with or without --undo."
    last = past.get(restore_file)
    if last and last.identity == installation.pin and last.id not in lineage.current:
        return "The undo of a restore was interrupted before it changed env.sh. Run `kvnode restore --undo` again."
    if lineage.earlier and (step := _server_step(installation, last, old, new, resume)):
        return step
    is_source_due = any(each.is_stranger and each.info.cluster_identity == installation.pin for each in view.answers)
    if is_source_due and installation.pin:
        return f"This shell does not name the current cluster. Run `. {shell_path(installation.operator.environment)}`."
    return _unasked_members(installation, view)


def _unasked_members(installation: Installation, view: ClusterView) -> str:
    """Return advice if the folders have members that `kvnode status` did not ask.

    An interrupted replacement of the only member leaves env.sh with an address that no longer answers."""
    own = {config.me.client_address for config in installation.configs.values()}
    unasked = ",".join(sorted(own - {each.address for each in view.answers}))
    if not unasked or not all(each.is_silent and each.address in own for each in view.answers):
        return ""
    return f"The folders have more members. If env.sh lacks them, add {unasked} to KVCLIENT_NODES there."


def _undo_step(undone: Sequence[NodeInfo], file: Path, *, can_resume: bool) -> str:
    """Return the next step for nodes whose restore was undone only in the folders.

    Of an earlier restore, `file` has only the header, with which no further server can be restored."""
    resume = f"`kvnode restore {shell_path(file)}`"
    if any(map(has_run, undone)):
        return f"The restore was undone in the folders, but its cluster has run on {_ids(undone)}. Run {resume}."
    rest = f"or resume the restore with {resume}" if can_resume else f"but with the file {shell_path(file)}"
    return (
        f"The restore was undone in the folders, but not on {_ids(undone)}. Repeat the server's commands with "
        f"--undo there, {rest}."
    )


def _server_step(
    installation: Installation, last: NewCluster | None, old: Sequence[NodeInfo], new: Sequence[NodeInfo], resume: str
) -> str:
    has_file = last is not None and last.id in installation.lineage.current
    if last and has_file and not old and {*last.member_ids} < installation.configs.keys():
        return ""  # Only a cluster that has served can have gained a member.
    how = f"{resume} prints the commands" if has_file else "first prepare it again, because its file is gone"
    if any(map(has_run, new)):
        late = _ids(node for node in old if node.node in installation.configs)
        return late and f"The restored cluster has run, but {late} still has the old one. Restore that server: {how}."
    restored = {node.node for node in new if restored_seq(node.origin)}
    pending = ", ".join(id for id in installation.configs if id not in restored)
    if not pending or not (has_file or restored or old or any(node.origin == EMPTY_ORIGIN for node in new)):
        return ""
    # Safety: The restore file would take members that have lost their disks back to the cluster's first state.
    if archived := archived_end(installation.root, installation.pin):
        return (
            "The restored cluster has served, but no running member has its data. Start its members. If their data is "
            f"lost, run `kvnode restore {shlex.quote(archived[0])}`."
        )
    if old and not new:
        return (
            f"A restore is prepared in the folders, but the old cluster still runs on {_ids(old)}. To go on, restore "
            f"the servers: {how}. If it was practice or a mistake, run `kvnode restore --undo`."
        )
    step = f"Next, stop, restore and start {pending}: {how}."
    if restored or old:
        return f"A restore is unfinished. {step}"
    return (
        f"A restore seems unfinished. {step} If the restored cluster has already served, start its members instead, or "
        "restore its newest data."
    )


def _ids(nodes: Iterable[NodeInfo]) -> str:
    return ", ".join(sorted({node.node for node in nodes}))
