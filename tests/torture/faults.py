"""The faults that the nemesis can inject. Each receives its own random generator and a maximum duration.

A fault does nothing if it has no target, for example when all nodes are down or there is no leader.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any

from tests.support.faults.cluster import EXIT_DISK_FAILED, KILLED
from tests.torture import links, random_corruption

if TYPE_CHECKING:
    from tests.torture.nemesis import Nemesis

Op = Callable[["Nemesis", Random, float], None]

RESTARTS_S = (0.0, 0.1, 0.5, 1.5)
STAGGER_S = 2.0
FLAP_S = 0.1
DELAY_STEP_MS = 100
DELAY_STEP_EVERY_S = 0.12
"""The delay grows gradually, because a leader steps down after an election timeout without messages."""
LOOP_S = (0.05, 0.3, 1.0)


# Processes


def _kill(role: str, nemesis: Nemesis, random: Random, _: float) -> None:
    id = nemesis.pick(random, role)
    if id is not None:
        nemesis.kill(id, restart_s=lambda: random.choice(RESTARTS_S))


def _kill_majority(nemesis: Nemesis, random: Random, _: float) -> None:
    ids = nemesis.cluster.ids
    nemesis.kill(*random.sample(ids, len(ids) // 2 + 1), restart_s=lambda: random.uniform(0, STAGGER_S))


def _kill_all(nemesis: Nemesis, random: Random, _: float) -> None:
    """Kill all nodes and restart them at different times, while clients keep retrying."""
    nemesis.kill(*nemesis.cluster.ids, restart_s=lambda: random.uniform(0, STAGGER_S))


def _crash_loop(nemesis: Nemesis, random: Random, duration_s: float) -> None:
    """Repeatedly kill one node while it replays its log or catches up."""
    id = nemesis.pick(random)
    if id is None:
        return
    left = [random.choice(LOOP_S) for _ in range(round(2 + 2 * duration_s))]

    def again() -> None:
        nemesis.kill(id, restart_s=lambda: 0.0)
        if left:
            nemesis.after(left.pop(), again)

    again()


def _terminate(nemesis: Nemesis, random: Random, _: float) -> None:
    id = nemesis.pick(random)
    if id is not None:
        nemesis.terminate(id)


def _rolling_restart(nemesis: Nemesis, random: Random, _: float) -> None:
    for index, id in enumerate(random.sample(nemesis.cluster.ids, len(nemesis.cluster.ids))):
        nemesis.after(0.8 * index, partial(nemesis.terminate, id))


def _pause(role: str, nemesis: Nemesis, random: Random, duration_s: float) -> None:
    id = nemesis.pick(random, role)
    if id is not None:
        nemesis.pause(id, duration_s)


def _pause_all(nemesis: Nemesis, random: Random, duration_s: float) -> None:
    for id in nemesis.awake:
        nemesis.pause(id, random.uniform(0, duration_s))


# Links


def _partition(shape: Callable[[tuple[str, ...], str], links.Pairs], role: str, **rule: Any) -> Op:
    """Return a fault that applies `rule` to the links that `shape` selects for one node."""

    def op(nemesis: Nemesis, random: Random, duration_s: float) -> None:
        id = nemesis.pick(random, role)
        if id is not None:
            nemesis.add_rule(shape(nemesis.cluster.ids, id), duration_s, **rule)

    return op


def _partial(nemesis: Nemesis, random: Random, duration_s: float) -> None:
    """Partition two nodes from each other only. One of them may be the leader."""
    one = nemesis.pick(random, random.choice(("leader", "any")))
    if one is not None:
        other = random.choice([id for id in nemesis.cluster.ids if id != one])
        nemesis.add_rule(links.between(one, other), duration_s, held=True)


def _halves(nemesis: Nemesis, random: Random, duration_s: float) -> None:
    """Split the nodes into up to three groups, possibly leaving no majority."""
    groups: dict[int, list[str]] = {}
    for id in nemesis.cluster.ids:
        groups.setdefault(random.randrange(3), []).append(id)
    nemesis.add_rule(links.split(*groups.values()), duration_s, held=True)


def _swizzle(nemesis: Nemesis, random: Random, duration_s: float) -> None:
    """Block links one by one, and unblock them in a different order."""
    pairs = random.sample(sorted(nemesis.cluster.links.all), len(nemesis.cluster.links.all) // 2)
    for pair in pairs:
        begins_s = random.uniform(0, duration_s / 2)
        nemesis.after(begins_s, partial(nemesis.add_rule, [pair], random.uniform(0, duration_s - begins_s), held=True))


def _growing_delay(nemesis: Nemesis, random: Random, duration_s: float) -> None:
    """Gradually delay a leader's incoming traffic, then block its outgoing traffic, so that it is deposed unawares."""
    id = nemesis.pick(random, "leader")
    if id is None:
        return
    ids, steps = nemesis.cluster.ids, random.choice((5, 8, 12))
    all_s = steps * DELAY_STEP_EVERY_S + duration_s + 1.0
    for step in range(steps):
        begins_s = step * DELAY_STEP_EVERY_S
        later = partial(nemesis.add_rule, links.towards(ids, id), all_s - begins_s, delay_ms=DELAY_STEP_MS * (step + 1))
        nemesis.after(begins_s, later)
    nemesis.after(
        steps * DELAY_STEP_EVERY_S, partial(nemesis.add_rule, links.away_from(ids, id), duration_s + 1.0, held=True)
    )


