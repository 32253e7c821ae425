"""The implementation of `kvnode restore`: choose the source, write the data directory and report possible data loss."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from kvclient.cli.terminal import echo
from kvnode.admin.backup.bootstrap import create_member, require_empty_directory
from kvnode.admin.backup.build import Summary, write_initial_checkpoint
from kvnode.admin.backup.data_dir import Copy, NoStateError, read_copy
from kvnode.admin.backup.file import read_backup
from kvnode.admin.backup.source import Source, contradicts, identity_of, latest
from kvnode.admin.directory_info import require_data_directory
from kvnode.cli.common import Failure, Refusal, warn_if_not_owner
from kvnode.cli.data.backup_file import path_of, refuse_other_files
from kvnode.cli.data.restore_point import first_left_out, report_restore_point, seq_at
from kvnode.cli.inspect_log.entries import time_text
from kvnode.cli.inspect_log.views import count
from kvnode.cli.progress import Bar
from kvnode.config.config import Config
from kvnode.log.backup_format import refuse_imports
from kvnode.log.checkpoint import DIRECTORY as CHECKPOINTS
from kvnode.log.directory import LOCK
from kvnode.log.discard import DISCARDED
from kvnode.log.errors import LockedError, LogError
from kvnode.log.files import REAL
from kvnode.log.identity import Identity, cluster_id
from kvnode.log.record import SEQ_MAX, BadRecord


def refuse_import_files(texts: Sequence[str]) -> None:
    """Raise Refusal for a source that needs `kvclient import`, before the user is asked for any missing option."""
    for path in map(path_of, texts):
        try:
            with suppress(OSError):  # `restore_member` reports an unreadable source.
                if path.is_file():
                    refuse_imports(REAL, path)
        except LogError as error:
            raise Refusal(str(error)) from None


def restore_member(
    texts: Sequence[str],
    until_seq: int,
    time_ms: int | None,
    config: Config,
    again: Sequence[str],
    *,
    has_config_file: bool,
) -> None:
    """Restore one member from the sources in `texts`.

    `again` holds the arguments to print for restoring the other members. Raises Refusal if the restore cannot start, or
    Failure if it fails later.
    """
    identity = Identity(
        cluster_id(config.member_ids, config.cluster_name), config.id, config.member_ids, may_vote=False
    )
    if not config.cluster_name:
        raise Refusal("--cluster-name is missing: the new cluster needs a different name from the old one")
    try:
        require_empty_directory(REAL, config.data)
        read = _read_all([path_of(text) for text in texts], until_seq, time_ms)
        found = [each for each, _ in read]
        best = _best(found, identity.cluster_id)
        seq = next(seq for each, seq in read if _source(each) is best)
        left_out = first_left_out(best, seq)
    except BadRecord as bad:
        raise Failure(f"nothing was restored: {bad}") from None
    except LogError as error:
        raise Refusal(str(error)) from None
    except OSError as error:
        raise Refusal(f"cannot read {error.filename or texts[0]}: {error.strerror or error}") from None
    copies = [each for each in found if isinstance(each, Copy)]
    for copy in copies:
        echo(_describe_copy(copy))
    try:
        with _remove_on_failure(config.data), Bar("restoring", best.size) as report:
            summary = create_member(
                REAL,
                config.data,
                identity,
                lambda: write_initial_checkpoint(REAL, config.data, identity.cluster_id, best, seq, report.add),
            )
    except LogError as error:
        raise Refusal(str(error)) from None
    except BadRecord as bad:
        raise Failure(f"nothing was restored: {bad}") from None
    except OSError as error:
        where = error.filename or config.data
        raise Failure(f"nothing was restored: {where}: {error.strerror or error}") from None
    echo("\n".join(_summary_lines(config, best, summary)))
    if seq != SEQ_MAX:
        report_restore_point(best, time_ms, left_out)
        # The other members get the seq, because a time may be read differently on another machine.
        again = [*again, "--until-seq", str(seq)]
    if copies:
        echo("\n".join(_possible_losses(copies, best, summary)))
    echo("\n".join(_next_steps(config, again, has_config_file=has_config_file)))
    warn_if_not_owner(config.data)


@contextmanager
def _remove_on_failure(directory: Path) -> Iterator[None]:
    """Remove `directory` if the block created it and then failed, unless another process has locked it.

    `create_member` has already deleted the files that it wrote.
    """
    was_there = directory.exists()
    try:
        yield
    except LockedError:
        raise
    except BaseException:
        if not was_there:
            with suppress(OSError):
                for name in (CHECKPOINTS, DISCARDED):
                    if (directory / name).exists():
                        (directory / name).rmdir()
                if REAL.listdir(directory) == [LOCK]:
                    (directory / LOCK).unlink()
                directory.rmdir()
        raise


def _read_all(paths: Sequence[Path], until_seq: int, time_ms: int | None) -> list[tuple[Source | Copy, int]]:
    """Read all sources, skipping those without a restorable state. Raises NoStateError if none has one."""
    found: list[tuple[Source | Copy, int]] = []
    errors: list[NoStateError] = []
    for path in paths:
        try:
            found.append(_read(path, until_seq, time_ms))
        except NoStateError as error:
            errors.append(error)
    if not found:
        raise errors[0]
    for each in errors:
        echo(f"kvnode: {each} This source is ignored.", err=True)
    return found


def _read(path: Path, until_seq: int, time_ms: int | None) -> tuple[Source | Copy, int]:
    """Return the source and the seq at which to stop. Raises Refusal, LogError, BadRecord, OSError."""
    found: Source | Copy | None = None
    if path.is_dir():
        require_data_directory(path)
    else:
        found = _read_file(path)
    seq = until_seq if time_ms is None else seq_at(path, time_ms, until_seq)
    if found is None:
        with Bar(f"reading {path}", 0) as report:
            found = read_copy(REAL, path, seq, report.of)
    # If a copy has a gap before the requested time, it is restored up to the gap, which is reported.
    return found, seq if seq == until_seq else min(seq, _source(found).end.seq)


def _read_file(path: Path) -> Source:
    refuse_other_files(path)
    try:
        return read_backup(REAL, path)
    except BadRecord as bad:
        raise Refusal(f"{path} is corrupt: {bad}. Copy the file again or use another backup") from None


def _source(found: Source | Copy) -> Source:
    return found.source if isinstance(found, Copy) else found


def _best(found: Sequence[Source | Copy], new_id: str) -> Source:
    """Return the most up-to-date source. Raises Refusal if the sources conflict or the new cluster has the old id."""
    sources = [_source(each) for each in found]
    first = sources[0]
    for other in sources:
        if other.cluster_id != first.cluster_id:
            raise Refusal(f"{first.path} and {other.path} belong to different clusters")
    identities = {identity: each.path for each in sources if len(sources) > 1 and (identity := identity_of(each))}
    if len(identities) > 1:
        paths = " and ".join(map(str, identities.values()))
        raise Refusal(f"{paths} belong to different clusters with the same name: their cluster identities differ")
    origins = {each.source.path: each.restored_from for each in found if isinstance(each, Copy) and each.restored_from}
    if len(set(origins.values())) > 1:
        listed = "; ".join(f"{path} started from {origin}" for path, origin in origins.items())
        raise Refusal(f"these directories have diverged: {listed}. Pass only those that you want to keep")
    if first.cluster_id == new_id:
        raise Refusal(
            "--cluster-name: that is the name of the old cluster; choose a new one, so that members of the old cluster "
            "cannot join"
        )
    best = latest(sources)
    if best.end.seq == 0:
        raise Refusal(f"{best.path}: the log is empty, so there is nothing to restore")
    for each in found:
        other = _source(each)
        # Safety: unrelated clusters with the same name and members have the same id, and either may have a higher term.
        if other is not best and contradicts(best, other, _commit_seq(each)):
            raise Refusal(
                f"{best.path} and {other.path} have diverged: the first lacks entries that the second has committed. "
                "They may be from unrelated clusters. Pass only the sources that you want to keep"
            )
    return best


def _commit_seq(found: Source | Copy) -> int:
    """Return the seq up to which a source is known to be committed."""
    if isinstance(found, Copy):
        return found.commit_seq
    return max(found.begin.seq, min(found.end.seq, max((record.commit_seq for record in found.records()), default=0)))


# Output


def _describe_copy(copy: Copy) -> str:
    source = copy.source
    why = f", followed by a gap: {copy.why}" if copy.why else ""
    return f"{source.path}: node {copy.node_id}, up to seq {source.end.seq} ({time_text(source.end_ms)}){why}"


def _summary_lines(config: Config, source: Source, summary: Summary) -> Iterator[str]:
    yield f"{config.data}: member {config.id} of the new cluster {config.cluster_name!r}"
    yield f"{count(summary.keys, 'key')} from {source.path} at seq {summary.end.seq}, {time_text(summary.time_ms)}"
    yield f"digest {summary.digest}"


def _possible_losses(copies: Sequence[Copy], source: Source, summary: Summary) -> Iterator[str]:
    """Yield warnings about the writes that a restore from copied directories may lack."""
    seq = source.end.seq
    yield ""
    yield f"All entries up to seq {summary.end.seq} were restored. The following may be missing:"
    known_seq = max(copy.known_seq for copy in copies)
    if known_seq > seq:
        yield f"- entries after seq {seq}: the log reached at least seq {known_seq}, but no copy has them"
    members = {member for copy in copies for member in copy.members}
    voters = {copy.node_id for copy in copies if copy.may_vote}
    if 2 * len(voters) > len(members) > 0:
        yield "- writes acknowledged after the copying began"
        yield (
            f"- all writes after {time_text(source.end_ms)}, even those acknowledged before the copying began, if "
            "files vanished during the copy (rsync and tar report this). In that case, copy again or use "
            "`kvnode backup`"
        )
        return
    agreed_seq = max((copy.commit_seq for copy in copies if copy.source is source), default=seq)
    here = {copy.node_id for copy in copies}
    reasons = [f"no copy of {', '.join(sorted(members - here)) or 'other members'} was given"] * (here != members)
    reasons += [f"{node_id} was a non-voter (it was new or had lost data)" for node_id in sorted(here - voters)]
    yield f"- writes committed after seq {agreed_seq}: {'; '.join(reasons)}"


def _next_steps(config: Config, again: Sequence[str], *, has_config_file: bool) -> Iterator[str]:
    name, members = shlex.quote(config.cluster_name), config.member_ids
    yield ""
    if len(members) > 1:
        yield f"Restore a quorum of the members ({len(members) // 2 + 1} of {', '.join(members)}) in the same way:"
        yield f"  kvnode restore {shlex.join(again)} {'--config FILE' if has_config_file else '--id ID --data DIR'}"
        if has_config_file:
            yield "FILE is that member's own configuration file."
        yield f"Then start all members with --cluster-name {name}. Those not restored start with an empty directory."
        yield "They wait for each other. If one is gone for good, start the others with --gone-members ID."
        yield "Once this cluster has accepted writes, a member that loses its disk must start empty: do not restore it."
    else:
        yield f"Now start the node with --cluster-name {name}."
