"""Serves Redis's files from a temporary redis-server or valkey-server, so that they can be read like any other server.

The files are an RDB file, or the directory of an append-only file (AOF). The server loads a copy in a private
directory. It has no TCP port and never saves.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from kvclient.migration.files.file_kinds import HEAD_BYTES, LOAD_AOF, RDB_MAGIC, why_unusable
from kvclient.migration.pieces import MigrationError, Outcome, Report

PROGRAMS = ("redis-server", "valkey-server")
READERS = {
    10: "Redis 7.0 or later, or Valkey",
    11: "Redis 7.2 or later, or Valkey",
    12: "Redis 7.4 or later",
    80: "Valkey 9.0 or later",
}
"""The servers that can read each RDB version."""

_COPY, _AOF_COPY, _SOCKET = "dump.rdb", "appendonlydir", "socket"
_SETTINGS = ("--port", "0", "--unixsocket", _SOCKET, "--unixsocketperm", "700", "--save", "")
_DATABASES = 1024
_SOCKET_PATH_MAX = 100
_NOBODY = 65534
_POLL_S = 0.02
_GAVE_UP = re.compile(r"Internal error in RDB reading|crashed by signal|Guru Meditation|ASSERTION FAILED")
"""After one of these messages, a server runs diagnostics that can take long, or forever on truncated module data."""
_TOO_OLD = re.compile(r"Redis version=([1-6]\.[\d.]+)")
_JANITOR = 'trap "" HUP INT TERM; read -r line; rm -rf -- "$1"; kill -s KILL 0'
"""Waits until its standard input is closed, which happens however kvclient ends, and then cleans up."""


class _Unsuitable(Exception):
    """This server did not start to load the file, so another one may succeed."""


def is_rdb(path: str | Path) -> bool:
    """Whether `path` is a regular file that starts like an RDB file. A pipe is left unread."""
    try:
        return Path(path).is_file() and RDB_MAGIC.match(_head(Path(path))) is not None
    except OSError:
        return False


def manifest_in(path: str | Path) -> Path | None:
    """Return the manifest if `path` is the directory of one AOF."""
    found = [each for each in Path(path).glob("*.manifest") if not each.name.startswith("temp-")]
    return found[0] if len(found) == 1 else None


@contextmanager
def temporary_server(path: str | Path, report: Report, program: str | None = None) -> Iterator[str]:
    """Load the file, and yield the path of the server's Unix socket. Raises MigrationError.

    Every installed server is tried, unless `program` names one. Keys that have expired are counted in `report`.
    """
    path = Path(path)
    with ExitStack() as stack:
        try:
            manifest = manifest_in(path)
            head = _head(next(path.glob("*.base.rdb"), manifest) if manifest else path)
            if not manifest and (reason := why_unusable(head)):
                raise MigrationError(f"{path} {reason}.")
            programs = _installed() if program is None else [_named(program)]
            if not programs:
                raise MigrationError(f"an RDB file is read with redis-server or valkey-server, and neither is on PATH. "
                                     f"{_advice(path, head)}")  # fmt: skip
            sandbox = stack.enter_context(_sandbox())
            if manifest:
                sandbox.add_aof(manifest)
            else:
                _copy(path, sandbox.copy)
            log = _load(path, head, programs, sandbox)
            if not manifest and not _ends_with_snapshot(head, sandbox.copy):
                raise MigrationError(f"{path} has data after its snapshot, as an append-only file does. {LOAD_AOF}.")
            sandbox.copy.unlink(missing_ok=True)
        except OSError as error:
            where = f" ({error.filename})" if error.filename else ""
            raise MigrationError(f"cannot load {path}: {error.strerror or error}{where}") from None
        if "aof-load-truncated is enabled" in log:
            report.warn(f"{path} ends with an incomplete command, which is left out, as it would be by Redis")
        if "checksum disabled" in log or b"REDIS0000" < head[:9] < b"REDIS0005":
            report.warn(f"{path} has no checksum, so a corrupt value in it would not be noticed")
        if expired := re.search(r"keys expired: ([1-9]\d*)", log):
            report.count(Outcome.EXPIRED, int(expired[1]))
        yield sandbox.socket


def _head(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(HEAD_BYTES)


def _installed() -> list[str]:
    """Return every server on PATH once. Links are not resolved, because a server's name selects its mode."""
    found: dict[str, str] = {}
    for directory in os.get_exec_path():
        for name in PROGRAMS:
            if program := shutil.which(name, path=directory):
                found.setdefault(os.path.realpath(program), str(Path(program).absolute()))
    return list(found.values())


