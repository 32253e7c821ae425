"""The warnings about settings and unfinished upgrades."""

from __future__ import annotations

from collections.abc import Sequence

from kvnode.diagnosis import Fields


def settings_warnings(alive: Sequence[Fields]) -> list[str]:
    lines = [f"On {ids}, {text}. See `kvnode config list`." for text, ids in _by_value(alive, "settings_conflict")]
    lines += [
        f"CONFIG SET has changed {names.replace(',', ', ')} on {ids} until the next restart. Make the change permanent "
        "with `kvnode config set`."
        for names, ids in _by_value(alive, "settings_overridden")
    ]
    current = [member for member in alive if member.get("leader") and not member.get("state")]
    if not lines and len(_by_value(current, "settings_digest")) > 1:
        lines.append("Settings differ between members. `kvnode config list` shows them.")
    return lines


def upgrade_warnings(alive: Sequence[Fields]) -> list[str]:
    version = max((member.get("cluster_version", 0) for member in alive), default=0)
    if any(_holds(member, version) for member in alive):
        return [
            f"The cluster version is held at {version} for an upgrade. Run `kvnode upgrade finish` once all members "
            "are upgraded and you need no rollback."
        ]
    supported = {member.get("cluster_version_supported", 0) for member in alive}
    if len(supported) > 1:
        return [
            "The members run different releases. A minute after the last one is upgraded, a rollback becomes "
            "impossible, unless you run `kvnode upgrade begin` first."
        ]
    return []


def _holds(member: Fields, version: int) -> bool:
    is_logged = "cluster_version_max" in member.get("cluster_settings", "").split(",")
    can_rise = version < member.get("cluster_version_supported", 0)
    return version == member.get("cluster_version_max", -1) and (is_logged or can_rise)


def _by_value(members: Sequence[Fields], field: str) -> list[tuple[str, str]]:
    """Return each nonempty value of a field, with the ids of the members that report it."""
    groups: dict[str, list[str]] = {}
    for member in members:
        if value := member.get(field):
            groups.setdefault(str(value), []).append(member["id"])
    return [(value, ", ".join(ids)) for value, ids in groups.items()]
