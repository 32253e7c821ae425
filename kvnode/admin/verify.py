"""Checks a data directory or a backup file, and builds the JSON report of `kvnode verify`.

A directory's report has named checks, ranges of entries, and what `kvnode start` would do. WARNING means that the node
fixes the problem at startup or that an operator should take a look. FAILURE means that data is corrupt or missing.
"""

from __future__ import annotations

import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import chain, groupby
from pathlib import Path
from typing import Any

from kvnode.admin.directory_info import DirectoryInfo, inspect_directory, require_data_directory
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.formatting import count, named
from kvnode.admin.history.build import summarize
from kvnode.admin.history.data_dir import read_membership
from kvnode.admin.logged_members import membership_object, why_no_voter
from kvnode.admin.reporter import Reporter
from kvnode.log.backup_format import is_backup
from kvnode.log.checkpoint import blocks, checkpoint_path, checkpoint_seqs, key_entries, place_of
from kvnode.log.damage import FAILURE, WARNING, Damage
from kvnode.log.directory import check_file_types
from kvnode.log.errors import LogError
from kvnode.log.files import REAL
from kvnode.log.history import segments_before
from kvnode.log.record import BadRecord
from kvnode.log.repair.survey import Outcome, Survey
from kvnode.log.repair.survey import survey as survey_log
from kvnode.log.segment import first_seq_of
from kvnode.membership import Membership

OK = "OK"
STATUSES = (OK, WARNING, FAILURE)
"""Ordered from best to worst."""

Place = dict[str, Any]
"""A range of entries or a finding, in JSON form.

`last_seq` is None if the end is unknown, and `first_seq - 1` if no entry is affected.
"""


def seems_backup(path: Path) -> bool:
    """Whether `path` is a backup file, even a corrupt one."""
    try:
        return path.is_file() and is_backup(REAL, path.resolve())
    except OSError:
        return False


def verify_backup(path: Path, reporter: Reporter) -> dict[str, Any]:
    """Return the report on a backup file. Raises Refusal or Failure if it cannot be read."""
    try:
        size = path.stat().st_size
        with (
            tempfile.TemporaryDirectory(prefix="kvnode-verify-") as place,
            reporter.progress("verifying", size) as progress,
        ):
            return _backup_report(path, Path(place) / "log", progress.add)
    except LogError as error:
        raise Refusal(str(error)) from None
    except OSError as error:
        raise Failure(f"cannot read {error.filename or path}: {error.strerror}") from None


def _backup_report(path: Path, place: Path, report: Callable[[int], None]) -> dict[str, Any]:
    fields = (
        "cluster_id",
        "seq",
        "term",
        "time_ms",
        "keys",
        "bytes",
        "digest",
        "log",
        "damage",
        "cluster_identity",
        "membership",
    )
    try:
        found = summarize(REAL, path, place, report)
    except BadRecord as bad:
        damage = {"offset": bad.offset, "reason": bad.reason}
        return {"file": str(path), "status": FAILURE, **dict.fromkeys(fields), "damage": damage}
    log = None if found.log is None else {"first_seq": found.log[0], "last_seq": found.log[1]}
    end = found.end.seq, found.end.term, found.time_ms
    cluster = found.cluster_identity, found.membership and membership_object(found.membership)
    values = (found.cluster_id, *end, found.keys, found.size, found.digest, log, None, *cluster)
    return {"file": str(path), "status": OK, **dict(zip(fields, values, strict=True))}


def verify_directory(data: Path, reporter: Reporter) -> dict[str, Any]:
    """Return the report on a data directory. Raises Refusal if it cannot be read."""
    try:
        require_data_directory(data)
        with reporter.progress("verifying") as progress:
            return examine(data, progress.of)
    except LogError as error:
        raise Refusal(str(error)) from None
    except OSError as error:
        raise Refusal(f"cannot read {error.filename or data}: {error.strerror}.") from None


