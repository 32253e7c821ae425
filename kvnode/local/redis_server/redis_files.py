"""Finds the data that Redis has left in a directory. Nothing here changes Redis's files."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from pathlib import Path

from kvclient.migration.files.rdb import is_rdb
from kvnode.admin.errors import Refusal


@dataclass(frozen=True, slots=True)
class RedisNames:
    """The directives that tell Redis where its data is. `appendonly` is "" if it was not given."""

    directory: Path
    dbfilename: str
    appenddirname: str
    appendfilename: str
    appendonly: str

    def files(self) -> list[Path]:
        """Return the files that Redis could load under these names. Raises OSError."""
        return [*self._dump(), *self._aof()]

    def refuse_other_names(self) -> None:
        """Safety: The flag that names a file may have been left out, and the node would then start empty."""
        for path in sorted(self.directory.iterdir()):
            is_data = path.suffix in (".rdb", ".aof") and not path.name.startswith("temp-")
            if is_data or (path.is_dir() and any(path.glob("*.aof.manifest"))):
                raise Refusal(
                    f"{path.absolute()} looks like Redis's data, so the node does not start empty. To import it, name "
                    "it with --dbfilename, --appendfilename or --appenddirname. Otherwise choose another --dir"
                )

    def source(self, scratch: Path) -> Path:
        """Return what `kvclient import` must read to get the data that Redis would load. Raises OSError or Refusal.

        For an append-only file (AOF), that is a new directory of links in `scratch`."""
        dump, aof = self._dump(), self._aof()
        if dump and aof and not self.appendonly and max(map(_modified, aof)) > _modified(dump[0]):
            raise Refusal(
                f"{self.directory.absolute()} has both {self.dbfilename} and a newer append-only file. To import the "
                "latter, pass `--appendonly yes`. For the former, pass `--appendonly no`"
            )
        if dump and not (aof and self.appendonly == "yes"):
            if not is_rdb(dump[0]):
                raise Refusal(f"{dump[0].absolute()} is not an RDB file. If it has no data, move it away")
            return dump[0].absolute()
        (links := scratch / self.appenddirname).mkdir()
        for path in aof:
            (links / path.name).symlink_to(path.absolute())
        if aof == [self.directory / self.appendfilename]:  # Redis 6 and earlier have no manifest.
            (links / f"{self.appendfilename}.manifest").write_text(f'file "{self.appendfilename}" seq 1 type b\n')
        return links

    def _dump(self) -> list[Path]:
        return [path for path in [self.directory / self.dbfilename] if self.dbfilename and path.exists()]

    def _aof(self) -> list[Path]:
        folder = self.directory / self.appenddirname
        parts = (
            [path for path in folder.iterdir() if path.name.startswith(self.appendfilename)] if folder.exists() else []
        )
        return sorted(parts) or [path for path in [self.directory / self.appendfilename] if path.exists()]


def digests(files: list[Path]) -> list[str]:
    """Return a line for each file, with its SHA-256 and its name. Times and inodes change when a volume is copied."""
    lines = []
    for path in files:
        with path.open("rb") as file:
            lines.append(f"{hashlib.file_digest(file, 'sha256').hexdigest()}  {path.name!a}")
    return lines


def _modified(path: Path) -> int:
    return path.stat().st_mtime_ns
