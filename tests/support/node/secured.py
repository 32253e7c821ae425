"""Users for the in-process cluster."""

from kvnode.access.rules import parse_users
from kvnode.access.users import OPEN, Users
from kvnode.node import events as ev
from tests.support.every_command import USERS
from tests.support.small_cluster import led_by


def load_users(cluster, text, ids=None):
    """Do what the runtime does when the ACL file changes."""
    for id in ids or cluster.hosts:
        cluster.hosts[id].access.users = Users(OPEN.by_name | parse_users(text))
        cluster.hosts[id].post(ev.USERS_CHANGED)
    cluster.settle()


def secured(more_users=b"", **settings):
    """Return a cluster with the leader A, in which the password of each user NAME is NAME-pw."""
    cluster = led_by("A", **settings)
    load_users(cluster, USERS + more_users)
    return cluster


def log_in(cluster, id, user):
    client = cluster.client(id)
    if user is not None:
        assert client.ask(f"AUTH {user} {user}-pw") == b"OK"
    return client


def pipeline(client, *requests):
    client.send(*requests)
    client.host.cluster.settle()
    return client.take()
