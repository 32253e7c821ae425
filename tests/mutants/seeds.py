"""Run simulator seeds in order until the first violation: python -m tests.mutants.seeds SEED...

Prints one line of JSON with the number of seeds run and the violation, or null if there was none. This runs as a
separate process so that it imports the mutated copy of the source.
"""

from __future__ import annotations

import json
import signal
import sys
from types import FrameType

from tests.simulation.run import run

SEED_S_MAX = 120
"""A seed normally takes less than a second of CPU time. One that exceeds this limit counts as a violation."""


class Overtime(Exception):
    """A seed exceeded its time limit."""


def main(seeds: list[int]) -> None:
    signal.signal(signal.SIGPROF, _on_alarm)
    violation = None
    done = 0
    while done < len(seeds) and violation is None:
        signal.setitimer(signal.ITIMER_PROF, SEED_S_MAX)
        violation = run(seeds[done], changes=False, feed=False, caches=False).violation
        signal.setitimer(signal.ITIMER_PROF, 0)
        done += 1
    print(json.dumps({"seeds": done, "violation": violation}))


def _on_alarm(number: int, frame: FrameType | None) -> None:
    raise Overtime(f"a seed did not finish within {SEED_S_MAX} s of CPU time")


if __name__ == "__main__":
    main([int(seed) for seed in sys.argv[1:]])
