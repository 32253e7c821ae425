"""Turns the events of the server log into the sentences of the timeline.

Safety: a sentence contains only member ids, numbers and fixed text. Fields such as `reason` are left out, because they
can quote paths, keys or values.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import Final

from kvnode import log_events

START: Final = "start"
ELECTION: Final = "election"
CATCH_UP: Final = "catch-up"
REPAIR: Final = "repair"
CHECKPOINT: Final = "checkpoint"
MEMBER: Final = "member"
KINDS: Final = (START, ELECTION, CATCH_UP, REPAIR, CHECKPOINT, MEMBER)


SENTENCES: Final = {
    log_events.LOG_REPLAYED: (START, "{me} replayed its log up to seq {last_seq}."),
    log_events.STOPPING: (START, "{me} began to shut down."),
    log_events.LEADERSHIP_WON: (ELECTION, "{me} was elected leader in term {term}."),
    log_events.FOLLOWING: (ELECTION, "{me} follows {leader} in term {term}."),
    log_events.LEADERSHIP_LOST: (ELECTION, "{me} is no longer the leader of term {term}."),
    log_events.QUORUM_LOST: (ELECTION, "{me} lost its quorum in term {term}."),
    log_events.TRANSFERRING_LEADERSHIP: (ELECTION, "{me} began to transfer leadership to {to}."),
    log_events.TRANSFER_FAILED: (ELECTION, "{me} could not transfer leadership to {member}."),
    log_events.NO_LEADER: (ELECTION, "{me} has had no leader for several seconds."),
    log_events.MEMBER_LOST: (MEMBER, "{me} lost its connection to {member}."),
    log_events.MEMBER_REACHED: (MEMBER, "{me} is connected to {member} again."),
    log_events.BECAME_VOTER: (MEMBER, "{me} became a voter."),
    log_events.MEMBERS_CHANGED: (MEMBER, "{me} changed the members. The voters are now {voters}."),
    log_events.MEMBER_INCOMPATIBLE: (MEMBER, "{me} refused {member} as incompatible. Its server log has the reason."),
    log_events.VERSION_RAISED: (MEMBER, "{me} is now at cluster version {version}."),
    log_events.DISK_FULL: (MEMBER, "The disk of {me} is full."),
    log_events.DISK_HAS_SPACE: (MEMBER, "The disk of {me} has free space again."),
    log_events.CAUGHT_UP: (CATCH_UP, "{me} fetched {entries} ({seqs}) from {from_members}: {bytes} in {ms} ms."),
    log_events.CONFLICT_TRUNCATED: (CATCH_UP, "{me} discarded {seqs}, which the cluster never committed."),
    log_events.FETCHING_CHECKPOINT: (CATCH_UP, "{me} began to fetch a checkpoint at seq {seq} or later."),
    log_events.CHECKPOINT_FETCHED: (CATCH_UP, "{me} fetched the checkpoint at seq {seq} from {from_members}: {bytes}."),
    log_events.CHECKPOINT_MADE: (CHECKPOINT, "{me} wrote a checkpoint at seq {seq}: {bytes}."),
    log_events.CHECKPOINT_FAILED: (CHECKPOINT, "{me} could not write the checkpoint at seq {seq}."),
    log_events.DIRECTORY_CORRUPT: (REPAIR, "{me} found corruption in its data directory."),
    log_events.REPAIR_STARTED: (REPAIR, "{me} found corruption in its log and is offline until it has repaired it."),
    log_events.LOG_REPAIRED: (REPAIR, "{me} repaired its log with {entries} from {from_members}."),
    log_events.RECORDS_CORRUPT: (REPAIR, "{me} found corruption in its log at {seqs}."),
    log_events.RECORDS_REPAIRED: (REPAIR, "{me} repaired {seqs} of its log."),
    log_events.CORRUPT_TAIL_TRUNCATED: (REPAIR, "{me} truncated a corrupt, uncommitted end of its log."),
    log_events.RESYNCING: (REPAIR, "{me} truncates its diverged log after seq {after_seq}."),
    log_events.LOGS_DIVERGE: (REPAIR, "{me} found that its log and that of {member} diverge at seq {seq}."),
    log_events.CHECKPOINT_REBUILT: (REPAIR, "{me} rebuilt a corrupt checkpoint."),
    log_events.OLD_CHECKPOINT_CORRUPT: (REPAIR, "{me} deleted a corrupt older checkpoint."),
    log_events.FETCHED_CHECKPOINT_CORRUPT: (REPAIR, "{me} received a corrupt checkpoint."),
    log_events.CHECKPOINTS_DIFFER: (REPAIR, "{me} and {member} have different checkpoints at seq {seq}."),
}
"""Maps the name of an event in the server log to its kind and its sentence."""


def describe(member: str, event: str, fields: Mapping[str, object]) -> tuple[str, str, int, int] | None:
    """Return the kind, the text, and the first and last seq (or 0) of an event. Return None if it is not shown."""
    found = SENTENCES.get(log_events.FETCHING_CHECKPOINT if event.startswith(log_events.FETCHING_CHECKPOINT) else event)
    if found is None:
        return None
    kind, sentence = found
    from_seq, entries = _number(fields, "from_seq"), _number(fields, "entries")
    to_seq = _number(fields, "to_seq") or _number(fields, "last_seq") or _number(fields, "seq")
    if event == log_events.LOG_REPLAYED and not to_seq:
        sentence = "{me} has an empty log."
    elif event == log_events.MEMBERS_CHANGED and fields.get("removed"):
        sentence = "{me} removed {removed}. The voters are now {voters}."
    elif event == log_events.MEMBERS_CHANGED and fields.get("learner"):
        sentence = "{me} changed the members. {learner} is a learner, and the voters are {voters}."
    elif "{entries}" in sentence and not entries:
        if kind == CATCH_UP:
            return None
        sentence = "{me} repaired its log, which lacked no entries."
    words: dict[str, object] = defaultdict(lambda: "?", fields)  # A missing field must not stop the node.
    words["me"] = member
    words["voters"] = str(words["voters"]).replace(",", ", ")
    words["entries"] = "1 entry" if entries == 1 else f"{entries:,} entries"
    words["bytes"] = f"{_number(fields, 'bytes'):,} bytes"
    words["seqs"] = f"seq {to_seq}" if from_seq == to_seq else f"seq {from_seq} to {to_seq}"
    words["from_members"] = str(fields.get("from_members") or "its peers").replace(",", " and ")
    return kind, sentence.format_map(words), from_seq, to_seq


def _number(fields: Mapping[str, object], name: str) -> int:
    value = fields.get(name)
    return value if isinstance(value, int) else 0
