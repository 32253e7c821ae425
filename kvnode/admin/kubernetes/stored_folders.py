"""The Secret in which the chart's job keeps a cluster's folders, and what it must remember from earlier jobs."""

from __future__ import annotations

import io
import json
import secrets
import tarfile
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from kvnode.access.certificates import CA_DAYS
from kvnode.access.users import hash_password
from kvnode.admin.errors import Refusal
from kvnode.admin.installation.issuing import write_certificate
from kvnode.admin.installation.layout import RESTORE_FILE, USERS, Layout
from kvnode.admin.installation.secret_files import write_files
from kvnode.admin.kubernetes.pod_folders import Site, create
from kvnode.admin.restore.restore_file import HEADER_BYTES

_FOLDERS: Final = "folders.tar.gz"
_PROGRESS: Final = "progress.json"


@dataclass(slots=True)
class Progress:
    """What the jobs have done so far."""

    replicas: int = 3
    """The last number of members that the values have asked for."""
    has_started: bool = False
    """Whether a node was ever allowed to start."""
    restores: dict[str, str | None] = field(default_factory=dict)
    """The name of each restore that has begun, with its arguments once it is done."""
    restoring: str = ""
    """The restore that the folders describe, and that not every member has yet."""
    receivers: list[str] = field(default_factory=list)
    """The members that may have that restore."""

    def is_restore_due(self, name: str, arguments: str, release: str) -> bool:
        """Judge the values under `restore`. Raises Refusal if the pods must not go on as they are either."""
        if name and name not in self.restores:
            return True
        # Safety: A name runs once, so that neither a rollback nor values that were left in place restore again.
        if name and self.restores[name] != arguments:
            why = "has failed or was canceled" if self.restores[name] is None else "had other arguments"
            raise Refusal(f"the restore {name} {why}. To restore, choose a new restore.name; otherwise remove it")
        # Safety: The empty pods of a new site must not found an empty cluster in place of the restored one.
        if self.restores and not self.has_started:
            raise Refusal(
                "this release was installed to be restored, and has no data yet. Set a new restore.name, or, to start "
                f"empty, delete the Secret {release}-folders and upgrade"
            )
        return False


def create_folders(root: Path, site: Site, image: str, replicas: int) -> None:
    """Write the folders of a new cluster.

    The certificates last as long as the CA, because nobody may look at this release for years. The default user comes
    from the password's own Secret. The archiver is a local user, so that a restore does not replace it."""
    create(root, site.namespace, image, replicas, (), CA_DAYS, CA_DAYS, site.name)
    layout, password = Layout(root), secrets.token_hex(32).encode()
    operator = layout.operator
    users = operator.users.read_text().replace("user default off\n", "")
    users += f"user archive on #{hash_password(password)} %R~* +info +dbsize +backup\n"
    copies = dict.fromkeys([operator.users, *layout.node_copies(USERS)], users.encode())
    write_files(copies | {operator.archive_password: password, operator.archive_environment: b""}, replace=copies)
    out = operator.archiver_cert.parent
    write_certificate(operator.path, out, member=None, hosts=(), client="archive", replace=False, days=CA_DAYS)


def pack(root: Path, progress: Progress) -> dict[str, bytes]:
    """Return the Secret's data. Of a restore file it has only the header, which is enough to undo the restore."""

    def shorten(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        if Path(entry.name).name == RESTORE_FILE:
            entry.size = HEADER_BYTES
        return entry

    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as tar:
        tar.add(root, ".", filter=shorten)
    return {_FOLDERS: packed.getvalue(), _PROGRESS: json.dumps(asdict(progress)).encode()}


def unpack(data: Mapping[str, bytes], root: Path) -> Progress:
    with tarfile.open(fileobj=io.BytesIO(data[_FOLDERS])) as tar:
        files = {root / each.name: file.read() for each in tar if each.isfile() and (file := tar.extractfile(each))}
    write_files({path: text for path, text in files.items() if not path.name.startswith(".")})
    return Progress(**json.loads(data[_PROGRESS]))
