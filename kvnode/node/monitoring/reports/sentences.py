"""Turns the events of the server log into the sentences of the timeline.

Safety: a sentence contains only member ids, numbers and fixed text. Fields such as `reason` are left out, because they
can quote paths, keys or values.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import Final

from kvnode.node.disk import disk_health

START: Final = "start"
ELECTION: Final = "election"
CATCH_UP: Final = "catch-up"
REPAIR: Final = "repair"
CHECKPOINT: Final = "checkpoint"
MEMBER: Final = "member"
KINDS: Final = (START, ELECTION, CATCH_UP, REPAIR, CHECKPOINT, MEMBER)

LOG_READ: Final = "log read"
MEMBER_LOST: Final = "member can not be reached"
MEMBER_REACHED: Final = "member reached"
FETCHING_CHECKPOINT: Final = "fetching a checkpoint"
"""The server log appends a reason to this name."""

SENTENCES: Final = {
    LOG_READ: (START, "{me} replayed its log up to seq {last_seq}."),
    "stopping": (START, "{me} began to shut down."),
    "leadership won": (ELECTION, "{me} was elected leader in term {term}."),
    "following": (ELECTION, "{me} follows {leader} in term {term}."),
    "leadership lost": (ELECTION, "{me} is no longer the leader of term {term}."),
    "no majority of members was heard": (ELECTION, "{me} lost its quorum in term {term}."),
    "handing over leadership": (ELECTION, "{me} began to transfer leadership to {to}."),
    "handing over failed": (ELECTION, "{me} could not transfer leadership to {member}."),
    "waiting: there is no leader": (ELECTION, "{me} has had no leader for several seconds."),
    MEMBER_LOST: (MEMBER, "{me} lost its connection to {member}."),
    MEMBER_REACHED: (MEMBER, "{me} is connected to {member} again."),
    "may vote from now on": (MEMBER, "{me} became a voter."),
    "incompatible member": (MEMBER, "{me} refused {member} as incompatible. Its server log has the reason."),
    "cluster version raised": (MEMBER, "{me} is now at cluster version {version}."),
    disk_health.FULL: (MEMBER, "The disk of {me} is full."),
    disk_health.ROOM: (MEMBER, "The disk of {me} has free space again."),
    "caught up": (CATCH_UP, "{me} fetched {entries} ({seqs}) from {from_members}: {bytes} in {ms} ms."),
    "conflicting suffix cut": (CATCH_UP, "{me} discarded {seqs}, which the cluster never committed."),
    FETCHING_CHECKPOINT: (CATCH_UP, "{me} began to fetch a checkpoint at seq {seq} or later."),
    "checkpoint fetched": (CATCH_UP, "{me} fetched the checkpoint at seq {seq} from {from_members}: {bytes}."),
    "checkpoint made": (CHECKPOINT, "{me} wrote a checkpoint at seq {seq}: {bytes}."),
    "no checkpoint was made": (CHECKPOINT, "{me} could not write the checkpoint at seq {seq}."),
    "damage in the data directory": (REPAIR, "{me} found corruption in its data directory."),
    "set aside until the log is healed: asking the other members for the missing records": (
        REPAIR,
        "{me} found corruption in its log and is offline until it has repaired it.",
    ),
    "healed: the log is whole again": (REPAIR, "{me} repaired its log with {entries} from {from_members}."),
    "damage in the log: it is healed while this node serves": (REPAIR, "{me} found corruption in its log at {seqs}."),
    "healed: the records can be read again": (REPAIR, "{me} repaired {seqs} of its log."),
    "records cut off: they are no committed history": (REPAIR, "{me} truncated a corrupt, uncommitted end of its log."),
    "set aside: this log is not the cluster's": (REPAIR, "{me} truncates its diverged log after seq {after_seq}."),
    "histories differ": (REPAIR, "{me} found that its log and that of {member} diverge at seq {seq}."),
    "a checkpoint was damaged: it is made anew": (REPAIR, "{me} rebuilt a corrupt checkpoint."),
    "an older checkpoint is damaged and cannot be rebuilt: deleting it": (
        REPAIR,
        "{me} deleted a corrupt older checkpoint.",
    ),
    "a checkpoint that came is damaged: fetching it again": (REPAIR, "{me} received a corrupt checkpoint."),
    "checkpoints differ: one of these members holds another state": (
        REPAIR,
        "{me} and {member} have different checkpoints at seq {seq}.",
    ),
}
"""Maps the name of an event in the server log to its kind and its sentence."""


def describe(member: str, event: str, fields: Mapping[str, object]) -> tuple[str, str, int, int] | None:
    """Return the kind, the text, and the first and last seq (or 0) of an event. Return None if it is not shown."""
    found = SENTENCES.get(FETCHING_CHECKPOINT if event.startswith(FETCHING_CHECKPOINT) else event)
    if found is None:
        return None
    kind, sentence = found
    from_seq, entries = _number(fields, "from_seq"), _number(fields, "entries")
    to_seq = _number(fields, "to_seq") or _number(fields, "last_seq") or _number(fields, "seq")
    if event == LOG_READ and not to_seq:
        sentence = "{me} has an empty log."
    elif "{entries}" in sentence and not entries:
        if kind == CATCH_UP:
            return None
        sentence = "{me} repaired its log, which lacked no entries."
    words: dict[str, object] = defaultdict(lambda: "?", fields)  # A missing field must not stop the node.
    words["me"] = member
    words["entries"] = "1 entry" if entries == 1 else f"{entries:,} entries"
    words["bytes"] = f"{_number(fields, 'bytes'):,} bytes"
    words["seqs"] = f"seq {to_seq}" if from_seq == to_seq else f"seq {from_seq} to {to_seq}"
    words["from_members"] = str(fields.get("from_members") or "its peers").replace(",", " and ")
    return kind, sentence.format_map(words), from_seq, to_seq


def _number(fields: Mapping[str, object], name: str) -> int:
    value = fields.get(name)
    return value if isinstance(value, int) else 0
