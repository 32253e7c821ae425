"""Stands in for the servers that push.sh reaches. Its remote commands run here, with /etc in a temporary directory."""

from __future__ import annotations

from pathlib import Path

_SSH = """
while [ "$1" = -o ]; do shift 2; done
servers=$(dirname "$0")/../servers
export SERVER="$servers/${1#root@}"
[ -d "$SERVER" ] || { echo "ssh: no route to $1" >&2; exit 255; }
command=$(printf %s "$2" | sed "s|/etc/systemd/system|$SERVER|g; s|/etc/kvnode|$(cat "$SERVER/config")|g")
PATH="$servers/bin:$PATH" exec sh -c "$command"
"""
_ON_SERVER = {
    "id": 'test -e "$SERVER/user"',
    "useradd": 'set -C; echo "$@" > "$SERVER/user"',
    "chown": 'id kvnode && printf "%s\\n" "$*" >> "$SERVER/chown"',
    "systemctl": """case $* in
"cat /"*) grep -qsxF "$2" "$SERVER/fstab";;
"is-active --quiet /"*) grep -qsxF "$3" "$SERVER/mounted";;
cat*) test -e "$SERVER/$2.service";;
is-active*) test -e "$SERVER/active";;
*) echo "$@" >> "$SERVER/systemctl";;
esac""",
}


def install_ssh(directory: Path) -> None:
    """Write `directory`/bin/ssh."""
    for name, text in ({"bin/ssh": _SSH} | {f"servers/bin/{name}": text for name, text in _ON_SERVER.items()}).items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(f"#!/bin/sh\n{text}\n")
        (directory / name).chmod(0o755)


def set_server(directory: Path, host: str, config: Path, *, is_active: bool = False) -> Path:
    """Make a host reachable, with `config` as its /etc/kvnode. Return the folder that gets its unit."""
    (server := directory / "servers" / host).mkdir(exist_ok=True)
    (server / "config").write_text(str(config))
    (server / "active").touch() if is_active else (server / "active").unlink(missing_ok=True)
    return server
