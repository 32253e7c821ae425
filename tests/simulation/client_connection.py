"""The connection through which every simulated client talks to a node."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import hiredis

from tests.simulation.host import Host
from tests.simulation.network import Connection, Endpoint


class ClientConnection(Connection):
    """A connection from `client` to `host`, which is open as soon as it is created.

    The network calls the client's `on_data`, and `on_closed` if the host or a fault ends the connection. It calls
    neither after that or after `close`, so only a client's own timers can refer to an earlier connection."""

    def __init__(self, client: Endpoint, host: Host) -> None:
        super().__init__(host.network, (client, host), (0, host.next_id()), "")
        self.host = host
        self._parser = hiredis.Reader()
        host.on_client(self)

    def send(self, *commands: Sequence[bytes | str]) -> None:
        """Send the commands in one write."""
        self.write(b"".join(hiredis.pack_command(tuple(command)) for command in commands))

    def write(self, data: bytes) -> None:
        self.network.write(self, 0, data)

    def replies(self, data: bytes) -> Iterator[Any]:
        """Yield the replies that the received `data` completes. Stop if the client closes the connection meanwhile."""
        self._parser.feed(data)
        while self.is_open[0] and (reply := self._parser.gets()) is not False:
            yield reply

    def finish(self) -> None:
        """Half-close the connection. Replies still arrive."""
        self.network.finish(self, 0)

    def close(self) -> None:
        self.network.close(self, 0)
