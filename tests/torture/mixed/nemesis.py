"""The nemesis of a mixed run, which also acts as an operator: it pauses clients and changes the members."""

from __future__ import annotations

import shutil
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from random import Random
from threading import Event

import hiredis

from tests.support.cluster.harness import eventually
from tests.support.faults.cluster import EXIT_REFUSED
from tests.torture import faults
from tests.torture.checks import require
from tests.torture.mixed.application import RECONNECT_S
from tests.torture.mixed.cluster import FOUNDER, ChangingCluster
from tests.torture.mixed.connection import Connection
from tests.torture.nemesis import Nemesis

EXIT_REMOVED = 6
MEMBERS_MIN, MEMBERS_MAX = 3, 5
REQUESTS_MAX = 8
SCRIPT_KEY = "endless"
ENDLESS = "redis.call('SET', KEYS[1], 'unfinished') while true do end"

EXCLUDED = {"loss", "repeat", "reorder", "replay", "cuts in mid-frame", "clock", "disk is full", "wipe", "rot"}
"""TLS hides the frames, a clock jump invalidates certificates, and the last three rely on a fixed set of members."""
KINDS = sorted({*faults.FAULTS, "unpause the clients"} - EXCLUDED)
"""The faults from which a round draws."""
IN_EVERY_ROUND = ("pause the clients", "freeze", "change the members", "checkpoint")


def _ask(connection: Connection, command: tuple[str, ...]) -> None:
    """A founder with its first settings adds no member while it leads, so ask for another leader."""
    try:
        connection.ask(*command)
    except hiredis.ReplyError as error:
        if "would found a second cluster" not in str(error):
            raise
        with suppress(hiredis.ReplyError):
            connection.ask("FAILOVER")
        raise ConnectionError(str(error)) from error


