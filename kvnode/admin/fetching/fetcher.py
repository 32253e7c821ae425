"""Sends requests for a cluster's log to whichever member can answer them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Generic, Protocol, TypeVar

from kvnode.admin.cluster.retrying import PATIENCE_S, Retrier
from kvnode.admin.errors import Failure
from kvnode.admin.fetching.errors import NoMemberLeft, Refused
from kvnode.admin.system import System
from kvnode.config.members import Address
from kvnode.node.protocol.checkpoints import CheckpointPiece
from kvnode.node.protocol.repair import Fetched

CONNECT_S = 5.0
"""Connection timeout for each of a member's addresses."""
SILENCE_S = 10.0
"""Receive timeout. A request fails if no bytes arrive for this long."""
PIECE_PAUSE_S = 0.01
"""The pause after each piece of a download, which limits the load on the member to 100 MB/s."""


class Transport(Protocol):
    """One connection to a member. Its methods raise FetchError, after which it must not be used."""

    address: Address

    def fetch(self, after_seq: int, after_checksum: int) -> Fetched:
        """Fetch the records that follow (after_seq, after_checksum) in the member's log."""

    def fetch_checkpoint(self, seq: int, offset: int) -> CheckpointPiece:
        """Fetch a piece of the checkpoint at `seq`, where 0 means the newest and 1 the oldest."""

    def close(self) -> None: ...


T = TypeVar("T")
Via = TypeVar("Via", bound=Transport)


class LogFetcher(Generic[Via]):
    """A client for the members of one cluster. It stays with one member until a request fails, and then moves on.

    `connect` opens a transport to one of the `addresses`."""

    def __init__(self, system: System, addresses: Iterable[Address], connect: Callable[[Address], Via]) -> None:
        self._system, self._connect = system, connect
        self._addresses = deque(addresses)
        self._transport: Via | None = None  # to the first address

    @property
    def addresses(self) -> list[Address]:
        """The members in the order in which the next request tries them."""
        return list(self._addresses)

    @property
    def is_connected(self) -> bool:
        return self._transport is not None

    def ask(self, question: Callable[[Via], T], *, is_patient: bool = True) -> T:
        """Return the first member's answer to `question`, which raises Failure to reject one. Raises NoMemberLeft.

        Each member is tried at least once. A patient request retries them for PATIENCE_S, unless all have refused."""
        errors: dict[Address, Failure] = {}
        for _ in Retrier(self._system).polls(PATIENCE_S if is_patient else 0):
            for address in self.addresses:
                try:
                    if self._transport is None:
                        self._transport = self._connect(address)
                    return question(self._transport)
                except Failure as error:
                    errors[address] = error
                    self.skip_member()
            if all(isinstance(error, Refused) for error in errors.values()):
                break
        raise NoMemberLeft(errors)

    def pause(self) -> None:
        """Wait between the pieces of a download."""
        self._system.sleep(PIECE_PAUSE_S)

    def skip_member(self) -> Address:
        """Switch to the next member, and return the address of the previous one."""
        self.close()
        self._addresses.rotate(-1)
        return self._addresses[-1]

    def switch_to(self, address: Address) -> None:
        """Connect to one of the members. If that raises Failure, the current connection stays in use."""
        transport = self._connect(address)
        self.close()
        self._transport = transport
        self._addresses.rotate(-self._addresses.index(address))

    def set_members(self, addresses: list[Address]) -> None:
        if {*addresses} != {*self._addresses}:
            self.close()
            self._addresses = deque(addresses)

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()
            self._transport = None
