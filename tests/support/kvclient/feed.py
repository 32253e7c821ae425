"""Helpers for tests of the change feed on real nodes."""

import subprocess
from contextlib import contextmanager

from tests.support.cluster.checkpoints import persistence
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually, node_environment
from tests.support.cluster.restoring import NAME, kvnode_output, restore


def addresses(cluster, first=""):
    ids = sorted(cluster.ids, key=lambda id: id != first)
    return ",".join(f"{cluster.host}:{cluster.client_ports[id]}" for id in ids)


@contextmanager
def running(cluster, *command, **streams):
    """Run a program that uses the cluster, and kill it afterwards."""
    environment = node_environment() | {"KVCLIENT_NODES": addresses(cluster)}
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE) | streams
    with subprocess.Popen(command, env=environment, text=True, **streams) as process:
        try:
            yield process
        finally:
            process.kill()


def compact(cluster, ids=""):
    """Write to the key `filler` until all nodes, or `ids`, lack the present log. Use the options SMALL."""
    leader = cluster.wait_for_leader()
    seq, client = cluster.info(leader)["last_seq"], cluster.client(leader)

    def is_compacted():
        client.set("filler", bytes(200_000))
        return all(persistence(cluster, id)["oldest_seq"] > seq + 1 for id in ids or cluster.ids)

    eventually(is_compacted, "the log is compacted", poll_s=0.2)


def back_up(cluster, *options):
    kvnode_output("backup", cluster.directory / "backup", "--node", addresses(cluster), *options)


def restore_in_place(cluster, *options):
    """Replace the cluster with one that is restored from the file of `back_up`, at the same addresses."""
    cluster.kill(*cluster.ids)
    for id in cluster.ids:
        cluster.wipe(id)
        restore(cluster, id, cluster.directory / "backup", *options)
    cluster.options["cluster_name"] = NAME
    started(cluster)
