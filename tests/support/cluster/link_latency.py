"""Measure a client's median latency with a delay between the members, for the table in docs/reference/SIZING.md."""

import statistics
import tempfile
import timeit
from contextlib import closing
from pathlib import Path

import click

from tests.support.cluster.harness import PRODUCT_TIMEOUTS, Cluster
from tests.torture.links import Links


def start_behind(cluster, links):
    for id in cluster.ids:
        members = cluster.spec
        for other in set(cluster.ids) - {id}:
            address = f":{cluster.client_ports[other]}/"
            members = members.replace(f"{address}{cluster.peer_ports[other]}", f"{address}{links.ports[id, other]}")
        cluster.start(id, cluster=members)
    cluster.wait_until_all_vote()


def median_ms(client, command, requests):
    seconds = timeit.repeat(lambda: client.execute_command(*command.split()), number=1, repeat=requests)
    return 1000 * statistics.median(seconds)


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--round-trip", "round_trips", default=[2, 20, 80], multiple=True, help="Milliseconds; may be repeated.")
@click.option("--requests", default=50, help="Number of requests for each figure.")
def main(round_trips, requests):
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Cluster(Path(directory), options=PRODUCT_TIMEOUTS)) as cluster,
        closing(Links(cluster.peer_ports)) as links,
    ):
        start_behind(cluster, links)
        for round_trip in round_trips:
            links.heal()
            links.add_rule(links.all, delay_ms=round_trip / 2)
            for role, id in (("leader", cluster.wait_for_leader()), ("follower", cluster.followers()[0])):
                for command in ("SET key value", "GET key"):
                    latency = median_ms(cluster.client(id), command, requests)
                    click.echo(f"{round_trip} ms round trip, {command} at the {role}: {latency:.1f} ms")


if __name__ == "__main__":
    main()