def examine(data: Path, progress: Callable[[int, int], None] | None = None) -> dict[str, Any]:
    """Read the whole directory, without modifying or locking it, and return the report.

    The files are read one by one, so a running node's changes (a new segment, a truncation, a new hard state) can look
    like corruption. If the directory changed during a pass, failures are reported only when a second pass finds the
    same ones. Raises LogError if the directory is not a log that this version can read, or OSError.
    """
    before = None
    while True:
        state = _state(data)
        try:
            check_file_types(REAL, data)  # Opening a FIFO would block forever.
            info = inspect_directory(data)
            found = survey_log(data, progress=progress)
        except (LogError, FileNotFoundError) as error:
            # A running node may have deleted a file after the directory was listed.
            if isinstance(error.__cause__ or error, FileNotFoundError) and _state(data) != state:
                continue
            raise
        failures = [finding for finding in found.findings if finding.severity == FAILURE]
        if failures in ([], before) or _state(data) == state:
            return build_report(found, info)
        before = failures


def _state(directory: Path) -> set[tuple[str, int, int, int]]:
    """Return a fingerprint that changes whenever a file in the directory changes."""
    state = set()
    for path in directory.iterdir():
        with suppress(FileNotFoundError):
            status = path.lstat()
            state.add((path.name, status.st_ino, status.st_size, status.st_mtime_ns))
    return state


def build_report(survey: Survey, info: DirectoryInfo) -> dict[str, Any]:
    """Build the JSON report."""
    identity, mark, hard_state = survey.identity, survey.mark, survey.hard_state
    try:
        membership = read_membership(REAL, survey, survey.layout.kept)
    except (BadRecord, OSError):  # A running node has changed its files, or a check reports them.
        membership = Membership(identity.members if identity and not identity.has_joined else ())
    checks = [_check(survey, info, *result) for result in _check_all(survey, info, membership)]
    outcome, text = _start(survey, info)
    subject = "`kvnode start`" if info.holder is None else "The node is running. The next `kvnode start`"
    return {
        "directory": str(survey.directory),
        "status": max((check["status"] for check in checks), key=STATUSES.index),
        "node": identity and identity.node_id,
        "cluster_id": identity and identity.cluster_id,
        "members": identity and list(membership.ids),
        "membership": membership_object(membership) if membership.seq else None,
        "may_vote": identity and identity.may_vote,
        "set_aside": identity and identity.set_aside,
        "process_id": info.holder,
        "term": hard_state and hard_state.term,
        "vote": hard_state and hard_state.vote,
        "mark_seq": mark and mark.seq,
        "last_seq": survey.last_seq,
        "last_term": survey.end.term,
        "last_checksum": f"{survey.end.checksum:08x}",
        "commit_seq": survey.layout.commit_seq,
        "checks": checks,
        "start": {"outcome": outcome, "text": f"{subject} would {text}."},
    }


# The checks

Results = Iterator[tuple[str, str, str]]
"""A sequence of (check, status, summary)."""


def _check_all(survey: Survey, info: DirectoryInfo, membership: Membership) -> Results:
    yield from _check_identity(survey, info, membership)
    yield from _check_metadata(survey)
    yield "lock", OK, "not locked" if info.holder is None else f"locked by process {info.holder}"
    yield "files", WARNING if info.remarks else OK, named(list(info.remarks), "; ") or "no unexpected files"
    yield from _check_log(survey)
    yield from _check_checkpoints(survey)
    yield "tail", *_check_tail(survey, is_open=info.holder is not None)
    files, size = info.discarded
    what = f"{count(files, 'file')}, {count(size, 'byte')} removed from the log; the node does not use them"
    yield "discarded", OK, what if files else "empty"


