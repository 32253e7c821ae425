"""Reads what one running member shows of its history, to compare it with a source or an archive."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, replace

from kvclient.cluster.node_info import NodeInfo
from kvclient.requests import dbsize
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.routes import Routes
from kvnode.admin.errors import Failure
from kvnode.admin.fetching.client_port import ClientPortTransport
from kvnode.admin.history.archive.contents import checkpoint_header
from kvnode.admin.history.relation import Outline, outline_of_member
from kvnode.config.members import parse_address
from kvnode.log.mark import RecordEnd
from kvnode.log.record import BadRecord, Record, split
from kvnode.node.protocol.repair import Fetched


@dataclass(frozen=True, slots=True)
class MemberLog:
    """The member at `address`, whose INFO is `node`. What it refuses or fails to show is unknown, and no error."""

    connector: Connector
    address: str
    node: NodeInfo

    def outline(self) -> Outline:
        return outline_of_member(self.node, self._fetch)

    def checkpoint_outline(self, *, is_oldest: bool = False) -> Outline | None:
        """Outline its newest or oldest checkpoint, which stands in for the log that it has compacted."""
        with suppress(Failure, BadRecord), self._connect() as member:
            piece = member.fetch_checkpoint(int(is_oldest), 0)
            return Outline(checkpoint_header(bytes(piece.records)).end, claims=self.claims)
        return None

    def claims(self, *, is_linearizable: bool = False) -> dict[int, int] | None:
        with suppress(Failure), self._connect() as member:
            if is_linearizable:
                member.execute(dbsize())
            return member.claims()
        return None

    def records_after(self, after: RecordEnd) -> Iterator[Record]:
        """Yield as many of its records as it gives."""
        seq, checksum = after.seq, after.checksum
        with suppress(Failure, BadRecord), self._connect() as member:
            while data := member.fetch(seq, checksum).records:
                for record in split(bytes(data)):
                    seq, checksum = record.last_seq, record.checksum
                    yield record
                if seq >= self.node.durable_seq:
                    return

    def _fetch(self, seq: int, checksum: int) -> Fetched:
        with suppress(Failure), self._connect() as member:
            return member.fetch(seq, checksum)
        return Fetched(0, b"", "", False)

    def _connect(self) -> closing[ClientPortTransport]:
        """Open a connection. During a restore, the connector's routes may be those of the other cluster."""
        connector = self.connector
        if self.address not in connector.routes.ids or connector.routes.why_foreign(self.node):
            connector = replace(connector, routes=Routes())
            connector.routes.ids[self.address] = self.node.node
        return closing(ClientPortTransport.open(connector, parse_address(self.address)))
