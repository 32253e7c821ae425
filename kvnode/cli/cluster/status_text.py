"""Formats the table, the summary and the JSON object of `kvnode status`."""

from __future__ import annotations

from collections.abc import Sequence

from kvclient.advice import Cause
from kvclient.cli.status import figures, state_label
from kvclient.cli.terminal import aligned, joined, styled
from kvclient.cluster.view import Answer
from kvclient.diagnosis import busy_leaders, why_no_leader
from kvnode.admin.cluster.overview import Overview
from kvnode.admin.status import StatusReport
from kvnode.diagnosis.archive import archive_fields, archive_lines
from kvnode.diagnosis.old_members import old_member_lines, old_members
from kvnode.reply import transferring

HEADER = ("member", "address", "role", "term", "last", "durable", "commit", "applied", "lag", "state")
NUMBERS = range(3, 9)
"""The indexes of the table's columns with numbers."""


def status_object(report: StatusReport) -> dict[str, object]:
    overview = report.overview
    archive = archive_fields(overview.view.main)
    return {
        "leader": overview.leader,
        "why_no_writes": overview.why_no_writes,
        "members": [_member_object(overview, member) for member in overview.view.answers],
        "warnings": report.warnings,
        **({"archive": archive} if archive else {}),
        **({"old_members": [each._asdict() for each in old]} if (old := old_members(overview.view.nodes)) else {}),
        "security_warnings": report.security_warnings,
        "member_warnings": report.member_warnings,
    }


def _member_object(overview: Overview, member: Answer) -> dict[str, object]:
    """A member has the fields of INFO raft and security, or of INFO persistence while it is loading."""
    # The learner may not know its role yet, so `is_learner` comes from the roster.
    flags = {"seen_by": overview.seen_by(member), "is_learner": member.id == overview.view.roster.learner}
    fields = overview.view.fields_of(member)
    return {
        "id": member.id,
        "address": member.address,
        "alive": member.is_up,
        **({} if member.is_up else {"problem": member.problem}),
        **({"denied": True} if member.is_denied else {}),
        **{name: str(value) if name in ("node", "leader") else value for name, value in fields.items()},
        **{name: value for name, value in flags.items() if value},
        "lag": overview.lag_of(member),
    }


def table(overview: Overview) -> str:
    """Format the table, with a header and one row per member."""
    members = overview.view.answers
    header, *lines = aligned([HEADER, *(_row(overview, member) for member in members)], right=NUMBERS)
    rule = "─" * max(map(len, [header, *lines]))
    rows = [styled(line, fg=_color(overview, member)) for line, member in zip(lines, members, strict=True)]
    return joined([header, rule, *rows])


def _row(overview: Overview, member: Answer) -> list[str]:
    node, numbers = member.info, [""] * len(NUMBERS)
    if member.is_up:
        role, lag = node.role, overview.lag_of(member)
        seqs = node.last_seq, node.durable_seq, node.commit_seq, node.applied_seq
        numbers = [*map(str, (node.term, *seqs, "-" if lag is None else lag))]
    elif overview.seen_by(member):
        role = "leader" if member.id == overview.leader else "not asked"
    else:
        role = "no access" if member.is_denied else "-" if node.node or member.is_stranger else "no answer"
    state = overview.view.state_of(member)
    label = "-" if state is None else state_label(state)
    if member.id == overview.view.roster.learner:
        label = label.replace("non-voter", "learner") if state else "learner"
    return [member.id, member.address, role, *numbers, label or "ok"]


def _color(overview: Overview, member: Answer) -> str | None:
    if not _is_running(overview, member) or overview.view.state_of(member):
        return "red"
    return "green" if member.id == overview.leader else None


def _is_running(overview: Overview, member: Answer) -> bool:
    return member.is_up or bool(overview.seen_by(member))


def summary(overview: Overview, warnings: Sequence[str] = (), *, is_restoring: bool = False) -> str:
    """Format the lines below the table: the leader, any problems and `warnings`, and then the size of the data.

    If the operator `is_restoring`, a warning has the next step, which the nodes' own advice would contradict."""
    view, leader, problems = overview.view, overview.leader, overview.problems(with_strangers=not is_restoring)
    if reason := _why_unknown(overview):
        return "\n".join([f"The state of the cluster is unknown, because {reason}.", *problems, *warnings])
    if overview.is_silent:
        advice = "Start the nodes with `kvnode start`, or pass their addresses with --cluster or --node."
        causes = {member.problem.cause for member in view.answers}
        if Cause.OTHER_MEMBER in causes:
            advice = "Correct the ids in the member list, or pass one address with --node."
        elif causes != {Cause.CONNECTION_REFUSED}:
            advice += (
                " Without a quorum, a node answers only local users, such as admin, and a load balancer may drop it."
            )
        return "\n".join(["No member answered, so the state of the cluster is unknown.", *problems, advice, *warnings])
    lines = [_headline(overview)]
    if is_restoring and leader is None:
        return "\n".join([*lines, *problems, *warnings])
    if omitted := overview.omitted:
        lines.append(f"The cluster also has {', '.join(omitted)}. To query all members, pass one address to --node.")
    members = [node for node in view.nodes if node.node not in view.roster.removed]
    lines += why_no_leader(members, has_leader=leader is not None)
    if leader and (why := overview.why_no_writes):
        are_waiting = why.startswith("CLIENT PAUSE") or why == transferring(leader)  # INFO has only this sentence.
        lines.append(f"Writes are {'waiting' if are_waiting else 'refused'}: {why}")
    lines += problems
    silent = [member.id for member in view.answers if not member.info.node and not member.is_denied]
    if not view.up:
        lines.append(f"Start {', '.join(silent)}." if silent else "The nodes will join after loading their logs.")
    elif leader is None and 2 * len(silent) >= len(view.answers) and view.main.last_seq:
        lines.append("If those members are gone for good, restore the cluster as docs/guide/BACKUP.md describes.")
    lines += [*warnings, *old_member_lines(view.nodes)]
    return "\n".join([*lines, *figures(view), *archive_lines(view.main), *_relayed(view.up)])


def _headline(overview: Overview) -> str:
    if overview.leader:
        who = f"{overview.leader} is the leader"
    else:
        who = "The leader is busy" if busy_leaders(overview.view.nodes) else "There is no leader"
    count, denied = _count_up(overview), sum(member.is_denied for member in overview.view.answers)
    return f"{who}; {count}, and no access to {denied} more." if denied else f"{who}; {count}."


def _relayed(members: Sequence[Answer]) -> list[str]:
    routes = {member.id: member.info.via for member in members if member.info.via}
    return [f"{', '.join(routes)} answered through {', '.join(sorted(set(routes.values())))}."] if routes else []


def _count_up(overview: Overview) -> str:
    """Only voters are counted, so that the numbers show whether there is a quorum."""
    members, ids = overview.view.answers, overview.view.roster.voters
    voters = [each for each in members if not ids or each.id in (*ids, "?") or each.is_stranger] or members
    noun = "member" if len(voters) == len(members) else "voter"
    running = sum(_is_running(overview, each) for each in voters)
    return f"{running} of {len(voters)} {noun}{'s' if len(voters) != 1 else ''} up"


def _why_unknown(overview: Overview) -> str:
    """Return why nothing is known about a cluster whose nodes are running, or ""."""
    answers = overview.view.answers
    if overview.is_denied:
        return "no member granted access"
    if overview.view.strangers and all(each.is_stranger or not each.info.node for each in answers):
        return "only nodes of another cluster answered"
    if all(each.problem.cause is Cause.WRONG_PORT for each in answers):
        return "no address is a client port"
    return ""