def _check(survey: Survey, info: DirectoryInfo, name: str, status: str, summary: str) -> dict[str, Any]:
    """Build the JSON object for one check."""
    findings = [finding for finding in survey.findings if finding.check == name]
    if name == "tail" and survey.tail is not None:
        findings = [survey.tail]
    ranges = list(_ranges(survey)) if name == "records" else []
    if info.is_new and (findings or name in ("records", "tail")):
        status, summary = WARNING, "not created yet: initialization of this directory was interrupted"
        findings, ranges = [], []
    # The other checks already give their findings in the summary or the ranges.
    is_reported = status == OK or name not in ("segments", "chain", "tail")
    places = [] if is_reported else [_place(finding) for finding in findings]
    return {"check": name, "status": status, "summary": summary, "findings": places, "ranges": ranges}


def _check_identity(survey: Survey, info: DirectoryInfo, membership: Membership) -> Results:
    identity = survey.identity
    if identity is None:
        owners = named(sorted({node_id for _, node_id in info.owners}))
        remark = f"; its segments belong to node {owners}" if owners else ""
        yield "identity", FAILURE, f"cannot be read: {_worst(survey)['identity'].reason}{remark}"
        yield "vote", WARNING, "unknown without the identity file"
        return
    members = f" of {', '.join(membership.ids)}" if identity.node_id in membership.ids else ""
    yield "identity", OK, f"node {identity.node_id}{members}, cluster {identity.cluster_id}"
    if role := why_no_voter(membership, identity.node_id):
        yield "vote", WARNING, f"this node is {role}; the voters are {', '.join(membership.voters)}"
    elif identity.set_aside:
        yield "vote", WARNING, f"non-voter until it has caught up with a leader: {identity.set_aside}"
    elif identity.may_vote:
        yield "vote", OK, "this node is a voter"
    else:
        yield "vote", WARNING, "non-voter until the cluster is bootstrapped or it has caught up with a leader"


def _check_metadata(survey: Survey) -> Results:
    ballot, mark, worst = survey.hard_state, survey.mark, _worst(survey)
    if "ballot" in worst:
        yield "ballot", worst["ballot"].severity, worst["ballot"].reason
    elif ballot is not None:
        vote = "no vote" if ballot.vote is None else f"voted for {ballot.vote}"
        yield "ballot", OK, f"term {ballot.term}, {vote}; both copies are intact"
    if "mark" in worst:
        yield "mark", FAILURE, f"{'cannot be read: ' if mark is None else ''}{worst['mark'].reason}"
    elif mark is not None and mark.seq > survey.last_seq:
        what = f"durable up to seq {mark.seq}, but the log is readable only up to seq {survey.last_seq}"
        yield "mark", FAILURE, what
    elif mark is not None:
        yield "mark", OK, f"durable up to seq {mark.seq}; the log covers it"


def _worst(survey: Survey) -> dict[str, Damage]:
    """Return the most severe finding of each check that has one."""
    return {finding.check: finding for finding in sorted(survey.findings, key=lambda each: each.severity == FAILURE)}


def _check_log(survey: Survey) -> Results:
    segments, kept = survey.segments, survey.layout.kept
    bad = Counter(finding.check for finding in survey.findings)
    bad["records"] = sum(place["status"] in ("damaged", "missing") for place in _ranges(survey))
    where = {check: count(number, "error") for check, number in bad.items() if number}

    what = f"{count(len(segments), 'file')}, {count(sum(segment.end for segment in segments), 'byte')}"
    how = where.get("segments", "names, headers and owners are valid")
    yield "segments", FAILURE if "segments" in where else OK, f"{what}; {how}"
    entries = count(sum(run.last_seq + 1 - run.first_seq for run in kept), "entry", "entries")
    what = f"{entries} in {count(sum(len(run.ends) for run in kept), 'record')} can be read"
    how = f"; {where['records']}" if "records" in where else ""
    yield "records", FAILURE if "records" in where else OK, f"{what}{how}"
    what = f"the checksum chain is intact{' within the readable ranges' if survey.gaps else ''}"
    yield (
        "chain",
        FAILURE if "chain" in where else OK,
        f"{where['chain']} in the checksum chain" if "chain" in where else what,
    )


