"""`kvnode.local_cluster`: real nodes for an application's tests and for small programs.

Nodes are child processes, because a node exits on a failed fsync, tunes the garbage collector and handles signals.
"""

from __future__ import annotations

import atexit
import errno
import os
import shutil
import signal
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Self, TypeVar

from kvclient.cluster.node_info import NodeInfo
from kvclient.credentials import Credentials, read_password_file
from kvnode import portability
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.retrying import Retrier
from kvnode.admin.errors import Denied, NoAnswer
from kvnode.config.config import ENVIRONMENT_PREFIX
from kvnode.config.members import Member
from kvnode.local import checks, processes
from kvnode.local.nodes import LOG_LINES_SHOWN, NodeProcess, stop_all
from kvnode.local.ports import HOST, reserve_port
from kvnode.local.relay import Relay

T = TypeVar("T")
Setting = int | str | Path | None

POLL_SECONDS = 0.02
PROBE_SECONDS = 2.0
START_ATTEMPTS = 3


class LocalClusterError(RuntimeError):
    """A local cluster cannot start, has no leader, or is in the wrong state for a call."""


class _PortTaken(LocalClusterError):
    """Another program has bound a reserved port."""


def local_cluster(
    nodes: int = 3,
    data: str | os.PathLike[str] | None = None,
    *,
    partitions: bool = False,
    timeout: float = 60.0,
    **settings: Setting,
) -> LocalCluster:
    """Start nodes A, B, C, … on free loopback ports, and return once all of them serve.

        with kvnode.local_cluster() as cluster:
            client = redis.from_url(cluster.url)

    `data` is a directory that persists; the default is a temporary one. `partitions` enables `isolate`. `timeout`
    limits each wait for a node or a leader, in seconds. `settings` apply to all nodes, such as maxmemory="64MiB".

    Raises ValueError for an invalid argument, and LocalClusterError if the cluster cannot start.
    """
    if reason := portability.why_unsupported():
        raise LocalClusterError(reason)
    if not isinstance(timeout, int | float) or not timeout > 0:
        raise ValueError(f"timeout must be a positive number of seconds, not {timeout!r}")
    if data == "":
        raise ValueError("data is empty; pass a directory, or None for a temporary one")
    ids = checks.node_ids(nodes)
    path = None if data is None else Path(data).expanduser().absolute()
    attempt = 1
    while True:
        try:
            return LocalCluster(ids, path, partitions, timeout, settings)
        except (_PortTaken, OSError) as error:
            is_conflict = isinstance(error, _PortTaken) or error.errno == errno.EADDRINUSE
            if not is_conflict or attempt == START_ATTEMPTS:
                raise LocalClusterError(f"cannot start a local cluster: {error}") from None
        attempt += 1


