"""Runs real nodes for tests, as `python -m kvnode start` processes on loopback that can be killed and restarted.

The harness never sleeps for a fixed time: `eventually` polls until a condition holds or a timeout expires.

It starts processes and reserves ports with the code of `kvnode.local_cluster`. It builds their command lines itself,
because tests also run the compiled build, earlier releases, wrappers and invalid settings.
"""

from __future__ import annotations

import filecmp
import os
import shutil
import signal
import subprocess
import sys
import sysconfig
import time
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import redis
from redis.backoff import NoBackoff
from redis.exceptions import ClusterDownError, TryAgainError
from redis.retry import Retry

from kvnode.local.ports import HOST, reserve_port
from kvnode.local.processes import is_stopped, spawn
from tests.support import processes
from tests.support.cluster.wire import HANG_S, Wire

if TYPE_CHECKING:
    from tests.support.certificates import Authority

T = TypeVar("T")

ROOT = Path(__file__).resolve().parents[3]
SOURCE_SUFFIXES = (".py", ".lua", ".html", ".js", ".css", ".txt", ".sh", ".service")
LOOSE_PORTS_RESERVED = 64
STABLE_TIMEOUTS = {"election_timeout_ms": 1500, "election_timeout_max_ms": 2000, "request_timeout_ms": 10_000}
"""The harness's defaults. A busy machine causes no election, and a request outlasts a failover with split votes."""
STABLE_VARIABLES = {f"KVNODE_{name.upper()}": str(value) for name, value in STABLE_TIMEOUTS.items()}
PRODUCT_TIMEOUTS = {"election_timeout_ms": 500, "election_timeout_max_ms": 1000, "request_timeout_ms": 4000}
"""kvnode's own defaults, for tests about elections and for figures that the docs cite."""
PATIENT_TIMEOUTS = {"election_timeout_ms": 8000, "election_timeout_max_ms": 10_000, "request_timeout_ms": 60_000}
"""For tests whose own load could cause an election on a busy machine."""
POLL_S = 0.02
LOG_CHARACTERS_SHOWN = 8_000
TEXT_FIELDS = {"node", "role", "leader", "log_checksum", "cluster_id", "join", "voters", "learner"}

Info = dict[str, Any]


def eventually(condition: Callable[[], T], what: str, timeout_s: float = HANG_S, poll_s: float = POLL_S) -> T:
    """Poll `condition` until its result is true, and return that result. Fail with `what` after `timeout_s`."""
    deadline = time.monotonic() + timeout_s
    while True:
        answer = condition()
        if answer:
            return answer
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {timeout_s} s: {what}")
        time.sleep(poll_s)


_loose_ports: list[ExitStack] = []


def free_ports(count: int) -> list[int]:
    """Return `count` ports that are not in use. The most recent ones stay reserved against other test runs."""
    while len(_loose_ports) > LOOSE_PORTS_RESERVED:
        _loose_ports.pop(0).close()
    reservations = [ExitStack() for _ in range(count)]
    _loose_ports.extend(reservations)
    return [reserve_port(each) for each in reservations]


def consecutive_ports(count: int) -> range:
    """Like `free_ports`, for a program that also listens on the ports after the one that it is given."""
    while True:
        ports = free_ports(count)
        wanted = range(ports[0], ports[0] + count)
        if ports == list(wanted):
            return wanted


def node_environment() -> dict[str, str]:
    """Return this process's environment without the variables that would configure a node."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("KVNODE_", "PYTHONPATH"))}
    if not is_build_current():
        environment["PYTHONPATH"] = str(ROOT)
    environment["PYTHONUNBUFFERED"] = "1"
    return environment


def program(name: str) -> list[str]:
    """Return the command for kvnode or kvclient. It runs the compiled build if that is current, or else the source."""
    return [sys.executable, *(["-P"] if is_build_current() else []), "-m", name]


def huge_bytes(pid: int) -> int:
    """Return how much of a process's memory is in huge pages."""
    smaps = Path(f"/proc/{pid}/smaps_rollup").read_text()
    return 1024 * int(next(line for line in smaps.splitlines() if line.startswith("AnonHugePages:")).split()[1])


