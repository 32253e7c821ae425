"""The peer messages for killing a script. They need cluster version 4. `run` identifies one call of a script."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ScriptRunning:
    """The leader repeats this while a script can be killed."""

    run: int
    is_function: bool


@dataclass(frozen=True, slots=True)
class KillScript:
    """A follower has checked that its client may kill this run."""

    run: int


@dataclass(frozen=True, slots=True)
class ScriptEnded:
    """The leader reports that a run is over, and whether it was killed."""

    run: int
    was_killed: bool
