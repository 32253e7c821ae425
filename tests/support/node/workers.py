"""The workers and producers of a job queue in an in-process cluster, which A leads."""

from kvnode.diagnosis.jobs import job_warnings
from tests.support.cli.views import node_info
from tests.support.small_cluster import led_by

MARGIN = 80_000
JOB = "j" * 1_000
TAKE_DUE = "EVAL return(redis.call('ZPOPMIN',KEYS[1])[1]) 1"
FETCH = "EVAL return{redis.call('ZADD','beats',1,'me'),redis.call('LPOP',KEYS[1])} 1"
"""The first script is a scheduler's. The second fetches a job as Dramatiq does."""


def with_jobs(**settings):
    cluster = led_by("A", value_bytes_max=MARGIN, **settings)
    ask(cluster, "RPUSH queue:q a b c")
    return cluster


def ask(cluster, command, node="A"):
    return cluster.client(node, ip="10.0.0.9").ask(command)


def busy_worker(cluster, node):
    worker = cluster.client(node)
    assert worker.ask("BLPOP queue:q 0") == [b"queue:q", b"a"]
    return worker


def is_oom(reply):
    return isinstance(reply, str) and "OOM command not allowed" in reply


def warnings(cluster):
    members = [node_info(cluster, id) for id in "ABC"]
    return " ".join(job_warnings(members, members["ABC".index(cluster.leader)]))


def with_worker_user(**settings):
    cluster = with_jobs(**settings)
    assert ask(cluster, "ACL SETUSER jobs on nopass ~* +@all -@admin") == b"OK"
    assert ask(cluster, "CONFIG CLUSTERSET worker_user jobs") == b"OK"
    ask(cluster, "RPUSH mail a b c")
    cluster.run(100)
    return cluster


def declared(cluster, node):
    client = cluster.client(node)
    assert client.ask("AUTH jobs x") == b"OK"
    return client


def transaction(client, *commands):
    return [*map(client.ask, ["MULTI", *commands, "EXEC"])][-1]