@cache
def is_build_current() -> bool:
    """Return whether a compiled build is installed and matches the source. If not, the tests run the source."""
    installed = Path(sysconfig.get_path("platlib"))
    for package in ("kvnode", "kvclient"):
        source, copy = ROOT / package, installed / package
        names = [path.relative_to(source) for path in source.rglob("*") if path.suffix in SOURCE_SUFFIXES]
        if filecmp.cmpfiles(source, copy, names, shallow=False)[0] != names:
            return False
    return any((installed / "kvnode").rglob("*.so"))


def parse_info(text: str) -> Info:
    """Parse an INFO reply. Numbers become ints, and a line like `member_A:alive=1,lag=0` becomes a nested dict."""
    info: Info = {}
    for line in text.splitlines():
        name, colon, value = line.partition(":")
        if not colon or line.startswith("#"):
            continue
        if name.startswith("member_"):
            info[name] = {key: int(number) for key, _, number in (item.partition("=") for item in value.split(","))}
        else:
            info[name] = int(value) if value.isdigit() and name not in TEXT_FIELDS else value
    return info


def links_dropped(log: str) -> int:
    """Count the dropped peer connections in a server log. One line may report several."""
    lines = [line for line in log.splitlines() if 'event="link dropped"' in line]
    return sum(int(line.partition(" times=")[2].partition(" ")[0] or 1) for line in lines)


