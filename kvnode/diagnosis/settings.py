"""The warnings about settings and unfinished upgrades."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.view import ClusterView


def settings_warnings(view: ClusterView) -> list[str]:
    conflicts = _by_value(view.nodes, lambda member: member.settings_conflict)
    lines = [f"On {ids}, {text}. See `kvnode config list`." for text, ids in conflicts]
    lines += [
        f"CONFIG SET has changed {names} on {ids} until the next restart. Make the change permanent "
        "with `kvnode config set`."
        for names, ids in _by_value(view.nodes, lambda member: ", ".join(member.settings_overridden))
    ]
    current = [each.info for each in view.up if each.info.leader and not view.state_of(each)]
    if not lines and len(_by_value(current, lambda member: member.settings_digest)) > 1:
        lines.append("Settings differ between members. `kvnode config list` shows them.")
    return lines


def upgrade_warnings(view: ClusterView) -> list[str]:
    alive, version = view.nodes, view.cluster_version
    if any(_holds(member, version) for member in alive):
        return [
            f"The cluster version is held at {version} for an upgrade. Run `kvnode upgrade finish` once all members "
            "are upgraded and you need no rollback."
        ]
    supported = {member.cluster_version_supported for member in alive}
    if len(supported) > 1:
        return [
            "The members run different releases. A minute after the last one is upgraded, a rollback becomes "
            "impossible, unless you run `kvnode upgrade begin` first."
        ]
    return []


def _holds(member: NodeInfo, version: int) -> bool:
    is_logged = "cluster_version_max" in member.cluster_settings
    can_rise = version < member.cluster_version_supported
    return version == member.cluster_version_max and (is_logged or can_rise)


def _by_value(members: Sequence[NodeInfo], field: Callable[[NodeInfo], str]) -> list[tuple[str, str]]:
    """Return each nonempty value of a field, with the ids of the members that report it."""
    groups: dict[str, list[str]] = {}
    for member in members:
        if value := field(member):
            groups.setdefault(value, []).append(member.node)
    return [(value, ", ".join(ids)) for value, ids in groups.items()]