def _flap(nemesis: Nemesis, random: Random, duration_s: float) -> None:
    id = nemesis.pick(random)
    if id is None:
        return
    pairs = links.isolate(nemesis.cluster.ids, id)
    for turn in range(int(duration_s / (2 * FLAP_S))):
        nemesis.after(2 * FLAP_S * turn, partial(nemesis.add_rule, pairs, FLAP_S, held=True))


def _degrade(*, all_links: bool = True, **choices: tuple[Any, ...]) -> Op:
    """Return a fault that degrades links, picking each field of the rule from its `choices`."""

    def op(nemesis: Nemesis, random: Random, duration_s: float) -> None:
        pairs = sorted(nemesis.cluster.links.all)
        chosen = pairs if all_links and random.random() < 0.5 else random.sample(pairs, random.randint(1, len(pairs)))
        nemesis.add_rule(chosen, duration_s, **{name: random.choice(values) for name, values in choices.items()})

    return op


def _cut_all(nemesis: Nemesis, random: Random, _: float) -> None:
    nemesis.log(f"{nemesis.cluster.links.cut(nemesis.cluster.links.all)} connections are reset")


def _replay(nemesis: Nemesis, random: Random, _: float) -> None:
    pairs = random.sample(sorted(nemesis.cluster.links.all), 2)
    nemesis.cluster.links.cut(pairs)
    nemesis.after(0.2, lambda: nemesis.log(f"{nemesis.cluster.links.replay(pairs)} old frames are replayed"))


# Clocks and disks


def _clock(nemesis: Nemesis, random: Random, duration_s: float) -> None:
    """Change the offset and rate of one node's wall clock."""
    id = nemesis.pick(random)
    if id is not None:
        offset_ms = random.choice((-1, 1)) * random.choice((500, 10_000, 3_600_000, 86_400_000 * 365))
        nemesis.inject_faults(id, f"clock wall offset_ms={offset_ms} rate={random.choice((0.5, 1, 1, 2))}", duration_s)


def _disk_fails(nemesis: Nemesis, random: Random, duration_s: float) -> None:
    """Make a disk call fail, so that the node exits and is restarted."""
    id = nemesis.pick(random)
    if id is not None and id not in nemesis.corrupted:
        operation = random.choice(("sync", "sync", "fdatasync", "pwrite", "pwrite", "open", "rename", "*"))
        what = random.choice(("EIO", "EIO", "EIO lose", "short={short} EIO", "EROFS"))
        rule = f"{operation} * n={random.randint(1, 20)} {what.format(short=random.randrange(60))}"
        nemesis.inject_faults(id, rule, duration_s, (EXIT_DISK_FAILED,))


def _disk_is_full(nemesis: Nemesis, random: Random, duration_s: float) -> None:
    """Fill one disk, or all but one. Writes to the reserve may fail too.

    One disk is spared because full nodes compact their logs, and the checks need one complete log.
    """
    ids = [id for id in nemesis.cluster.ids if id != nemesis.never_full]
    for id in ids if random.random() < 0.3 else [random.choice(ids)]:
        rules = f"pwrite .log from={random.randint(1, 20)} short={random.randrange(100)} ENOSPC"
        if random.random() < 0.5:
            rules = f"pwrite .log from={random.randint(1, 20)} ENOSPC | open .tmp from=1 ENOSPC"
        nemesis.inject_faults(id, rules, duration_s, (EXIT_DISK_FAILED,))


def _disk_is_slow(nemesis: Nemesis, random: Random, duration_s: float) -> None:
    ids = nemesis.cluster.ids if random.random() < 0.2 else (nemesis.pick(random),)
    delay_ms = random.choice((5, 50, 300, 1500))
    for id in ids:
        if id is not None:
            nemesis.inject_faults(id, f"sync * from=1 delay_ms={delay_ms}", duration_s)