def _named(program: str) -> str:
    found = shutil.which(program)
    if found is None:
        raise MigrationError(f"--rdb-server: {program} is not an executable file or a program on PATH")
    return str(Path(found).absolute())


def _advice(path: Path, head: bytes) -> str:
    """Say which version the file has and what to install."""
    magic = RDB_MAGIC.match(head)
    version = int(magic[1] or magic[2]) if magic else 0
    writer = re.search(rb"(redis|valkey)-ver.(\d+\.\d+\.\d+)", head, re.DOTALL)
    origin = f", written by {writer[1].decode().title()} {writer[2].decode()}" if writer else ""
    needed = READERS.get(max(version, min(READERS)), "the release that wrote it, or a later one")
    return (
        f"{path} {f'has RDB version {version}' if magic else 'is an append-only file'}{origin}. Install {needed} (the "
        "package is usually called redis-server or valkey-server), and put it on PATH or name it with --rdb-server. Or "
        "import from the running server's URL."
    )


def _copy(path: Path, copy: Path) -> None:
    try:
        shutil.copyfile(path, copy)
        copy.chmod(0o444)
    except OSError as error:
        raise MigrationError(
            f"cannot copy {path} ({path.stat().st_size:,} bytes) to {tempfile.gettempdir()}: {error.strerror}. "
            "Set TMPDIR to a directory with enough free space."
        ) from None


def _ends_with_snapshot(head: bytes, path: Path) -> bool:
    """Whether the file ends with the end-of-file byte and the checksum. A server ignores whatever follows them."""
    with path.open("rb") as file:
        file.seek(max(path.stat().st_size - 64, 0))
        tail = file.read()
    checksum_bytes = 0 if head[:9] < b"REDIS0005" else 8
    # `redis-cli --rdb -` leaves the 40-character delimiter of the replication protocol at the end.
    return re.search(rb"\xff.{%d}(?:[0-9a-f]{40})?\Z" % checksum_bytes, tail, re.DOTALL) is not None


class _Sandbox:
    """The server's directory and process group. Only its owner can enter the parent of `directory`."""

    def __init__(self, directory: Path, group: int, stack: ExitStack) -> None:
        self.copy = directory / _COPY
        self.socket = str(directory / _SOCKET)
        self._settings = ["--dbfilename", _COPY, "--appendonly", "no"]
        self._directory = directory
        self._log = directory.parent / "log"
        self._group = group
        self._stack = stack
        if len(os.fsencode(self.socket)) > _SOCKET_PATH_MAX:
            if not Path("/proc/self/fd").is_dir():
                raise MigrationError(f"the path {self.socket} is too long for a socket. Set TMPDIR to a shorter one.")
            descriptor = os.open(directory, os.O_RDONLY)
            stack.callback(os.close, descriptor)
            self.socket = f"/proc/{os.getpid()}/fd/{descriptor}/{_SOCKET}"

    def add_aof(self, manifest: Path) -> None:
        """The server writes to the copy, perhaps as another user."""
        name = manifest.name.removesuffix(".manifest")
        (folder := self._directory / _AOF_COPY).mkdir()
        folder.chmod(0o777)
        for part in [each for each in manifest.parent.iterdir() if each.name.startswith(name)]:
            _copy(part, folder / part.name)
            (folder / part.name).chmod(0o666)
        self._settings = ["--appendonly", "yes", "--appendfilename", name, "--auto-aof-rewrite-percentage", "0"]

    def start(self, program: str) -> subprocess.Popen[bytes]:
        """Start a server. Root runs it as `nobody`, unless that user does not exist or cannot run the program."""
        if os.geteuid() == 0:
            with suppress(OSError):
                os.chown(self._directory, _NOBODY, _NOBODY)
                return self._start(program, user=_NOBODY, group=_NOBODY, extra_groups=[])
        return self._start(program)

    def _start(self, program: str, **identity: Any) -> subprocess.Popen[bytes]:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("KVCLIENT_")}
        with self._log.open("wb") as log:
            server = subprocess.Popen(
                [program, *_SETTINGS, *self._settings, "--databases", str(_DATABASES)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self._directory,
                env=environment,
                process_group=self._group,
                **identity,
            )
        self._stack.callback(server.wait)
        self._stack.callback(server.kill)
        return server

    def is_ready(self) -> bool:
        """Whether the server has finished loading."""
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(1)
                connection.connect(self.socket)
                connection.sendall(b"PING\r\n")
                return connection.recv(64).startswith(b"+PONG")
        except (FileNotFoundError, ConnectionError, TimeoutError, BlockingIOError):
            return False

    def log(self) -> str:
        return self._log.read_text(encoding="utf-8", errors="replace")


@contextmanager
def _sandbox() -> Iterator[_Sandbox]:
    """Yield a sandbox whose files and processes are removed even if this process is killed."""
    with ExitStack() as stack:
        private = Path(tempfile.mkdtemp(prefix="kvclient-rdb-")).absolute()
        stack.callback(shutil.rmtree, private, ignore_errors=True)
        command = ["/bin/sh", "-c", _JANITOR, "kvclient-cleanup", str(private)]
        janitor = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={"PATH": f"{os.defpath}:{os.environ.get('PATH', '')}"},
            process_group=0,
        )
        stack.enter_context(janitor)
        stack.callback(janitor.kill)
        (private / "server").mkdir()
        yield _Sandbox(private / "server", janitor.pid, stack)


