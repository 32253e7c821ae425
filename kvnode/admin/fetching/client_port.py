"""Fetches records and checkpoints from one member with BACKUP, which needs release 0.5.0 or later."""

from __future__ import annotations

from typing import TypeVar

from kvclient import KVError
from kvclient.request_base import Request
from kvclient.requests import command
from kvnode.admin.cluster.connection import Connection
from kvnode.admin.cluster.connector import Connector, OutOfReach
from kvnode.admin.errors import Denied
from kvnode.admin.fetching.errors import LoginRefused, NotPermitted, Refused, Unreachable
from kvnode.admin.fetching.fetcher import CONNECT_S, SILENCE_S
from kvnode.config.members import Address
from kvnode.node.protocol.checkpoints import CheckpointPiece
from kvnode.node.protocol.repair import Fetched
from kvnode.store.setting_names import parse_claims

T = TypeVar("T")


class ClientPortTransport:
    """A Transport to a member's client port, on which other commands can be sent too."""

    def __init__(self, address: Address, connection: Connection) -> None:
        self.address, self._connection = address, connection

    @staticmethod
    def open(connector: Connector, address: Address, timeout: float = CONNECT_S) -> ClientPortTransport:
        """Connect to the member with this listed address."""
        try:
            return ClientPortTransport(address, connector.connect(str(address), timeout))
        except Denied as error:
            raise LoginRefused(str(error), error.reason) from None
        except OutOfReach as error:
            raise Unreachable(error.text, error.own_problem.reason) from None

    def close(self) -> None:
        self._connection.close()

    def fetch(self, after_seq: int, after_checksum: int) -> Fetched:
        records, why, leads = self.execute(command("BACKUP", "LOG", after_seq, after_checksum))
        return Fetched(0, records, why.decode(), bool(leads))

    def fetch_checkpoint(self, seq: int, offset: int) -> CheckpointPiece:
        records, why, leads, seq, size = self.execute(command("BACKUP", "CHECKPOINT", seq, offset))
        return CheckpointPiece(0, records, why.decode(), bool(leads), seq, size)

    def claims(self, timeout: float = SILENCE_S) -> dict[int, int]:
        """Return the archivers' claims that the member has applied. No term is 0, so this logs nothing."""
        return parse_claims(self.execute(command("BACKUP", "CLAIM", 0, 0), timeout))

    def execute(self, request: Request[T], timeout: float = SILENCE_S) -> T:
        try:
            return self._connection.execute(request, timeout)
        except KVError as error:
            kind = {"ERR": Refused, "NOPERM": NotPermitted}.get(error.code, Unreachable)
            raise kind(f"{self.address}: {error.reason}", error.reason) from None
