"""Describes the changes of cluster users that a restore takes back, because they came after its source."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from kvnode.access.rules import rules_of
from kvnode.admin.formatting import user_names
from kvnode.admin.security.cluster_acl import ClusterAcl
from kvnode.store.setting_names import USER

_ADD = "kvnode user add NAME RULES --replace --password-file FILE"


def lost_user_changes(running: ClusterAcl, settings: Mapping[bytes, bytes]) -> Iterator[str]:
    """Yield a warning for each kind of change that the restore takes back.

    `settings` are those of the restored state."""
    then = {name.removeprefix(USER): rules for name, rules in settings.items() if name.startswith(USER)}
    now = {name: rules_of(user) for name, user in running.users.items() if running.can_remove(name)}
    for names, what, remedy in (
        (now.keys() - then.keys(), "lacks these users", _ADD),
        ({name for name in now if then.get(name, now[name]) != now[name]}, "has older passwords or rules for", _ADD),
        (then.keys() - running.users.keys(), "brings back these removed users", "kvnode user remove NAME"),
    ):
        if names:
            yield f"the restore {what}: {user_names(names)}. Once it serves, run `{remedy}`"
