"""Prints what `kvnode restore` has restored, so that the operator can check it."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from kvclient.cli.terminal import echo
from kvnode.admin.formatting import count, moment, user_names
from kvnode.admin.history.build import Summary
from kvnode.admin.history.data_dir import DirectoryScan
from kvnode.admin.history.point import NEWEST
from kvnode.admin.restore.newer_writes import NewerWrites
from kvnode.admin.restore.restore import Plan, RestoreRequest, possible_losses
from kvnode.admin.restore.restore_file import NAME, NewCluster
from kvnode.cli.command_line import cluster_arguments, running_command, shell_word
from kvnode.cli.common import warn
from kvnode.cli.inspect_log import entries
from kvnode.config import single_node
from kvnode.config.layers import NOTIFICATIONS
from kvnode.log.record import SEQ_MAX
from kvnode.store import events
from kvnode.store.setting_names import USER, config_in

ENTRY_WIDTH = 160


def print_report(
    heading: str, plan: Plan, summary: Summary, time_ms: int | None, *, is_quorum_lost: bool = False
) -> None:
    for copy in plan.copies:
        echo(_describe_copy(copy))
    echo(heading)
    path = plan.source.path
    source = path.name if isinstance(path, Path) and path.parent.name.startswith(NAME) else path  # a fetched log
    echo(f"{count(summary.keys, 'key')} from {source} at seq {summary.end.seq}, {moment(summary.time_ms)}")
    echo(f"digest {summary.digest}")
    users = [name.removeprefix(USER) for name in summary.settings if name.startswith(USER)]
    echo(f"Cluster users, the newest in the source: {user_names(users) or 'none'}")
    values = dict(config_in(dict(summary.settings)))
    if classes := dict(summary.settings).get(events.SETTING):
        values[NOTIFICATIONS] = classes.decode(errors="replace")
    if settings := [f"{name} = {value}" for name, value in values.items()]:
        echo("\n  ".join(["Cluster settings, which `kvnode config unset` removes:", *settings]))
    if plan.until_seq != SEQ_MAX:
        _print_restore_point(plan, time_ms)
    if is_quorum_lost:
        echo("\nWrites that only the lost members had are missing.")
    elif plan.copies:
        echo(f"\nAll entries up to seq {summary.end.seq} were restored. The following may be missing:")
        echo("\n".join(f"- {loss}" for loss in possible_losses(plan)))


def print_newer_writes(newer: Sequence[NewerWrites], request: RestoreRequest, new: NewCluster) -> None:
    for writes in newer:
        warn(str(writes))
    has_point = request.point != NEWEST
    if not has_point and any(writes.continues_source for writes in newer):
        first = "stop the applications, and " if request.newest else ""
        echo(f"To keep them, {first}run this instead:\n  {running_command(newest=True)}", err=True)
    elif newer:
        source = [str(place) for place in request.sources[:1]]
        point = ["--until-seq", str(new.seq)] if has_point else ["--until-time", "now"]
        other = [] if all(writes.continues_source for writes in newer) else ["--other-cluster"]
        node = new.members[0].client_address if new.member_ids == (single_node.ID,) else None
        command = " ".join(map(shell_word, ["kvnode", "recover", *source, *point, *other, *cluster_arguments(node)]))
        echo(
            f"To keep them, leave their cluster in place or restore that one, and add old keys with:\n  {command}",
            err=True,
        )


def _describe_copy(copy: DirectoryScan) -> str:
    why = f", followed by a gap: {copy.why}" if copy.why else ""
    return f"{copy.path}: node {copy.node_id}, up to seq {copy.end.seq} ({moment(copy.end_ms)}){why}"


def _print_restore_point(plan: Plan, time_ms: int | None) -> None:
    """Print what the operator needs to check that the restore stopped at the intended point."""
    source, record = plan.source, plan.left_out
    echo()
    if time_ms is not None:
        echo(f"--until-time was read as {moment(time_ms)} (UTC).")
    if record is not None:
        entry = entries.line(record, plan.until_seq + 1 - record.first_seq, ENTRY_WIDTH)
        echo(f"First entry left out:\n{entries.HEADING}\n{entry}")
        return
    hint = "" if time_ms is None else " A time without a zone is UTC; add the offset if you meant local time."
    echo(
        f"kvnode: warning: nothing was left out of {source.path}: its usable log ends at seq {source.end.seq}, "
        f"written at {moment(source.end_ms)}.{hint}",
        err=True,
    )
