#!/opt/kvnode/bin/python
"""The image's entry point, which is also its `redis-server` and `valkey-server`.

    start, restore, …        a command of kvnode
    --flag …, FILE.conf …    the arguments of redis-server
    nothing                  `start` if the container has a node's settings or data, and otherwise redis-server
    anything else            another program, such as sh

Only root can take over every volume that Redis has used. It does so before it listens, and then becomes the user 10001.
"""

import ctypes
import os
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from kvnode import cli
from kvnode.config import single_node
from kvnode.config.config import Config

USER = 10001
PR_SET_DUMPABLE = 4
NODE_FOLDER = Path("/etc/kvnode")
NODE_DATA = Path("/var/lib/kvnode")
REDIS_DATA = Path("/data")
BITNAMI = Path("/bitnami")
OTHER_DATA = Path("/var/lib/redis")
BITNAMI_FILES = Path("/opt/bitnami")
ADDRESS_FILE = Path("/dev/shm/kvnode-address")
"""probe.py reads it. Every start of a container has a new, writable /dev/shm."""
START_VARIABLES = {
    "KVNODE_CONFIG": f"{NODE_FOLDER}/kvnode.toml",
    "KVNODE_HTTP": "0.0.0.0:8080",
    "KVNODE_LISTEN": "0.0.0.0",
    "KVNODE_PROTECTED": "true",
}
"""The Dockerfile sets these for `kvnode start`. In place of Redis, the flags decide."""


def main(program: str, *arguments: str) -> NoReturn:
    first = arguments[0] if arguments else "start" if has_node_files() else "-"
    if Path(program).name in ("redis-server", "valkey-server"):
        serve_as_redis(*arguments)
    if first in ("--help", "-h", "--version") or (first in cli.main.commands and first != "redis-server"):
        become(USER, USER)
        run("kvnode", *arguments or [first])
    run(*["redis-server"] * (first.startswith("-") or first.endswith(".conf")), *arguments)


def has_node_files() -> bool:
    """Safety: A member whose folder is missing must fail, and not start as an empty Redis."""
    is_named = "KVNODE_ID" in os.environ or os.environ.get("KVNODE_CONFIG") != START_VARIABLES["KVNODE_CONFIG"]
    return is_named or NODE_FOLDER.exists() or any(NODE_DATA.glob("*"))


def run(*command: str) -> NoReturn:
    try:
        os.execvp(command[0], command)
    except OSError as error:
        fail(f"cannot run {command[0]}: {error.strerror}. It is no command of kvnode either; see --help")


def fail(reason: str) -> NoReturn:
    print(f"kvnode: {reason}", file=sys.stderr)
    sys.exit(2)


def serve_as_redis(*arguments: str) -> NoReturn:
    for name, value in START_VARIABLES.items():
        if os.environ.get(name) == value:
            del os.environ[name]
    if Path.cwd() == NODE_DATA:  # The container has no working directory of its own.
        os.chdir(volume())
    if not arguments:  # Bitnami's images read these without being told.
        names = "redis.conf", "valkey.conf", "overrides.conf"
        arguments = tuple(f"--include={path}" for name in names for path in BITNAMI_FILES.glob(f"*/mounted-etc/{name}"))
    cli.main(["redis-server", *arguments], prog_name="kvnode", obj=before_serving)
    sys.exit(0)


def volume() -> Path:
    """Return the data directory of the image that this one replaces. Of these paths, only /data is in this image."""
    with suppress(OSError):
        if BITNAMI.exists() and not any(BITNAMI.glob("*/data")):
            (next(BITNAMI.glob("valkey"), BITNAMI / "redis") / "data").mkdir(parents=True)
    mounted = [path for path in (*BITNAMI.glob("*/data"), OTHER_DATA, REDIS_DATA) if path.is_dir()]
    patterns = "*.rdb", "*.aof", "*/*.aof.manifest", str(single_node.PARENT)
    used = [path for path in mounted if any(any(path.glob(each)) for each in patterns)]
    if len(used) > 1:
        fail(f"both {used[0]} and {used[1]} have data; make the right one the container's working directory")
    return (used or mounted)[0]


def before_serving(config: Config) -> None:
    """Give kvnode's own files to the user. Redis's files and their directory keep their owner and mode."""
    with suppress(OSError):
        host = single_node.client_address(config.listen.replace("localhost", ""), config.me.client_port)
        ADDRESS_FILE.write_text(f"{host.host} {host.port}")
    if os.geteuid() == 0:
        own = config.data.absolute().parent
        found = own.parent.stat()
        user = (USER, USER) if found.st_mode & stat.S_IXOTH else (found.st_uid, found.st_gid)
        with suppress(OSError):  # Some shared file systems have no owners. Otherwise the node names the cause.
            own.mkdir(mode=0o700, exist_ok=True)
            for _, _, names, folder in os.fwalk(own):
                os.chown(folder, *user)
                for name in names:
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
