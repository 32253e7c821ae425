"""The memory budget for clients: one limit on everything that connections make a node hold.

    above 1/2    Memory is *tight*. Large requests are read one at a time (intake.py), and large reads wait for room
                 (service/read_queues.py).
    above 4/5    It is *nearly full*. A large request that stalls keeps its turn for a while.
    above all    The largest holders are disconnected.

The first two levels also count the next read from each client with a large unfinished request. The node cannot refuse
that read, and clients that have stalled together send it at the same moment.

The total is measured by visiting the sessions, so no counter can drift. Between two measurements, the node only adds up
what it allocates, to know when the next one is due. docs/internals/design/memory.md lists what is counted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from kvnode import log_events
from kvnode.node.context import NodeContext
from kvnode.node.sessions.session import RemoteSession, Session

SMALL_BYTES = 64 * 1024
"""A request or reply of up to this size does not wait for memory."""
READ_BYTES: Final = 256 * 1024
"""The most that the event loop reads from a socket at once."""
LINK_BYTES_MAX: Final = 16 * 1024 * 1024
"""A member's forwarded requests wait while more than this has yet to be sent to it."""
MEASURE_MS: Final = 1000.0
"""The longest interval between measurements. While work waits for memory, every sweep is followed by one."""


def next_read_bytes(session: Session) -> int:
    """Return how much one more read may add to the session's unfinished request or transaction."""
    requests, unparsed = session.input.requests, session.input.unparsed
    if session.transaction is not None or not requests.is_inside_last_argument:
        return READ_BYTES
    return min(READ_BYTES, max(0, requests.missing_bytes - (0 if unparsed is None else unparsed.size)))


class Unsent:
    """The output that the runtime has yet to send, in bytes by client id and by member.

    `shared_bytes` is the part of `clients` that counts the same message again. `stalled` clients have stopped reading.
    """

    def __init__(self) -> None:
        self.clients: dict[int, int] = {}
        self.members: dict[str, int] = {}
        self.shared_bytes = 0
        self.stalled: set[int] = set()


