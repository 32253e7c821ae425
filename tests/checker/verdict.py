"""The result of checking a history."""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple


class Outcome(Enum):
    LINEARIZABLE = "linearizable"
    NOT_LINEARIZABLE = "not linearizable"
    UNDECIDED = "undecided"


class Verdict(NamedTuple):
    """An outcome, with an explanation unless it is linearizable. An undecided outcome counts as a failure."""

    outcome: Outcome
    text: str = ""

    @property
    def is_linearizable(self) -> bool:
        return self.outcome is Outcome.LINEARIZABLE

    def __str__(self) -> str:
        return f"{self.outcome.value}: {self.text}" if self.text else self.outcome.value


LINEARIZABLE = Verdict(Outcome.LINEARIZABLE)


def verdict_from(faults: list[str]) -> Verdict:
    """Return LINEARIZABLE if there are no faults, and otherwise a verdict that lists them."""
    return Verdict(Outcome.NOT_LINEARIZABLE, "\n".join(faults)) if faults else LINEARIZABLE
