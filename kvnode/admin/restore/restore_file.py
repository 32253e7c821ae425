"""The restore file, which has all that a member of a restored cluster needs.

    ["kvnode restore", 1, the fields of NewCluster …]    a metadata frame, padded with zeros to HEADER_BYTES
    checkpoint frames                                    the new cluster's first checkpoint

It is read once from start to end, so it can come through a pipe.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass, fields
from pathlib import Path
from typing import IO, Final

from kvnode.admin.errors import Refusal
from kvnode.admin.history.bootstrap import origin_of
from kvnode.admin.history.build import Summary, summarize
from kvnode.admin.installation.layout import RESTORE_FILE, kept_path
from kvnode.admin.installation.lineage import Installation, Lineage
from kvnode.config.members import Member, is_generated_name, parse_members
from kvnode.log.checkpoint import checkpoint_path
from kvnode.log.files import REAL, make_directories, read_piece, replace_durably, replacing
from kvnode.log.identity import cluster_id
from kvnode.log.metadata import METADATA_BYTES_MAX, decode_metadata, encode_metadata
from kvnode.log.record import BadRecord

NAME: Final = RESTORE_FILE
KIND: Final = "kvnode restore"
HEADER_BYTES: Final = METADATA_BYTES_MAX


@dataclass(frozen=True, slots=True)
class NewCluster:
    """The cluster that a restore creates, as the header of the restore file describes it."""

    name: str
    identity: str
    """It is chosen in advance, so that env.sh can pin it."""
    member_list: str
    origin: str
    seq: int
    term: int
    replaces: list[str]
    """The ids of the clusters whose data and settings it may replace."""
    continues: str
    """After a lost quorum, the id of the cluster of which no surviving entry may be left out. Otherwise ""."""
    source_id: str = ""
    source_identity: str = ""
    """The source's cluster. Files of release 0.5.0 lack these fields, and the next one."""
    samples: Sequence[Sequence[int]] = ()
    """The last seq, the term and the checksum of some of the source's records, in order."""

    @property
    def members(self) -> tuple[Member, ...]:
        return parse_members(self.member_list)

    @property
    def member_ids(self) -> tuple[str, ...]:
        return tuple(member.id for member in self.members)

    @property
    def id(self) -> str:
        return cluster_id(self.member_ids, self.name)

    def fits(self, lineage: Lineage) -> bool:
        """Whether this is the lineage's current cluster, or may replace that."""
        return {*lineage.current} <= {self.id, *self.replaces}

    def kept(self, path: Path) -> Path:
        """Return the name under which a replaced file or directory is kept."""
        return kept_path(path, self.name)


def write_restore_file(path: Path, new: NewCluster, checkpoint: Path) -> None:
    """Write the restore file for `new`.

    Of an earlier file only the header is kept, which is enough to undo that restore too."""
    if path.exists():
        replace_durably(REAL, new.kept(path), read_piece(REAL, path, 0, HEADER_BYTES))
    with replacing(REAL, path) as fd, os.fdopen(fd, "wb", closefd=False) as file, checkpoint.open("rb") as state:
        file.write(encode_metadata(KIND, list(astuple(new))).ljust(HEADER_BYTES, b"\0"))
        shutil.copyfileobj(state, file)


def is_restore_file(path: Path) -> bool:
    try:
        return path.is_file() and KIND.encode() in read_piece(REAL, path, 0, 32)
    except OSError:
        return False


def read_header(stream: IO[bytes]) -> NewCluster:
    """Read the start of a restore file. Raises Refusal or OSError."""
    types = str, str, str, str, int, int, list, str
    try:
        new = NewCluster(*decode_metadata(stream.read(HEADER_BYTES), KIND, types)[: len(fields(NewCluster))])
        if not is_generated_name(new.name):
            raise BadRecord("the cluster name is invalid")
    except BadRecord as bad:
        raise Refusal(
            f"the input is not an intact {NAME} ({bad.reason}); `kvnode restore BACKUP` writes one on the admin host"
        ) from None
    return new


def past_restores(installation: Installation) -> dict[Path, NewCluster]:
    """Return the restores that were prepared for these folders, by the file that has their header.

    One that is not in the lineage was *abandoned*: undone, or never applied to the folders. A server may have it."""
    found = {}
    for path in sorted(installation.operator.path.glob(f"{NAME}*")):
        with suppress(OSError, Refusal), path.open("rb") as file:
            found[path] = read_header(file)
    return {path: new for path, new in found.items() if installation.lineage.identities.keys() & new.replaces}


def unpack(stream: IO[bytes], new: NewCluster, directory: Path) -> Summary:
    """Copy the checkpoint that follows the header into a data directory, and verify it. Raises Refusal or OSError."""
    path = checkpoint_path(directory, new.seq)
    make_directories(REAL, path.parent)
    with replacing(REAL, path) as fd, os.fdopen(fd, "wb", closefd=False) as file:
        shutil.copyfileobj(stream, file)
    try:
        state = summarize(REAL, path, path)
        if (state.cluster_id, origin_of(state)) != (new.id, new.origin):
            raise BadRecord("the data does not match the header")
    except BadRecord as bad:
        raise Refusal(f"{NAME} is incomplete or corrupt ({bad.reason}); copy it again") from None
    return state