class ClientMemory:
    """Measures the memory that clients use, and enforces its limit.

    `used` and `unsent` are the last measurement, for which the runtime provides `get_unsent`. `expected` adds the
    next read from each client with a large unfinished request.

    `is_congested`: so much waits for a commit that the leader evaluates nothing more. `slow_members` are those beyond
    LINK_BYTES_MAX. Each function in `shared` returns memory that is held for clients, but belongs to none of them."""

    def __init__(
        self,
        node: NodeContext,
        clients: dict[int, Session],
        all_sessions: Callable[[], Iterable[Session]],
        disconnect: Callable[[int], None],
        get_unsent: Callable[[], Unsent],
    ) -> None:
        self.limit = node.config.client_memory_limit
        self.used = self.expected = self.evicted = 0
        self.is_tight = self.is_nearly_full = False
        self.is_congested = False
        self.slow_members: set[str] = set()
        self.unsent = Unsent()
        self.get_unsent = get_unsent
        self.shared: list[Callable[[], int]] = []
        self.measure_after_bytes = 0  # the value of `Turn.allocated` at which the next measurement is due
        self._config = node.config
        self._turn = node.turn
        self._clients = clients
        self._all_sessions = all_sessions
        self._disconnect = disconnect
        self._measure_due_ms = 0.0

    def has_room(self, size: int) -> bool:
        """Whether work that takes `size` bytes may start. Larger work stops sooner, which leaves room for smaller."""
        used = self.used + self._turn.allocated
        if used > self.limit // 2 and not self.is_tight:
            self.measure_after_bytes = 0  # Much of what was allocated may be free again.
            self._turn.outputs.wants_turn = True
        return used <= self.limit // 2 or size <= max(SMALL_BYTES, (self.limit * 3 // 4 - used) // 4)

    def delays(self, session: Session) -> bool:
        """Whether the leader must let earlier replies drain before it evaluates more of the session's commands."""
        return self.is_congested or (isinstance(session, RemoteSession) and session.peer in self.slow_members)

    def _total(self, unsent: Unsent) -> tuple[int, int]:
        """Return the bytes that are held, and the part of them that is in flight."""
        used = sum(unsent.clients.values()) - unsent.shared_bytes + sum(unsent.members.values())
        in_flight = 0
        scripts: dict[int, int] = {}
        for session in self._all_sessions():
            session.trim_last_command()
            used += session.own_memory()
            in_flight += session.memory_in_flight()
            if session.scripts.large:
                used -= sum(session.scripts.large.values())
                scripts.update(session.scripts.large)
        return used + in_flight + sum(scripts.values()) + sum([count() for count in self.shared]), in_flight

    def _next_reads(self) -> int:
        size = 0
        for session in self._clients.values():
            if session.input.unparsed is None and session.unfinished_memory() > SMALL_BYTES:
                size += next_read_bytes(session)
        return size

    def sweep(self) -> None:
        if self.is_tight or self.is_congested or self.slow_members or self._turn.now_ms >= self._measure_due_ms:
            self.measure_after_bytes = 0

    def measure(self) -> None:
        """Call this at the start of a turn, when the runtime has all earlier output."""
        self.limit = limit = self._config.client_memory_limit
        self.unsent = self.get_unsent()
        self.used, in_flight = self._total(self.unsent)
        self.expected = expected = self.used + self._next_reads()
        self.is_tight, self.is_nearly_full = expected > limit // 2, expected > limit * 4 // 5
        self.is_congested = in_flight > limit // 4
        self.slow_members = {member for member, size in self.unsent.members.items() if size > LINK_BYTES_MAX}
        self._turn.allocated = 0
        self.measure_after_bytes = limit // (32 if self.is_tight else 8)
        self._measure_due_ms = self._turn.now_ms + MEASURE_MS
        if self.used > limit:
            self._evict_down_to(limit, spares_waiting=False)

    def make_room(self, reserved_bytes: int) -> None:
        """Free memory for work that has waited in vain. Clients whose own input waits for memory are spared.

        `reserved_bytes` belong to running reads, for which no client must give way."""
        self._evict_down_to(self.limit // 2 + reserved_bytes, spares_waiting=True)

    def _evict_down_to(self, target: int, *, spares_waiting: bool) -> None:
        """Disconnect the largest holders, stalled ones first. A client far below an equal share is never the cause."""
        unsent = self.unsent
        held = unsent.clients.copy()  # A connection that is closing may have no session.
        for session in self._clients.values():
            if not (spares_waiting and session.input.unparsed is not None and not session.output.is_backed_up):
                held[session.id] = held.get(session.id, 0) + session.own_memory()
        least = self.limit // 4 // max(1, len(held), len(self._clients))
        # If most of the memory is output, its receivers go first. Otherwise slow subscribers would evict the publisher.
        is_mostly_output = sum(unsent.clients.values()) - unsent.shared_bytes > self.used // 2
        slow = {id for id, size in unsent.clients.items() if is_mostly_output and size > least}
        largest = sorted([(id in unsent.stalled, id in slow, size, id) for id, size in held.items() if size > least])
        shared_part = unsent.shared_bytes / max(1, sum(unsent.clients.values()))
        while largest and self.used > target:
            _, _, size, client_id = largest.pop()
            self.used -= size - int(shared_part * unsent.clients.pop(client_id, 0))
            self.evicted += 1
            self.measure_after_bytes = 0
            client = self._clients.get(client_id)
            fields = eviction_fields(client_id, client.info.address if client else "?", size)
            self._turn.log_event("warning", log_events.CLIENT_EVICTED, **fields)
            self._disconnect(client_id)


def eviction_fields(client_id: int, address: str, size: int) -> dict[str, object]:
    return {"client": client_id, "address": address, "held_bytes": size, "limit": "client_memory_bytes_max"}