def _check_checkpoints(survey: Survey) -> Results:
    """Check the checkpoints, and the retained log before the checkpoint that a start would load."""
    origin, directory = survey.origin, survey.directory
    seqs = checkpoint_seqs(REAL, directory)
    if not seqs:
        return
    bad = {finding.path: finding.reason for finding in origin.findings}
    keys = 0
    for seq in [seq for seq in seqs if seq <= origin.base.seq]:
        path = checkpoint_path(directory, seq)
        try:
            entries = chain.from_iterable(blocks(REAL, path))
            keys = sum(1 for _ in groupby(key_entries(entries), key=place_of))
        except (BadRecord, OSError) as error:
            bad[path] = str(error)
    newest = origin.checkpoint
    what = f"{count(len(seqs), 'file')}; " + (
        f"the checkpoint at seq {newest.end.seq} has {count(keys, 'key')}" if newest else "none can be read"
    )
    damaged = "; ".join(f"{path.name} is corrupt: {reason}" for path, reason in bad.items())
    yield "checkpoint", WARNING if bad else OK, damaged or what
    if newest is not None and survey.identity is not None:
        yield "history", *_check_history(survey, (survey.identity.cluster_id, survey.identity.node_id))


def _check_history(survey: Survey, whose: tuple[str, str]) -> tuple[str, str]:
    base = survey.origin.base
    first_seq = base.seq + 1
    try:
        for found in segments_before(REAL, survey.directory, whose, base):
            first_seq = found[0].first_seq if found else first_seq
    except BadRecord as bad:
        return WARNING, f"the log before seq {first_seq} cannot be read: {bad.reason}; the node can start without it"
    if first_seq > base.seq:
        return OK, "no entries are retained before the checkpoint"
    return OK, f"retained entries {first_seq} to {base.seq}, before the checkpoint, can be read"


def _check_tail(survey: Survey, *, is_open: bool) -> tuple[str, str]:
    size = count(_torn_bytes(survey), "byte")
    if survey.torn is not None and is_open:
        return OK, f"a record is being written, {size} so far"
    if survey.torn is not None:
        return WARNING, f"a torn write of {size}, not marked as durable"
    if survey.tail is not None:
        return FAILURE, "durable entries at the end of the log cannot be read"
    if survey.last_seq == 0:
        return OK, "the log is empty"
    return OK, f"the log ends with a complete record, at seq {survey.last_seq} of term {survey.end.term}"


def _ranges(survey: Survey) -> Iterator[Place]:
    """Yield the readable ranges, then the corrupt, missing and torn ones, in log order."""
    # A corrupt header that affects no entries is reported only by the `segments` check.
    breaks = [
        each for each in survey.layout.breaks if each.gap.check != "segments" or each.gap.first_seq <= each.gap.last_seq
    ]
    first_seqs = [survey.layout.base.seq + 1, *(each.right.first_seq for each in breaks)]
    last_seqs = [*(each.gap.before.seq for each in breaks), survey.last_seq]
    for first_seq, last_seq in zip(first_seqs, last_seqs, strict=True):
        if first_seq <= last_seq:
            nowhere = {"path": None, "offset": None, "reason": ""}
            yield {"status": "readable", "first_seq": first_seq, "last_seq": last_seq, **nowhere}
    for gap in [each.gap for each in breaks]:
        # If a gap starts before the segment in which it was detected, a segment file is missing.
        is_missing = gap.first_seq < (first_seq_of(gap.path.name) or 0)
        yield {"status": "missing" if is_missing else "damaged", **_place(gap)}
    if (damage := survey.tail_damage) is not None:
        is_missing = damage.check == "tail" or damage.path == survey.directory
        yield {"status": "missing" if is_missing else "damaged", **_place(damage)}
    if survey.torn is not None:
        yield {"status": "torn", **_place(survey.torn)}