class LocalCluster:
    """A running cluster. Create it with `local_cluster`; the constructor is internal.

    Any thread may call its methods. They raise ValueError for an unknown id, and LocalClusterError otherwise.
    """

    def __init__(
        self, ids: list[str], data: Path | None, partitions: bool, timeout: float, settings: dict[str, Setting]
    ) -> None:
        config, self._flags = checks.parse_settings(settings)
        password = read_password_file(config.password_file, "password_file") if config.password_file else b""
        self._connector = Connector(Credentials(password=password))
        self._sentinel_offset = config.sentinel_port_offset
        self._timeout = timeout
        # Safety: variables that are meant for a real cluster must not expose these nodes or name their files.
        self._environment = {name: text for name, text in os.environ.items() if not name.startswith(ENVIRONMENT_PREFIX)}
        self._owner = os.getpid()
        self._lock = threading.RLock()
        self._nodes: dict[str, NodeProcess] = {}
        self._log_offsets: dict[str, int] = {}  # where the output of each node's latest process begins
        self._isolated: frozenset[str] = frozenset()
        self._is_closed = False
        with ExitStack() as resources:
            resources.callback(processes.close_lifelines)
            self._directory = _prepare_directory(data, ids, resources)
            self._members = {
                id: Member(id, HOST, reserve_port(resources, self._sentinel_offset), HOST, reserve_port(resources))
                for id in ids
            }
            peer_ports = {id: member.peer_port for id, member in self._members.items()}
            self._relay = Relay(peer_ports, resources) if partitions else None
            stop_signal = signal.SIGKILL if data is None else signal.SIGTERM
            resources.callback(lambda: stop_all(list(self._nodes.values()), stop_signal))
            for id in ids:
                self._launch(id)
            self._wait_for(self._check_ready, "the cluster did not start")
            self._resources = resources.pop_all()
        atexit.register(self.close)

    def __repr__(self) -> str:
        return f"<LocalCluster {' '.join(f'{id}={member.client_address}' for id, member in self._members.items())}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    @property
    def url(self) -> str:
        """The URL of node A."""
        return self.urls["A"]

    @property
    def urls(self) -> dict[str, str]:
        """Each node's `redis://host:port`, by id. A node keeps its port when it restarts."""
        return {id: f"redis://{member.client_address}" for id, member in self._members.items()}

    @property
    def sentinels(self) -> list[tuple[str, int]]:
        """Each node's host and port for a Sentinel client."""
        return [(member.host, member.client_port + self._sentinel_offset) for member in self._members.values()]

    def leader(self) -> str:
        """Wait until all available nodes serve under one leader, and return its id.

        A node is available unless it is down, paused or isolated. Without a quorum of them, this fails at once.
        """
        return self._wait_for(self._find_leader, "no leader was elected")

    def kill(self, id: str) -> None:
        """Crash a node with SIGKILL, and wait until it has exited."""
        with self._locked(id):
            stop_all([self._running(id, "kill")], signal.SIGKILL)

    def stop(self, id: str) -> None:
        """Shut a node down with SIGTERM, and wait until it has exited. A leader first transfers its leadership."""
        with self._locked(id):
            if stop_all([self._running(id, "stop")]):
                raise LocalClusterError(f"{id} did not stop in time and was killed{self._log_ends(id)}")

    def start(self, id: str) -> None:
        """Restart a node, and wait until it has loaded its data. `leader` also waits until it has rejoined."""
        with self._locked(id):
            if self._nodes[id].is_running():
                raise LocalClusterError(f"cannot start {id}: it is already running")
            self._launch(id)
        self._wait_for(lambda: self._info_when_started(id), f"{id} did not start")

    def pause(self, id: str) -> AbstractContextManager[None]:
        """Freeze a node with SIGSTOP until the `with` block ends. Its connections stay open."""
        with self._locked(id):
            node = self._running(id, "pause")
            if node.is_paused:
                raise LocalClusterError(f"cannot pause {id}: it is already paused")
            node.pause()
        return self._at_end_of_block(node.resume)

    def isolate(self, id: str) -> AbstractContextManager[None]:
        """Partition a node from all other nodes until the `with` block ends. Clients still reach it."""
        with self._locked(id):
            if id in self._isolated:
                raise LocalClusterError(f"cannot isolate {id}: it is already isolated")
            if len(self._members) == 1:
                raise LocalClusterError(f"cannot isolate {id}: it is the only node")
            self._set_isolated(self._isolated | {id})
        return self._at_end_of_block(lambda: self._set_isolated(self._isolated - {id}))

    def server_log(self, id: str) -> str:
        """Return everything that a node has logged, across its restarts."""
        with self._locked(id):
            return self._read_log(id, 0)

    def close(self) -> None:
        """Stop all nodes, and delete a temporary directory. This does nothing in a forked process, or a second time."""
        if os.getpid() == self._owner:
            with self._lock:
                self._is_closed = True
                self._resources.close()
            atexit.unregister(self.close)

    # Changing the nodes

    @contextmanager
    def _locked(self, id: str = "A") -> Iterator[None]:
        """Check a call, and keep other threads from changing the nodes."""
        if id not in self._members:
            raise ValueError(f"there is no node {id!r}; the nodes are {', '.join(self._members)}")
        if os.getpid() != self._owner:
            raise LocalClusterError("only the process that started the cluster can control it; a fork can use its URLs")
        with self._lock:
            if self._is_closed:
                raise LocalClusterError("the cluster is closed")
            yield

    @contextmanager
    def _at_end_of_block(self, undo: Callable[[], None]) -> Iterator[None]:
        """The fault has already begun, so a test that forgets `with` does not pass without it."""
        try:
            yield
        finally:
            if os.getpid() == self._owner:
                with self._lock:
                    if not self._is_closed:
                        undo()

    def _running(self, id: str, action: str) -> NodeProcess:
        node = self._nodes[id]
        if not node.is_running():
            log = self._log_ends(id) if node.process.returncode > 0 else ""
            raise LocalClusterError(f"cannot {action} {id}: it is not running (it {node.exit_status()}){log}")
        return node

    def _launch(self, id: str) -> None:
        relayed = self._relay.ports if self._relay else {}
        members = [replace(to, peer_port=relayed.get((id, to.id), to.peer_port)) for to in self._members.values()]
        own = ["--id", id, "--data", str(self._directory / id), "--cluster", ",".join(map(str, members))]
        try:
            with self._log_path(id).open("ab") as log:
                self._log_offsets[id] = log.tell()
                self._nodes[id] = NodeProcess(self._members[id], own + self._flags, log.fileno(), self._environment)
        except OSError as error:
            raise LocalClusterError(f"cannot start {id}: {error}") from None

    def _set_isolated(self, ids: frozenset[str]) -> None:
        if self._relay is None:
            raise LocalClusterError("isolate needs a cluster that was started with partitions=True")
        try:
            self._relay.isolate(ids)
        except OSError:
            raise LocalClusterError("the process that connects the nodes has exited") from None
        self._isolated = ids

    # Waiting

    def _wait_for(self, attempt: Callable[[], T], failure: str) -> T:
        """Repeat `attempt` while it raises NoAnswer."""
        try:
            return Retrier(self._connector.system, self._timeout, POLL_SECONDS).repeat(attempt, on=NoAnswer)
        except NoAnswer as reason:
            text = f"{failure} within {self._timeout:g} s: {reason}"
            raise LocalClusterError(text + self._log_ends(*self._nodes)) from None

    def _info(self, id: str) -> NodeInfo:
        try:
            return self._nodes[id].info(self._connector, PROBE_SECONDS)
        except NoAnswer as error:
            raise NoAnswer(f"{id}: {error}") from None
        except Denied:
            raise LocalClusterError(
                f"{id} refuses INFO from the default user; a local cluster needs it, either without a password or with "
                "the one in password_file"
            ) from None

    def _info_when_started(self, id: str) -> NodeInfo:
        node = self._nodes[id]
        if not node.is_running():
            log = self._log_ends(id)
            failure = _PortTaken if log.endswith(os.strerror(errno.EADDRINUSE)) else LocalClusterError
            raise failure(f"{id} did not start: it {node.exit_status()}{log}")
        return self._info(id)

    def _check_ready(self) -> None:
        """Each node must vote, so that any other can fail, and have applied the cluster version."""
        for id in sorted(self._nodes, key=lambda id: self._nodes[id].is_running()):  # Report a failed node first.
            info = self._info_when_started(id)
            if not (info.may_vote and info.applied_seq):
                raise NoAnswer(f"{id}: {info.why_no_leader or 'it is catching up'}")
        self._find_leader()

    def _find_leader(self) -> str:
        infos = {id: self._info(id) for id in self._available()}
        for id, info in infos.items():
            if not info.serving:
                raise NoAnswer(f"{id}: {info.why_no_writes or info.state or 'it does not serve yet'}")
        leader, *others = {info.leader for info in infos.values()}
        if others or leader not in infos:
            raise NoAnswer(", ".join(f"{id} names {info.leader} as the leader" for id, info in infos.items()))
        return leader

    def _available(self) -> list[str]:
        """Return the nodes that can take part in an election. Raises LocalClusterError if they are not a quorum."""
        with self._locked():
            faults = dict.fromkeys(self._isolated, "is isolated")
            faults |= {id: "is paused" for id, node in self._nodes.items() if node.is_paused}
            faults |= {id: node.exit_status() for id, node in self._nodes.items() if not node.is_running()}
            if 2 * len(faults) >= len(self._nodes):
                causes = ", ".join(f"{id} {fault}" for id, fault in sorted(faults.items()))
                failed = [id for id, node in self._nodes.items() if (node.process.returncode or 0) > 0]
                raise LocalClusterError(f"there is no leader without a quorum: {causes}{self._log_ends(*failed)}")
            return [id for id in self._nodes if id not in faults]

    # Server logs

    def _log_path(self, id: str) -> Path:
        return self._directory / f"{id}.out"

    def _read_log(self, id: str, offset: int) -> str:
        try:
            with self._log_path(id).open("rb") as log:
                log.seek(offset)
                return log.read().decode(errors="replace")
        except FileNotFoundError:
            return ""

    def _log_ends(self, *ids: str) -> str:
        """Return the last lines of these nodes, as the end of an error message."""
        ends = {id: self._read_log(id, self._log_offsets[id]).splitlines()[-LOG_LINES_SHOWN:] for id in ids}
        return "".join(f"\n  {id} | {line}" for id, lines in ends.items() for line in lines)


def _prepare_directory(data: Path | None, ids: list[str], resources: ExitStack) -> Path:
    if data is None:  # A TemporaryDirectory would also be deleted when a forked process exits.
        temporary = Path(tempfile.mkdtemp(prefix="kvnode-")).absolute()
        resources.callback(shutil.rmtree, temporary, ignore_errors=True)
        return temporary
    if reason := checks.why_unusable(data, ids):
        raise LocalClusterError(f"cannot use {data}: {reason}")
    data.mkdir(parents=True, exist_ok=True)
    return data
