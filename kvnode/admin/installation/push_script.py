"""Provides push.sh, which copies the node folders to their servers, and the systemd unit that it installs."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from hashlib import sha256
from importlib.resources import files
from pathlib import Path
from typing import Final

from kvnode.admin.installation.layout import PUSH_SCRIPT, UNIT, Layout, NodeFolder
from kvnode.admin.installation.secret_files import write_files
from kvnode.config.members import ConfigError
from kvnode.config.parsing import decode_file

_COPY_USERS: Final = 'for folder in node-*; do cp operator/users.acl "$folder"; done'
_COPY_FOLDER: Final = r"rsync -ac --chown=kvnode:kvnode (node-\S+)/ root@(\S+):/etc/kvnode"
"""The lines of the script in the manual of release 0.4.0."""
_RELEASED: Final = (
    "7741349494a63a010d8c014acf9ac13e6ce02663d1370e0eac37f339280a583c",
    "9fc07588e57f565a14559df01cd00b51c60fc5e4266b395ea55537ce1fa8585e",
)
"""The SHA-256 of the scripts of the releases 0.5.0 and 0.6.0."""


def missing_files(root: Path) -> dict[Path, bytes]:
    """Return the script and the unit, unless they exist."""
    layout = Layout(root)
    wanted = {layout.push_script: _template(PUSH_SCRIPT), layout.unit: _template(UNIT)}
    return {path: text for path, text in wanted.items() if not os.path.lexists(path)}


def install(root: Path) -> list[Path]:
    """Give the folders of an earlier release the script, unless the operator has a custom one. Return the new files."""
    layout = Layout(root)
    script = layout.push_script
    if layout.has_pods:  # Kubernetes gets its files from a Secret.
        return []
    if script.exists() and not (_is_released(script) or _is_from_old_manual(script)):
        return []
    new = missing_files(root) | {script: _template(PUSH_SCRIPT)}
    write_files(new, replace=[script])
    return list(new)


def finds_folders(text: str) -> bool:
    """Whether a push.sh is this one, possibly edited, which needs no line for each member."""
    return "\nhost_of() {" in text


def _template(name: str) -> bytes:
    return (files("kvnode.admin.installation") / "templates" / name).read_bytes()


def _is_released(script: Path) -> bool:
    with suppress(OSError):
        return sha256(script.read_bytes()).hexdigest() in _RELEASED
    return False


def _is_from_old_manual(script: Path) -> bool:
    """Whether the script is the one in the manual of release 0.4.0.

    The hosts must be the members' own, and not aliases for SSH."""
    try:
        lines = [line.strip() for line in decode_file(script.read_bytes()).splitlines()]
        copies = [re.fullmatch(_COPY_FOLDER, line) for line in lines if line[:1] not in "#" and line != _COPY_USERS]
        return all(each and _is_own_host(script.parent / each[1], each[2].strip("[]")) for each in copies)
    except (OSError, ValueError, ConfigError):
        return False


def _is_own_host(folder: Path, host: str) -> bool:
    return not folder.exists() or NodeFolder(folder).load().me.host == host
