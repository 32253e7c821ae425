#!/opt/kvnode/bin/python
"""The image's entry point, which is also its `redis-server` and `valkey-server`, and wraps `kvnode` and `kvclient`.

    start, restore, …        a command of kvnode
    --flag …, FILE.conf …    the arguments of redis-server
    nothing                  `start` if the container has a node's settings or data, and otherwise redis-server
    anything else            another program, such as sh

Only root can take over every volume that Redis has used. It does so before it listens, and then becomes the user 10001.
"""

from __future__ import annotations

import ctypes
import os
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

if TYPE_CHECKING:
    from kvnode.config.config import Config

USER = 10001
DEFAULT_GROUP = 65534
"""The Dockerfile gives root this group. A member whose container asks for root has another, and stays root."""
PR_SET_DUMPABLE = 4
PROGRAMS = Path("/opt/kvnode/bin")
NODE_FOLDER = Path("/etc/kvnode")
NODE_DATA = Path("/var/lib/kvnode")
REDIS_DATA = Path("/data")
OWN_DATA = "kvnode-data"
BITNAMI = Path("/bitnami")
OTHER_DATA = Path("/var/lib/redis")
BITNAMI_FILES = Path("/opt/bitnami")
ADDRESS_FILE = Path("/dev/shm/kvnode-address")
"""The host and port of a node that stands in for Redis. Every start of a container has a new, writable /dev/shm."""
START_VARIABLES = {
    "KVNODE_CONFIG": f"{NODE_FOLDER}/kvnode.toml",
    "KVNODE_HTTP": "0.0.0.0:8080",
    "KVNODE_LISTEN": "0.0.0.0",
    "KVNODE_PROTECTED": "true",
}
"""The Dockerfile sets these for `kvnode start`. In place of Redis, the flags decide."""


def main(program: str, *arguments: str) -> NoReturn:
    name = Path(program).name
    if name in ("redis-server", "valkey-server"):
        serve_as_redis(*arguments)
    if name in ("kvnode", "kvclient"):
        run_tool(name, *arguments)
    from kvnode import cli

    first = arguments[0] if arguments else "start" if has_node_files() else "-"
    if first in ("--help", "-h", "--version", *cli.main.commands):
        run_tool("kvnode", *arguments or [first])
    run(*["redis-server"] * (first.startswith("-") or first.endswith(".conf")), *arguments)


def run_tool(name: str, *arguments: str) -> NoReturn:
    """`docker exec` skips the entry point. Where a node stands in for Redis, the tools must find it and its data."""
    if arguments[:1] == ("redis-server",) and name == "kvnode":
        run(*arguments)
    if arguments[:1] != ("start",) and not has_node_files():
        del os.environ["KVNODE_CONFIG"]
        with suppress(OSError):
            host, port = ADDRESS_FILE.read_text().split()
            os.environ.setdefault("KVCLIENT_NODES", f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
        if Path.cwd() == NODE_DATA and (found := [path for path in volumes() if (path / OWN_DATA).exists()]):
            os.chdir(found[0])
            if name == "kvnode":
                take_over(found[0] / OWN_DATA)
    if name == "kvnode" and os.getegid() == DEFAULT_GROUP:  # Its tools may write to the data directory too.
        become(USER, USER)
    run(str(PROGRAMS / name), *arguments)


def has_node_files() -> bool:
    """Safety: A member whose folder is missing must fail, and not start as an empty Redis."""
    is_named = "KVNODE_ID" in os.environ or os.environ.get("KVNODE_CONFIG") != START_VARIABLES["KVNODE_CONFIG"]
    return is_named or NODE_FOLDER.exists() or any(NODE_DATA.glob("**/identity"))


def run(*command: str) -> NoReturn:
    try:
        os.execvp(command[0], command)
    except OSError as error:
        fail(f"cannot run {command[0]}: {error.strerror}. It is no command of kvnode either; see --help")


def fail(reason: str) -> NoReturn:
    print(f"kvnode: {reason}", file=sys.stderr)
    sys.exit(2)


def serve_as_redis(*arguments: str) -> NoReturn:
    from kvnode import cli

    for name, value in START_VARIABLES.items():
        if os.environ.get(name) == value:
            del os.environ[name]
    if Path.cwd() == NODE_DATA:  # The container has no working directory of its own.
        os.chdir(choose_volume())
    if not arguments:  # Bitnami's images read these without being told.
        names = "redis.conf", "valkey.conf", "overrides.conf"
        arguments = tuple(f"--include={path}" for name in names for path in BITNAMI_FILES.glob(f"*/mounted-etc/{name}"))
    cli.main(["redis-server", *arguments], prog_name="kvnode", obj=before_serving)
    sys.exit(0)


def volumes() -> list[Path]:
    """Return the data directories of Redis's images that exist. Only the last is part of this image."""
    return [path for path in (*BITNAMI.glob("*/data"), OTHER_DATA, REDIS_DATA) if path.is_dir()]


def choose_volume() -> Path:
    with suppress(OSError):
        if BITNAMI.exists() and not any(BITNAMI.glob("*/data")):
            (next(BITNAMI.glob("valkey"), BITNAMI / "redis") / "data").mkdir(parents=True)
    patterns = "*.rdb", "*.aof", "*/*.aof.manifest", OWN_DATA
    used = [path for path in volumes() if any(any(path.glob(each)) for each in patterns)]
    if len(used) > 1:
        fail(f"both {used[0]} and {used[1]} have data; make the right one the container's working directory")
    return (used or volumes())[0]


def before_serving(config: Config) -> None:
    host = "127.0.0.1" if config.listen in ("0.0.0.0", "::") else config.listen
    with suppress(OSError):
        ADDRESS_FILE.write_text(f"{host} {config.me.client_port}")
    take_over(config.data.absolute().parent)


def take_over(own: Path) -> None:
    """Give kvnode's own files to the user, and become it. Redis's files and directory keep their owner and mode."""
    if os.geteuid() == 0:
        found = own.parent.stat()
        user = (USER, USER) if found.st_mode & stat.S_IXOTH else (found.st_uid, found.st_gid)
        with suppress(OSError):  # Some shared file systems have no owners. Otherwise the node names the cause.
            own.mkdir(mode=0o700, exist_ok=True)
            for _, _, names, folder in os.fwalk(own):
                for name in (".", *names):
                    with suppress(FileNotFoundError):  # A running node deletes old files.
                        owned = os.stat(name, dir_fd=folder, follow_symlinks=False)
                        if (owned.st_uid, owned.st_gid) != user:
                            os.chown(name, *user, dir_fd=folder, follow_symlinks=False)
        become(*user)


def become(user: int, group: int) -> None:
    if os.geteuid() == 0:
        try:
            os.setgroups([])
            os.setgid(group)
            os.setuid(user)
        except OSError as error:
            fail(f"cannot change from root to the user {user}: {error.strerror}. Run the container as {user}:{group}")
        ctypes.CDLL(None).prctl(PR_SET_DUMPABLE, 1, 0, 0, 0)  # Otherwise root would still own /proc/self.


if __name__ == "__main__":
    main(*sys.argv)
