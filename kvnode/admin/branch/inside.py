"""Refuses the tools that would change production although their variables point at a branch."""

from __future__ import annotations

from collections.abc import Mapping

from kvnode.admin.errors import Refusal

INSIDE_VARIABLE = "KVCLIENT_IN_BRANCH"
"""It is set for the command of `kvnode branch`."""
_HARMS = {
    "restore": "it would change the cluster whose files it finds, not the branch",
    "archive": "it would add the branch to a location from which production may be restored",
}


def refuse_inside_branch(tool: str | None, environment: Mapping[str, str]) -> None:
    """Raise Refusal for such a tool in a branch's command.

    Safety: An operator who rehearses in a branch's shell expects that nothing reaches production."""
    if tool in _HARMS and environment.get(INSIDE_VARIABLE):
        raise Refusal(
            f"`kvnode {tool}` does not run inside `kvnode branch`, because {_HARMS[tool]}. Run it outside, or unset "
            f"{INSIDE_VARIABLE}"
        )