def _place(damage: Damage) -> Place:
    fields = {name: getattr(damage, name) for name in ("first_seq", "last_seq", "path", "offset", "reason")}
    return {**fields, "path": str(damage.path)}


def format_range(place: Place) -> str:
    """Format a range as "17-18", "17", "17-" (unknown end) or "no entry" (empty)."""
    first_seq, last_seq = place["first_seq"], place["last_seq"]
    if last_seq is None:
        return f"{first_seq}-"
    if last_seq < first_seq:
        return "no entry"
    return f"{first_seq}" if first_seq == last_seq else f"{first_seq}-{last_seq}"


def _torn_bytes(survey: Survey) -> int:
    """Return the number of bytes that a start would truncate from the end of the log."""
    torn = survey.torn
    if torn is None or torn.offset is None:
        return 0
    return sum(segment.end for segment in survey.segments if segment.path >= torn.path) - torn.offset


# What a start would do

_METADATA_FILES = {"identity": "its identity file", "ballot": "its ballot file", "mark": "its mark file"}


def _start(survey: Survey, info: DirectoryInfo) -> tuple[Outcome, str]:
    if info.is_new:
        return Outcome.STARTS, "initialize this directory again, because nothing was ever written to it"
    if (why_foreign := _why_foreign(survey, info)) is not None:
        return Outcome.REFUSES, f"refuse this directory: {why_foreign}"
    outcome = survey.outcome(is_alone=survey.identity is not None and survey.identity.is_alone)
    forgotten = [each.check for each in survey.forgotten if each is not survey.tail_damage]
    things = [thing for check, thing in _METADATA_FILES.items() if check in forgotten]
    things += ["the end of its log"] if survey.tail_damage else []
    until = " as a non-voter until it has caught up with a leader, because it lost " + " and ".join(things)
    if outcome is Outcome.CUTS and info.holder is not None:  # The torn tail is a write in progress.
        outcome = Outcome.STARTS
    if outcome is Outcome.STARTS and things:
        return outcome, "recreate the ballot file, which is safe in a single-node cluster, and start this node"
    size = count(_torn_bytes(survey), "byte")
    texts = {
        Outcome.REFUSES: "refuse this directory: there is no other member to repair it from. See `kvnode restore`",
        Outcome.HEALS: f"enter repair mode, {_describe_repair(survey)}, then start this node{until if things else ''}",
        Outcome.REJOINS: f"start this node{until}",
        Outcome.CUTS: f"truncate a torn tail of {size}, keep a copy in discarded/, and start this node",
        Outcome.STARTS: "start this node",
    }
    return outcome, texts[outcome]


def _why_foreign(survey: Survey, info: DirectoryInfo) -> str | None:
    """Return why the directory cannot be attributed to a single node, or None if it can."""
    identity = survey.identity
    owners = ", ".join(sorted({node_id for _, node_id in info.owners}))
    if identity is None:
        if len(info.owners) == 1:
            return None
        whose = f"its segments belong to several nodes ({owners})" if owners else "no segment identifies the node"
        return f"its identity file cannot be read, and {whose}"
    if not info.owners or (identity.cluster_id, identity.node_id) in info.owners:
        return None
    return f"it belongs to node {identity.node_id}, but its log belongs to another node or cluster ({owners})"


def _describe_repair(survey: Survey) -> str:
    missing = [gap for gap in survey.gaps if gap.first_seq <= gap.last_seq]
    if not missing:
        return "rewrite the corrupt parts of the log (no entries are missing)"
    is_one = len(missing) == 1 and missing[0].first_seq == missing[0].last_seq
    ranges = named([format_range(_place(gap)) for gap in missing])
    return f"fetch {'entry' if is_one else 'entries'} {ranges} from the other members"