def _lose_power(nemesis: Nemesis, random: Random, duration_s: float) -> None:
    """Crash one node or all nodes at a random disk call, discarding unsynced data."""
    ids = nemesis.cluster.ids if random.random() < 0.4 else (nemesis.pick(random),)
    for id in ids:
        if id is not None and id not in nemesis.corrupted:
            when = random.choice(("before", "after"))
            rule = f"* * n={random.randint(1, 40)} crash={when} lose"
            nemesis.inject_faults(id, rule, duration_s, (KILLED,))


def _cut_power(scope: str, nemesis: Nemesis, random: Random, _: float) -> None:
    """Crash the chosen nodes simultaneously, discarding unsynced data."""
    ids = list(nemesis.cluster.ids)
    count = {"one": 1, "a majority": len(ids) // 2 + 1, "all": len(ids)}[scope]
    hit = [id for id in random.sample(ids, count) if id not in nemesis.corrupted]
    nemesis.kill(*hit, restart_s=lambda: random.choice(RESTARTS_S), number=signal.SIGUSR2)


def _wipe(nemesis: Nemesis, random: Random, _: float) -> None:
    id = random.choice(nemesis.lossy) if nemesis.lossy else None
    if id is not None and nemesis.can_be_spared(id):
        nemesis.kill(id, restart_s=None)
        if nemesis.cluster.data(id).exists():
            nemesis.cluster.wipe(id)
            nemesis.log(f"the directory of {id} is gone")
        nemesis.start_later(id, random.choice(RESTARTS_S))


def _corrupt(nemesis: Nemesis, random: Random, _: float) -> None:
    """Corrupt the files of a stopped node, or of a running node that may be killed shortly afterward."""
    id = random.choice(nemesis.lossy) if nemesis.lossy else None
    if id is None or not nemesis.may_corrupt(id):
        return
    nemesis.corrupted.add(id)
    is_running = random.random() < 0.4 and id in nemesis.awake
    if not is_running:
        nemesis.kill(id, restart_s=None)
    what = random_corruption.corrupt(nemesis.cluster.data(id), random, is_running=is_running)
    nemesis.log(f"the disk of {id}: {what or 'nothing to corrupt'}")
    if not is_running:
        nemesis.start_later(id, random.choice(RESTARTS_S))
    elif random.random() < 0.5:
        nemesis.after(random.choice(RESTARTS_S), partial(nemesis.kill, id, restart_s=lambda: 0.1))


FAULTS: dict[str, Op] = {
    "kill the leader": partial(_kill, "leader"),
    "kill a follower": partial(_kill, "follower"),
    "kill a majority": _kill_majority,
    "kill all": _kill_all,
    "crash loop": _crash_loop,
    "terminate": _terminate,
    "rolling restart": _rolling_restart,
    "pause the leader": partial(_pause, "leader"),
    "pause a follower": partial(_pause, "follower"),
    "pause all": _pause_all,
    "isolate the leader": _partition(links.isolate, "leader", held=True),
    "isolate a follower": _partition(links.isolate, "follower", held=True),
    "deaf": _partition(links.towards, "any", held=True),
    "mute": _partition(links.away_from, "any", held=True),
    "bridge": _partition(links.bridge, "any", held=True),
    "black hole": _partition(links.isolate, "any", black_hole=True),
    "black hole one way": _partition(links.away_from, "any", black_hole=True),
    "refused": _partition(links.towards, "any", refused=True),
    "partial": _partial,
    "halves": _halves,
    "swizzle": _swizzle,
    "flap": _flap,
    "late": _growing_delay,
    "delay": _degrade(delay_ms=(5, 75, 75, 300), jitter_ms=(0, 5, 50, 300)),
    "loss": _degrade(lost=(0.01, 0.1, 0.3)),
    "repeat": _degrade(repeated=(0.05, 0.3), delay_ms=(0, 5)),
    "reorder": _degrade(reordered=(0.1, 0.5), delay_ms=(2, 20), jitter_ms=(0, 5)),
    "narrow": _degrade(bytes_per_second=(32_000, 256_000), all_links=False),
    "cuts in mid-frame": _degrade(cuts=(0.005, 0.05)),
    "cut all": _cut_all,
    "replay": _replay,
    "disk fails": _disk_fails,
    "disk is full": _disk_is_full,
    "disk is slow": _disk_is_slow,
    "lose power at a call": _lose_power,
    "cut the power of one": partial(_cut_power, "one"),
    "cut the power of a majority": partial(_cut_power, "a majority"),
    "cut the power of all": partial(_cut_power, "all"),
    "clock": _clock,
    "wipe": _wipe,
    "rot": _corrupt,
}