class Cluster:
    """Manages the processes of one cluster and creates clients for them.

    `options` are flags of `kvnode start` for all nodes, such as {"request_timeout_ms": 1000}. They override
    STABLE_TIMEOUTS, which are in the environment so that they also reach nodes with a config file.
    """

    def __init__(
        self, directory: Path, ids: Iterable[str] = ("A", "B", "C"), options: Mapping[str, object] | None = None
    ) -> None:
        self.directory = directory
        self.ids = tuple(ids)
        self.options = dict(options or {})
        self.host = HOST
        self._reservations = ExitStack()
        weakref.finalize(self, self._reservations.close)
        ports = self._own_ports(2 * len(self.ids))
        self.client_ports = dict(zip(self.ids, ports[::2], strict=True))
        self.peer_ports = dict(zip(self.ids, ports[1::2], strict=True))
        self.http_ports: dict[str, int] = {}
        self.own_options: defaultdict[str, dict[str, object]] = defaultdict(dict)
        """Flags for each node, which override `options` at each of its starts."""
        self.environments: dict[str, dict[str, str]] = {}
        """Additional environment variables for each node."""
        self.modules: dict[str, list[str]] = {}
        """The module and arguments that a node runs instead of `kvnode`."""
        self.prefixes: dict[str, list[str]] = {}
        """A wrapper command that execs the node, such as `prlimit` or `setpriv`."""
        self.credentials: dict[str, Any] = {}
        """The redis-py options (`password`, `ssl`, …) with which the harness itself queries the nodes."""
        self._authority: Authority | None = None
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._paused: set[str] = set()
        self._own_options: dict[str, dict[str, object]] = {}  # what each node was last launched with
        self._clients: list[redis.Redis] = []
        self._probes: dict[str, redis.Redis] = {}
        directory.mkdir(parents=True, exist_ok=True)

    def __repr__(self) -> str:
        return f"Cluster {self.directory} running={','.join(self.running)} ports={self.client_ports}"

    def with_http(self) -> Cluster:
        """Give an HTTP port to every node that starts from now on. web.py sends requests to it."""
        self.http_ports = dict(zip(self.ids, self._own_ports(len(self.ids)), strict=True))
        return self

    def with_tls(self, authority: Authority) -> Cluster:
        """Give every node a certificate for `host`, including later members. Pass `**credentials` to `client`."""
        self._authority = authority
        self.credentials |= {"ssl": True, "ssl_ca_certs": str(authority.ca_file)}
        for id in self.ids:
            self._issue_certificate(id)
        return self

    def _issue_certificate(self, id: str) -> None:
        if self._authority is not None:
            self.own_options[id] |= self._authority.node_options(id, hosts=[self.host])

    # Addresses and paths

    def _own_ports(self, count: int) -> list[int]:
        return [reserve_port(self._reservations) for _ in range(count)]

    @property
    def spec(self) -> str:
        """The value of --cluster."""
        return ",".join(map(self.member_spec, self.ids))

    def member_spec(self, id: str) -> str:
        """Return the node's part of --cluster, which is also the argument of MEMBER ADD."""
        return f"{id}={self.host}:{self.client_ports[id]}/{self.peer_ports[id]}"

    @property
    def running(self) -> list[str]:
        return [id for id, process in self._processes.items() if process.poll() is None]

    def address(self, id: str) -> tuple[str, int]:
        return self.host, self.client_ports[id]

    def peer_address(self, id: str) -> tuple[str, int]:
        return self.host, self.peer_ports[id]

    def data(self, id: str) -> Path:
        """Return the node's data directory."""
        return self.directory / id

    def wipe(self, id: str) -> None:
        """Delete the data directory of a node that is down."""
        processes.kill_all(self._tag(id))
        with suppress(FileNotFoundError):
            shutil.rmtree(self.data(id))

    def output(self, id: str) -> Path:
        """Return the file that collects the node's output across restarts."""
        return self.directory / f"{id}.out"

    def log_text(self, id: str) -> str:
        path = self.output(id)
        return path.read_text(errors="replace") if path.exists() else ""

    def logs(self) -> dict[str, str]:
        """Return the end of each node's server log."""
        return {id: self.log_text(id)[-LOG_CHARACTERS_SHOWN:] for id in (*self.ids, *self._processes)}

    @property
    def log_bytes(self) -> int:
        """The size of the largest write-ahead log of any node."""
        return max(sum(path.stat().st_size for path in self.data(id).glob("*.log")) for id in self.ids)

    # Processes

    def command(self, id: str, **options: object) -> list[str]:
        """Return a node's command line. `options` override those of the cluster, including `data` and `cluster`."""
        http = {"http": f"{self.host}:{self.http_ports[id]}"} if id in self.http_ports else {}
        merged = {"id": id, "data": self.data(id), "cluster": self.spec, **http, **self.options}
        merged |= self.own_options[id] | options
        flags = [text for name, value in merged.items() for text in ("--" + name.replace("_", "-"), str(value))]
        run = [*self.prefixes.get(id, []), sys.executable, "-m", *self.modules.get(id, ["kvnode"])]
        return [*run, "start", *flags]

    def start(self, *ids: str, **options: object) -> None:
        """Start the given nodes, or all stopped nodes, and wait until each one accepts connections."""
        chosen = ids or tuple(id for id in self.ids if id not in self.running)
        self.launch(*chosen, **options)
        for id in chosen:
            eventually(lambda id=id: self._accepts(id), f"{id} accepts connections")  # type: ignore[misc]

    def launch(self, *ids: str, **options: object) -> None:
        """Start the nodes without waiting for them."""
        for id in ids:
            assert id not in self.running, f"{id} is already running"
            self._own_options[id] = options
            self._paused.discard(id)
            with self.output(id).open("ab") as out:
                self._processes[id] = spawn(
                    self.command(id, **options),
                    stdin=subprocess.DEVNULL,
                    stdout=out,
                    stderr=subprocess.STDOUT,
                    cwd=self.directory,
                    env=self.environment(id) | {processes.TAG: self._tag(id)},
                )

    def _tag(self, id: str) -> str:
        return f"{os.getpid()}:{self.output(id)}"

    def environment(self, id: str) -> dict[str, str]:
        # A wrapper module patches kvnode, which works only on the uncompiled source.
        path = {"PYTHONPATH": str(ROOT)} if id in self.modules else {}
        return node_environment() | STABLE_VARIABLES | path | self.environments.get(id, {})

    def _accepts(self, id: str) -> bool:
        code = self._processes[id].poll()
        assert code is None, f"{id} exited with {code} at start:\n{self.log_text(id)[-LOG_CHARACTERS_SHOWN:]}"
        return self.maybe_info(id) is not None

    def refused_start(self, id: str, **options: object) -> tuple[int, str]:
        """Run a node that is expected to refuse to start. Return its exit code and standard error."""
        done = subprocess.run(
            self.command(id, **options),
            capture_output=True,
            text=True,
            timeout=HANG_S,
            cwd=self.directory,
            env=self.environment(id),
            check=False,
        )
        return done.returncode, done.stderr

    def pid(self, id: str) -> int:
        return self._processes[id].pid

    def pids(self, id: str) -> list[int]:
        """Return the IDs of the node's live processes, including its checkpoint process."""
        return processes.tagged(self._tag(id))

    def send_signal(self, id: str, number: int) -> None:
        """Signal a node. SIGSTOP and SIGCONT also reach its checkpoint process, and SIGSTOP waits for both to stop."""
        self._processes[id].send_signal(number)
        if number == signal.SIGSTOP:
            self._paused.add(id)
            eventually(lambda: is_stopped(self.pid(id)), f"{id} is stopped")
        elif number == signal.SIGCONT:
            self._paused.discard(id)
        if number in (signal.SIGSTOP, signal.SIGCONT):
            processes.signal_all(self._tag(id), number)
        if number == signal.SIGSTOP:
            eventually(lambda: all(map(is_stopped, self.pids(id))), f"{id} is stopped")

    def wait_for_exit(self, id: str, timeout_s: float = HANG_S) -> int:
        """Return the exit code, which is negative for a signal. No checkpoint process of the node remains."""
        self._close_probe(id)
        code = self._processes[id].wait(timeout_s)
        processes.kill_all(self._tag(id))
        return code

    def stop(self, id: str, number: int = signal.SIGTERM) -> int:
        """Shut a node down with a signal, wait for it, and return its exit code."""
        self.send_signal(id, number)
        return self.wait_for_exit(id)

    def kill(self, *ids: str) -> None:
        """Send SIGKILL to all the given nodes, and then wait for them to exit."""
        for id in ids:
            self._processes[id].kill()
        for id in ids:
            self.wait_for_exit(id)

    def restart(self, *ids: str, **options: object) -> None:
        """Kill the given nodes if they are running, and start them again."""
        self.kill(*(id for id in ids if id in self.running))
        self.start(*ids, **options)

    def resident_bytes(self, id: str) -> int:
        """Return the node's resident memory."""
        pages = int(Path(f"/proc/{self.pid(id)}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    def peak_bytes(self, id: str) -> int:
        """Return the node's peak resident memory."""
        status = Path(f"/proc/{self.pid(id)}/status").read_text()
        return 1024 * int(next(line for line in status.splitlines() if line.startswith("VmHWM:")).split()[1])

    def descriptors(self, id: str) -> int:
        """Return the node's number of open file descriptors."""
        return len(list(Path(f"/proc/{self.pid(id)}/fd").iterdir()))

    def recover(self) -> None:
        """Prepare for the next test: resume paused nodes, kill modified ones and clear the server logs.

        The caller must then call `start`.
        """
        self._close_clients()
        for id in self.running:
            self.send_signal(id, signal.SIGCONT)
        modified = {*self.modules, *self.prefixes, *(id for id, options in self._own_options.items() if options)}
        self.kill(*(modified & {*self.running}))
        self.modules.clear()
        self.prefixes.clear()
        for id in self.ids:
            self.output(id).write_text("")

    def _close_clients(self) -> None:
        for client in [*self._clients, *self._probes.values()]:
            client.close()
            client.connection_pool.disconnect()
        self._clients.clear()
        self._probes.clear()

    def close(self) -> None:
        """Close all connections and kill all nodes."""
        self._close_clients()
        self.kill(*self._processes)
        self._reservations.close()

    # Changing the members. Use a cluster of your own, not the reused one.

    def add_member(self, id: str, at: str | None = None, **options: object) -> None:
        """Add a new node through the member `at`, start it, and wait until it votes.

        A sole founder must have `join` first: see `let_grow`.
        """
        self.change_members("ADD", self.reserve(id), at)
        self.start_joiner(id, **options)
        self.wait_for_voters()

    def remove_member(self, id: str, at: str | None = None) -> None:
        """Remove a member through the member `at`. If it is running, wait for it to exit with code 6."""
        is_serving = id in self._serving()
        self.change_members("REMOVE", id, at)
        self.forget(id)
        if is_serving:
            code = self.wait_for_exit(id)
            assert code == 6, f"{id} exited with {code} after its removal"

    def let_grow(self) -> None:
        """Restart a sole founder with `join`."""
        (id,) = self.ids
        self.own_options[id]["join"] = self.info(id)["cluster_id"]
        self.stop(id)
        self.start(id)

    def reserve(self, id: str) -> str:
        """Give a future member its ports and its certificate, unless it has them. Return its `member_spec`."""
        if id not in self.client_ports:
            self.client_ports[id], self.peer_ports[id] = self._own_ports(2)
            if self.http_ports:
                (self.http_ports[id],) = self._own_ports(1)
            self._issue_certificate(id)
        return self.member_spec(id)

    def start_joiner(self, id: str, **options: object) -> None:
        """Start a new node with --join, before or after MEMBER ADD, and append it to `ids`. It keeps `options`."""
        self.reserve(id)
        self.own_options[id] |= {"join": self.info(self._serving()[0])["cluster_id"], **options}
        self._set_ids(dict.fromkeys((*self.ids, id)))
        self.start(id)

    def forget(self, id: str) -> None:
        """Take a removed member out of `ids`. Its ports and files stay, and `launch` can still start it."""
        self._set_ids(other for other in self.ids if other != id)

    def _set_ids(self, ids: Iterable[str]) -> None:
        """Existing nodes keep their --cluster, like machines whose config files nobody edits."""
        for id in self.ids:
            self.own_options[id].setdefault("cluster", self.options.get("cluster", self.spec))
        self.ids = tuple(ids)

    def _serving(self) -> list[str]:
        return [id for id in self.ids if id in self.running and id not in self._paused]

    def change_members(self, action: str, member: str, at: str | None = None) -> None:
        """Send MEMBER ADD or MEMBER REMOVE to `at`, or to the oldest other member. Repeat it on a temporary error."""
        probe = self._probe(at or next(id for id in self._serving() if id != member))
        deadline = time.monotonic() + HANG_S
        while True:
            try:
                probe.execute_command("MEMBER", action, member)
                return
            except redis.ResponseError as error:
                may_pass = isinstance(error, TryAgainError | ClusterDownError) or str(error).startswith("UNKNOWN")
                if not may_pass or time.monotonic() > deadline:
                    raise
            time.sleep(POLL_S)

    def wait_for_voters(self, timeout_s: float = HANG_S) -> None:
        """Wait until each running member has committed that the voters are `ids`."""

        def agrees(id: str) -> bool:
            info = self.maybe_info(id)
            if info is None or info["commit_seq"] < info["members_seq"]:
                return False
            return sorted(info["voters"].split(",")) == sorted(self.ids)

        eventually(lambda: all(map(agrees, self._serving())), f"the voters are {self.ids}", timeout_s, 5 * POLL_S)

    # Clients

    def client(self, id: str, **options: Any) -> redis.Redis:
        """Return a redis-py client for one node, without retries. It is closed with the cluster."""
        host, port = self.address(id)
        options = {"socket_timeout": HANG_S, "socket_connect_timeout": HANG_S, **options}
        client = redis.Redis(host=host, port=port, retry=Retry(NoBackoff(), 0), **options)
        self._clients.append(client)
        return client

    def connect(self, id: str, timeout_s: float = HANG_S) -> Wire:
        """Open a raw connection to the client port. The caller closes it."""
        return Wire(self.address(id), timeout_s)

    def is_listening(self, id: str) -> bool:
        """Return whether the client port is open, even if the node is still loading."""
        try:
            self.connect(id).close()
        except ConnectionRefusedError:
            return False
        return True

    def connect_to_peer_port(self, id: str, timeout_s: float = HANG_S) -> Wire:
        """Open a raw connection to the peer port. The caller closes it."""
        return Wire(self.peer_address(id), timeout_s)

    def _probe(self, id: str) -> redis.Redis:
        if id not in self._probes:
            host, port = self.address(id)
            retry: Any = Retry(NoBackoff(), 0)
            options = {"protocol": 2, "socket_timeout": HANG_S, "socket_connect_timeout": HANG_S, **self.credentials}
            self._probes[id] = redis.Redis(host, port, retry=retry, **options)
            self._probes[id].response_callbacks.pop("INFO", None)
        return self._probes[id]

    def _close_probe(self, id: str) -> None:
        probe = self._probes.pop(id, None)
        if probe is not None:
            probe.close()

    def info(self, id: str, section: str = "raft") -> Info:
        """Return one section of INFO."""
        text: Any = self._probe(id).execute_command("INFO", section)
        return parse_info(text.decode() if isinstance(text, bytes) else str(text))

    def maybe_info(self, id: str, section: str = "raft") -> Info | None:
        """Return one section of INFO, or None if the node is down, paused or still loading."""
        if id in self._paused:
            return None
        try:
            return self.info(id, section)
        except (redis.ConnectionError, redis.TimeoutError):
            self._close_probe(id)
            return None

    def digest(self, id: str) -> str:
        """Return the node's reply to DEBUG DIGEST."""
        answer: Any = self._probe(id).execute_command("DEBUG", "DIGEST")
        return answer.decode() if isinstance(answer, bytes) else str(answer)

    # Waiting

    def wait_for_log(self, id: str, text: str, since: int = 0) -> str:
        """Wait for `text` in the server log after the offset `since`, and return that part of the log.

        A node writes its log in a thread, so a line can appear after a reply has already shown the same event.
        """
        eventually(lambda: text in self.log_text(id)[since:], f"{id} logs {text!r}")
        return self.log_text(id)[since:]

    def wait_for_info(self, id: str, section: str = "raft", **expected: object) -> Info:
        """Wait until one INFO reply has all the expected values, and return that reply."""
        seen: Info = {}

        def matches() -> bool:
            seen.update(self.maybe_info(id, section) or {})
            return all(seen.get(name) == value for name, value in expected.items())

        try:
            eventually(matches, f"INFO {section} of {id} has {expected}")
        except AssertionError as error:
            error.add_note(f"it has { ({name: seen.get(name) for name in expected}) }")
            raise
        return seen

    def wait_for_leader(self, timeout_s: float = HANG_S) -> str:
        """Wait until all running nodes agree on a leader that has committed in its term, and return its ID."""
        return eventually(self.maybe_leader, "all running nodes agree on a leader", timeout_s)

    def maybe_leader(self) -> str | None:
        infos = [self.maybe_info(id) for id in self.running]
        seen = {(info["leader"], info["term"]) if info else ("", 0) for info in infos}
        leader = seen.pop()[0] if len(seen) == 1 else ""
        if not leader or leader not in self.running:
            return None
        info = self.maybe_info(leader)
        return leader if info and info["role"] == "leader" and info["commit_seq"] == info["last_seq"] else None

    def wait_until_all_vote(self, timeout_s: float = HANG_S) -> None:
        """Wait until every running node is a voter."""

        def all_vote() -> bool:
            infos = [self.maybe_info(id) for id in self.running]
            return all(info and info["may_vote"] for info in infos)

        eventually(all_vote, "every running node is a voter", timeout_s)

    def followers(self) -> list[str]:
        """Wait for a leader, and return the other running nodes."""
        leader = self.wait_for_leader()
        return [id for id in self.running if id != leader]

    def wait_until_equal(self, *ids: str, timeout_s: float = HANG_S) -> str:
        """Wait until the given nodes, or all running nodes, have applied the same complete log. Return their digest.

        Fail immediately if two nodes differ at the same applied seq, because waiting cannot fix that.
        """
        chosen = ids or tuple(self.running)
        before: list[Info] = []

        def all_applied() -> bool:
            nonlocal before
            infos = [self.maybe_info(id) for id in chosen]
            before = [info for info in infos if info]
            ends = {seq for info in before for seq in (info["last_seq"], info["applied_seq"])}
            return len(before) == len(chosen) and len(ends) == 1

        def settled_digest() -> str | None:
            if not all_applied():
                return None
            seq = before[0]["applied_seq"]
            digests = {id: self.digest(id) for id in chosen}
            if any(self.info(id)["applied_seq"] != seq for id in chosen):
                return None
            checksums = {info["node"]: info["log_checksum"] for info in before}
            assert len(set(checksums.values())) == 1, f"the logs differ at seq {seq}: {checksums}"
            assert len(set(digests.values())) == 1, f"the key spaces differ at seq {seq}: {digests}"
            return digests[chosen[0]]

        return eventually(settled_digest, f"{', '.join(chosen)} have applied the same log", timeout_s)
