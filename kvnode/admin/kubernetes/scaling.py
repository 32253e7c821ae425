"""Changes the members and the number of pods together."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from kvnode.admin.errors import Refusal
from kvnode.admin.kubernetes.pod_folders import PodFolders
from kvnode.admin.members.changes import MemberSteps
from kvnode.admin.members.history import ended_history


def scale_to(
    replicas: int, root: Path, changes: MemberSteps, push: Callable[[], None], say: Callable[[str], None]
) -> None:
    """Give each of the first `replicas` pods a voter, and remove all other members.

    `push` gives the pods their files, and runs one for each folder."""
    folders, state = PodFolders.read(root), changes.cluster.state()
    numbers = {config.id: number for number, config in folders.configs.items()}
    if missing := state.members.keys() - numbers.keys():
        raise Refusal(f"{root} is outdated, because it has no folder for the member {min(missing)}")

    # Safety: A pod stops only after its member was removed, so the quorum never depends on a missing pod.
    surplus = [id for id, number in numbers.items() if number >= replicas]
    # The leader removes no running voter while another is down or a learner is joining.
    for id in sorted(surplus, key=lambda id: (id in state.roster.voters, id not in state.down, -numbers[id])):
        history = ended_history(changes.cluster.state().infos, id)
        changes.remove(id)
        claim = f"data-{folders.site.pod(numbers[id])}"
        say(f"Removed {id}. Its data stays on the claim {claim} until you delete that.\n{history}")
    changes.finish()
    push()

    for number in range(replicas):
        roster = changes.cluster.state().roster
        new = PodFolders.read(root).member_for(number, roster.removed)
        if new.id not in roster.voters:
            changes.prepare(new, must_resolve=False, may_dial=False)
            push()
            changes.add_learner(new)
            changes.add(new)
            say(f"{new.id} has caught up and votes.")
    say(f"Voters: {', '.join(changes.cluster.state().roster.voters)}.")