class Operator(Nemesis):
    cluster: ChangingCluster

    def __init__(self, cluster: ChangingCluster, seed: object, socket_timeout_s: float) -> None:
        super().__init__(cluster, seed)
        self.faults = self.faults | {
            "pause the clients": Operator._pause_clients,
            "unpause the clients": lambda _, random, __: self._request(random, "CLIENT", "UNPAUSE"),
            "freeze": Operator._freeze,
            "change the members": Operator._change_members,
            "checkpoint": lambda _, random, __: self._request(random, "BGSAVE"),
        }
        self._socket_timeout_s = socket_timeout_s
        self._leaving = ""
        self._threads = ThreadPoolExecutor(REQUESTS_MAX)
        self._requests: dict[Future[None], tuple[str, ...]] = {}
        self._is_closed = Event()

    def close(self) -> None:
        self._is_closed.set()
        self._threads.shutdown()

    def _request(self, random: Random, *command: str) -> None:
        """Send a command while the faults continue. `heal` waits for it."""
        self._requests[self._threads.submit(self._repeat, random, *command)] = command

    def _repeat(self, random: Random, *command: str) -> None:
        """Repeat a command until it succeeds or fails for good, at random members other than one that it names."""
        while not self._is_closed.wait(RECONNECT_S):
            node = random.choice([id for id in self.cluster.ids if id not in command])
            with suppress(OSError):
                self._send(node, *command)
                return

    def _send(self, node: str, *command: str) -> None:
        with closing(Connection(self.cluster, node, self._socket_timeout_s)) as connection:
            _ask(connection, command)
        self.log(f"{node} has acknowledged {' '.join(command)}")

    # Faults

    def _pause_clients(self, random: Random, duration_s: float) -> None:
        """The pause outlasts the workers' socket timeout."""
        pause_ms = round(1000 * (self._socket_timeout_s + duration_s))
        self._request(random, "CLIENT", "PAUSE", str(pause_ms), random.choice(("WRITE", "WRITE", "ALL")))

    def _freeze(self, random: Random, duration_s: float) -> None:
        """The node wakes up after its clients have timed out."""
        if id := self.pick(random):
            self.pause(id, self._socket_timeout_s + duration_s)

    def _change_members(self, random: Random, _: float) -> None:
        cluster = self.cluster
        if len(cluster.ids) <= random.randrange(MEMBERS_MIN, MEMBERS_MAX):
            self.start(id := cluster.add_machine())
            self._request(random, "MEMBER", "ADD", cluster.member_spec(id))
        else:
            self._leaving = self.pick(random) or random.choice(cluster.ids)
            self._request(random, "MEMBER", "REMOVE", self._leaving)

    # Recovery

    def _record_exit(self, id: str, why: str = "") -> None:
        """A removed member is restarted like any other until the round ends, and must exit again."""
        if id == self._leaving:
            self._allowed_exit_codes[id].add(EXIT_REMOVED)
        super()._record_exit(id, why)

    def _ensure_running(self, id: str) -> bool:
        return super()._ensure_running(id) or id == self._leaving

    def heal(self) -> None:
        """Also wait until every request has succeeded and all nodes agree on the new voters."""
        super().heal()
        while self._requests:
            request, command = self._requests.popitem()
            eventually(request.done, f"{' '.join(command)} succeeds")
            request.result()
        if id := self._leaving:
            eventually(lambda: id not in self.cluster.running, f"{id} exits after its removal")
            self._record_exit(id)
            self.cluster.forget(id)
            self._leaving = ""
        self.cluster.wait_for_voters()
        self.cluster.wait_until_all_vote()

    # Mistakes in a healthy cluster

    def run_endless_script(self, random: Random) -> None:
        """Kill an endless script through one member, before or after its caller has timed out and repeated it.

        An election can hide the outcome of a kill, so this may take several scripts.
        """
        node, wait_s = random.choice(self.cluster.ids), random.choice((0.0, self._socket_timeout_s + 1))
        eventually(lambda: self._kill_script(random, node, wait_s), f"SCRIPT KILL succeeds at {node}")

    def _kill_script(self, random: Random, node: str, wait_s: float) -> bool:
        self.log("-- endless script")
        call = self._threads.submit(self._repeat, random, "EVAL", ENDLESS, "1", SCRIPT_KEY, str(next(self._numbers)))
        time.sleep(wait_s)
        was_killed = False

        def kill() -> bool:
            nonlocal was_killed
            try:
                self._send(node, "SCRIPT", "KILL")
                was_killed = True
            except hiredis.ReplyError as error:
                require(str(error).startswith("NOTBUSY"), f"SCRIPT KILL at {node}: {error}")
            except OSError:
                self.check_exits()
            return call.done()

        eventually(kill, "the caller of the endless script gets an error", poll_s=RECONNECT_S)
        require(not was_killed or "killed" in str(call.exception()), f"a killed script gave {call.exception()!r}")
        return was_killed

    def replace_disk(self) -> None:
        """Restart the oldest member on an empty disk. The founder keeps its first settings, which list only itself.

        No other fault may be active, because such a node can only learn of its past from the others.
        """
        cluster, id = self.cluster, self.cluster.ids[0]
        self.kill(id, restart_s=None)
        if id == FOUNDER:
            self._start_on_founding_disk()
        cluster.wipe(id)
        self.log(f"the directory of {id} is gone")
        self.start(id, **({} if id == FOUNDER else cluster.current_settings(id)))
        eventually(lambda: self._ensure_running(id), f"{id} answers")

    def _start_on_founding_disk(self) -> None:
        self.cluster.wipe(FOUNDER)
        shutil.copytree(self.cluster.founding_disk, self.cluster.data(FOUNDER))
        self.start(FOUNDER)
        self._allowed_exit_codes[FOUNDER].add(EXIT_REFUSED)
        eventually(lambda: FOUNDER not in self.cluster.running, f"{FOUNDER} refuses its disk from before the growth")
        self._record_exit(FOUNDER, "outdated disk")
