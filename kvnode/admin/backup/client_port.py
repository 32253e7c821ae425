"""Fetches records and checkpoints with BACKUP, as records_client.py does at the peer port."""

from __future__ import annotations

from typing import Any

from kvclient import KVError
from kvclient.requests import command
from kvnode.admin.connector import Connector
from kvnode.admin.errors import Denied
from kvnode.admin.records_client import CONNECT_S, SILENCE_S, Refused, Unreachable
from kvnode.config.members import Address
from kvnode.node.protocol.checkpoints import CheckpointPiece
from kvnode.node.protocol.repair import Fetched


class ClientPortRecords:
    """One connection to the member with this listed address. It has the methods and errors of RecordsClient.

    The node chooses the size of a piece, so `bytes_max` has no effect."""

    def __init__(self, connector: Connector, address: Address) -> None:
        self.address = address
        try:
            self._connection = connector.connect(str(address), CONNECT_S)
        except Denied as error:
            raise Refused(str(error)) from None
        except KVError as error:
            raise Unreachable(error.text) from None

    def close(self) -> None:
        self._connection.close()

    def fetch(self, after_seq: int, after_checksum: int, bytes_max: int) -> Fetched:
        records, why, leads = self._ask("LOG", after_seq, after_checksum)
        return Fetched(0, records, why.decode(), bool(leads))

    def fetch_checkpoint(self, seq: int, offset: int, bytes_max: int) -> CheckpointPiece:
        records, why, leads, seq, size = self._ask("CHECKPOINT", seq, offset)
        return CheckpointPiece(0, records, why.decode(), bool(leads), seq, size)

    def _ask(self, part: str, seq: int, position: int) -> Any:
        try:
            return self._connection.execute(command("BACKUP", part, seq, position), SILENCE_S)
        except KVError as error:
            kind = Refused if error.code in ("ERR", "NOPERM") else Unreachable
            raise kind(f"{self.address}: {error.reason}") from None