def _load(path: Path, head: bytes, programs: list[str], sandbox: _Sandbox) -> str:
    """Try each server until one has loaded the file, and return its log."""
    refusals = []
    for program in programs:
        try:
            return _load_with(program, path, sandbox)
        except _Unsuitable as refusal:
            refusals.append(f"{program}: {refusal}")
    raise MigrationError(f"no installed server can load the file ({'; '.join(refusals)}). {_advice(path, head)}")


def _load_with(program: str, path: Path, sandbox: _Sandbox) -> str:
    try:
        server = sandbox.start(program)
    except OSError as error:
        raise _Unsuitable(error.strerror) from None
    while server.poll() is None:
        is_ready, log = sandbox.is_ready(), sandbox.log()
        if _GAVE_UP.search(log) or _TOO_OLD.search(log):
            server.kill()
            server.wait()
        elif is_ready:
            return log
        time.sleep(_POLL_S)
    log = sandbox.log()
    if log.startswith("kvnode: "):
        raise _Unsuitable("it is kvnode")
    if old := _TOO_OLD.search(log):
        raise _Unsuitable(f"it is Redis {old[1]}, but the import needs 7.0 or later")
    was_killed = server.returncode == -signal.SIGKILL and not _GAVE_UP.search(log)
    reason = "the server was killed, probably for lack of memory" if was_killed else _reason(log, server.returncode)
    if was_killed or "Out Of Memory" in log:
        cause = "The whole data set must fit in this machine's memory"
    elif "module" in reason.lower():
        cause = "kvnode has no modules. Load the file in a server that has them, and import from that server's URL"
    elif "databases" in reason:
        cause = "Load the file in a server with enough databases, and import from that server's URL"
    elif "RDB format version" in reason:
        raise _Unsuitable(reason)
    elif re.search("AOF|append only file", reason):
        cause = "A part is missing or corrupt, or has a command that this server lacks. Check it with redis-check-aof"
    elif "Loading RDB" in log or "Short read" in log:
        cause = "The file is truncated or corrupt, or does not fit in memory. Check it with redis-check-rdb"
    else:
        raise _Unsuitable(reason)
    raise MigrationError(f"{program} cannot load {path}: {reason}. {cause}.")


def _reason(log: str, status: int) -> str:
    """Return the server's own explanation of why it exited."""
    before_report, _, report = log.partition("BUG REPORT START")
    loading = before_report.rpartition("Server initialized")[2]
    warnings = [line for line in re.findall(r"(?m)^\d+:\w .*? # (.+)$", loading) if not line.startswith("WARNING")]
    warnings = warnings or re.findall(r"(?m)^\d+:\w .*? # (\w.+)$", report)
    lines = warnings[:2] or log.strip().splitlines()[-1:] or [f"the server exited with status {status}"]
    return "; ".join(line.strip().rstrip(".")[:300] for line in lines)
