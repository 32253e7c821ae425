"""Tracking connections to a cluster in virtual time."""

import pytest

any_node = pytest.mark.parametrize("node", "AB")
OK = b"OK"
ALL = [b"invalidate", None]


def invalidation(*keys):
    return [b"invalidate", [key.encode() for key in keys]]


def tracking(cluster, node, options="", reads="", hello="HELLO 3"):
    """Return a tracking connection that has read the space-separated keys."""
    client = cluster.client(node)
    client.ask(hello)
    assert client.ask(f"CLIENT TRACKING ON {options}") == OK
    if reads:
        client.ask(f"MGET {reads}")
    return client


def exchange(client, text):
    """Pipeline the commands, which semicolons separate. Return all that arrives without time passing."""
    client.send(*text.split(";"))
    client.host.cluster.settle()
    return client.take()


def write(cluster, text, node="A"):
    replies = exchange(cluster.client(node), text)
    assert len(replies) == text.count(";") + 1
    assert not any(isinstance(reply, str) for reply in replies), replies


def totals(cluster, node):
    """Return the numbers of tracking clients, keys, items and prefixes from INFO."""
    lines = cluster.client(node).ask("INFO").split()
    return [int(line.split(b":")[1]) for line in lines if line.startswith(b"tracking_")]
