"""The random numbers that a node draws when it starts."""

from __future__ import annotations

from random import Random


class Nonces:
    """The random numbers that a node draws when it starts.

    Counters start at these values, so that a late reply from before a restart cannot match a new request."""

    def __init__(self, random: Random) -> None:
        self.request = random.getrandbits(50)
        self.admission = random.getrandbits(62)
        self.record_fetch = random.getrandbits(48)
        self.comparison = random.getrandbits(62)
        self.checkpoint_fetch = random.getrandbits(48)

    @property
    def cluster_identity(self) -> str:
        """The identity that this node proposes if it leads a cluster that has none."""
        return f"{self.admission:016x}{self.comparison:016x}"
