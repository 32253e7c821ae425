"""A cluster whose listed client addresses do not work, and the tunnels and load balancers that lead into it."""

from contextlib import closing, contextmanager

from tests.support.cluster.harness import HOST, Cluster
from tests.support.cluster.proxy import Proxy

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
    with closing(Proxy(*targets, at=at)) as proxy:
        yield proxy.address
