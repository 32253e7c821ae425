"""A cluster whose listed client addresses do not work, and the tunnels and load balancers that lead into it."""

import select
import socket
from contextlib import contextmanager, suppress
from functools import partial
from itertools import cycle

from kvclient.wire import in_background
from tests.support.cluster.harness import HOST, Cluster

LISTED_HOST = "127.0.0.2"


class FarCluster(Cluster):
    """A cluster that lists its client ports at LISTED_HOST, where nothing listens. `address` returns the real ones."""

    def __init__(self, directory, ids="ABC", options=None):
        super().__init__(directory, ids, {"listen": HOST, **(options or {})})

    def member_spec(self, id):
        return f"{id}={LISTED_HOST}:{self.client_ports[id]}/{self.host}:{self.peer_ports[id]}"

    def listed(self, id):
        return LISTED_HOST, self.client_ports[id]


@contextmanager
def tunnel(*targets, at=(HOST, 0)):
    """Yield an address that forwards each connection to the next target, and closes it if that one is down."""

    def forward(near, target):
        with near, suppress(OSError), socket.create_connection(target) as far:
            while data := (source := select.select([near, far], [], [])[0][0]).recv(65_536):
                (far if source is near else near).sendall(data)

    def accept():
        with suppress(OSError):
            for target in cycle(targets):
                in_background(partial(forward, listener.accept()[0], target))

    with socket.create_server(at) as listener:
        accepting = in_background(accept)
        try:
            yield "{}:{}".format(*listener.getsockname())
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            accepting.result()
