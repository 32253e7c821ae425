"""The clients of the job workload: a producer, workers like Celery's, and those that pause them and kill scripts."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import hiredis

from kvnode import versions
from kvnode.reply import CommandError
from tests.simulation.checks import Checks
from tests.simulation.client_connection import ClientConnection
from tests.simulation.clients import pick_node
from tests.simulation.host import Host
from tests.simulation.world import Violation

LIST, SORTED_SET = "queue:list", "{app}:queue:sorted"
"""The default of `redeliver_keys` matches both."""
RECORDED = "jobs:recorded"
POPS = (
    f"BRPOP {LIST} {{seconds}}",
    f"BLPOP jobs:none {LIST} {{seconds}}",
    f"BLMPOP {{seconds}} 1 {LIST} LEFT COUNT 2",
    f"BRPOPLPUSH {LIST} jobs:moved {{seconds}}",
    "BZPOPMIN {{app}}:queue:sorted {seconds}",
)
SOCKET_TIMEOUT_MS = 5000.0
PAUSES_MS = (20, 300, 1500, 8000)
ENDLESS_SCRIPT = "redis.call('DEL',unpack(KEYS));while(true)do(redis.call)('PING')end"
"""It has no spaces, which separate arguments here."""
TEMPORARY = ("CLUSTERDOWN", "LOADING", "MISCONF", "UNKNOWN", "UNBLOCKED")


class SynchronousClient:
    """Sends one command at a time to one node. After an error or a timeout, it closes all its connections."""

    expected_errors: tuple[str, ...] = TEMPORARY
    denials: tuple[str, ...] = ()  # the errors that count as replies
    version = versions.RECEIPTS  # the cluster version that it waits for

    def __init__(self, id: str, checks: Checks, think_ms: float) -> None:
        self.id = id
        self.world = checks.world
        self.checks = checks
        self.random = self.world.random(id)
        self.is_busy = False
        self.works_overtime = False  # whether it goes on after the faults have stopped
        self._think_ms = think_ms
        self._host: Host
        self._life = 0
        self._connections: dict[str, ClientConnection] = {}  # by purpose
        self._request: tuple[ClientConnection, Callable[[Any], None]] | None = None

    def rest(self, reply: Any = None) -> None:
        self.is_busy = False
        self.world.after(self.random.expovariate(1 / self._think_ms), self._step)

    def work_overtime(self) -> None:
        self.works_overtime, self._think_ms = True, 5
        self._step()

    def _step(self) -> None:
        if self.is_busy:
            return
        if not self.world.is_faulty and not self.works_overtime:
            self._leave()
        elif self._find_node():
            self._act()
        else:
            self.world.after(100, self._step)

    def _act(self) -> None:
        raise NotImplementedError

    def _find_node(self) -> bool:
        if not self._connections:
            host = pick_node(self.checks.hosts, self.random)
            if host is None or host.node.applier.keyspace.version < self.version:
                return False
            self._host, self._life = host, host.life
        return True

    def _ask(self, text: str, on_reply: Callable[[Any], None], purpose: str = "") -> None:
        host = self._host
        if purpose not in self._connections:
            if host.node is None or host.life != self._life or host not in self.checks.hosts:
                self._fail("cannot connect")
                return
            self._connections[purpose] = ClientConnection(self, host)
        self.world.log(f"{self.id} at {host.id}: {text:.200}")
        self.is_busy = True
        self._request = self._connections[purpose], on_reply
        self._connections[purpose].send(text.split())
        self.world.after(SOCKET_TIMEOUT_MS, self._on_timeout, self._request)

    def on_data(self, connection: ClientConnection, data: bytes) -> None:
        if self._request is None or connection is not self._request[0]:
            return
        if not (replies := list(connection.replies(data))):
            return
        if isinstance(reply := replies[0], hiredis.ReplyError) and not str(reply).startswith(self.denials):
            if str(reply).startswith("OOM") and self.world.options.fills_memory:
                self.world.count("writes refused at maxmemory")
            elif not str(reply).startswith(self.expected_errors):
                raise Violation(f"S29 an unexpected error: {self.id}: {reply} [{self._host!r}]")
            self._fail(f"gets {reply!s:.60}")
        else:
            (_, on_reply), self._request = self._request, None
            on_reply(reply)

    def on_closed(self, connection: ClientConnection) -> None:
        self._connections = {purpose: each for purpose, each in self._connections.items() if each is not connection}
        if self._request is not None and connection is self._request[0]:
            self._fail("is disconnected")

    def _on_timeout(self, request: object) -> None:
        if request is self._request:
            self._fail("times out")

    def _fail(self, how: str) -> None:
        self.world.log(f"{self.id} {how}")
        self._leave()
        self.rest()

    def _leave(self) -> None:
        for connection in self._connections.values():
            connection.close()
        self._connections, self._request = {}, None


class Producer(SynchronousClient):
    """A client that pushes jobs. `pushed` maps each acknowledged job to the `World.order` at which it was sent.

    An id serves as the client's address, so only a producer with a port in its id is not the workers' neighbor."""

    def __init__(self, checks: Checks) -> None:
        id = checks.world.random("producer's address").choice(("producer", "producer:1"))
        super().__init__(id, checks, checks.world.options.safety_ms / 25)
        self.pushed: dict[bytes, int] = {}

    def _act(self) -> None:
        orders = [self.world.tick() for _ in range(self.random.choice((1, 3, 6)))]
        command, form = self.random.choice([(f"LPUSH {LIST}", " job{}")] * 3 + [(f"ZADD {SORTED_SET}", " 1 job{}")])
        self._ask(command + "".join(map(form.format, orders)), partial(self._on_pushed, orders))

    def _on_pushed(self, orders: list[int], reply: Any) -> None:
        self.pushed |= {b"job%d" % order: order for order in orders}
        self.rest()


class JobWorker(SynchronousClient):
    """Pops a job and records it, on another connection as Celery does or on the same one as RQ does.

    It never retries: if that write fails, it drops the job, and only the receipt can bring it back."""

    def __init__(self, number: int, checks: Checks) -> None:
        super().__init__(f"job worker {number}", checks, (5, 150, 600)[number % 3])
        self._purpose = self.random.choice(("", "recording", "recording"))
        self._jobs: list[str] = []

    def _act(self) -> None:
        self._ask(self.random.choice(POPS).format(seconds=self.random.choice((0.2, 1, 1))), self._on_popped)

    def _on_popped(self, reply: Any) -> None:
        if reply is None:
            self.rest()
            return
        popped = reply if isinstance(reply, bytes) else reply[1]
        self._jobs = [job.decode() for job in (popped if isinstance(popped, list) else [popped])]
        self.world.log(f"{self.id} gets {self._jobs}")
        record = f"SADD {RECORDED} {' '.join(self._jobs)}"
        self.world.after(self.random.choice((0, 5, 50, 300)), self._ask, record, self._on_recorded, self._purpose)

    def _on_recorded(self, added: int) -> None:
        self.world.count("jobs repeated", len(self._jobs) - added)
        self._jobs = []
        self._run_job()

    def _run_job(self) -> None:
        self.rest()

    def _fail(self, how: str) -> None:
        self.world.count("jobs dropped by workers", len(self._jobs))
        self._jobs = []
        super()._fail(how)


class Pauser(SynchronousClient):
    """Pauses the clients, sometimes for longer than their socket timeout."""

    def __init__(self, checks: Checks) -> None:
        super().__init__("pauser", checks, checks.world.options.client_pause_every_ms)

    def _act(self) -> None:
        pause = f"CLIENT PAUSE {self.random.choice(PAUSES_MS)} {self.random.choice(('WRITE', 'WRITE', 'ALL'))}"
        self._ask("CLIENT UNPAUSE" if self.random.random() < 0.2 else pause, self.rest)

    def unpause(self) -> None:
        if not self.is_busy:
            self._leave()
            if self._find_node():
                self._ask("CLIENT UNPAUSE", self.rest)


class ScriptKiller(SynchronousClient):
    """Runs an endless script that deletes all jobs, and kills it. Unless that is rolled back, the jobs are lost.

    A turn takes no virtual time, so a kill over the network is always late. A timely one goes to the leader's poll."""

    expected_errors = (*TEMPORARY, "NOTBUSY", "ERR")

    def __init__(self, checks: Checks) -> None:
        super().__init__("script killer", checks, checks.world.options.script_every_ms)

    def _act(self) -> None:
        for host in self.checks.hosts:
            if host.node is not None:
                kills = host.node.services.host.script_kills
                kills.poll, kills.send_now = partial(self._poll, host), host.resend
        keys = f"3 {LIST} {SORTED_SET} {RECORDED}"
        script = f"EVAL {ENDLESS_SCRIPT} {keys} {self.random.randrange(4)}"  # An identical call is refused for a while.
        if self.random.random() < 0.3:
            self._ask("SCRIPT KILL", self.rest)
        else:
            self._ask(script, self._on_script_reply)

    def _poll(self, host: Host) -> None:
        if self.random.random() < 0.2:
            with suppress(CommandError):
                host.node.services.host.script_kills.kill_own(False, self.id)
                self.world.count("scripts killed")

    def _on_script_reply(self, reply: Any) -> None:
        raise Violation(f"S29 an endless script returns {reply!r}")
