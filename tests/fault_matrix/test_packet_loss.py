"""Row N9 with real packet loss.

The nodes run in a network namespace whose packet filter drops some peer traffic. Clients connect through a lossless
veth pair.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator

import pytest

from tests.fault_matrix.traffic import LONG_TIMEOUTS, under_traffic
from tests.support.cluster.fixtures import started
from tests.support.faults.cluster import FaultyCluster
from tests.support.faults.fixtures import MakeFaulty
from tests.support.forms import size

LOST_PERCENT = 30
ROUND_REPLIES, ROUND_S, BAD_LUCK_S = 60, 60, 120
"""The loss is random, and TCP doubles its delay after each one. The rate is therefore an average over all rounds."""
OUTSIDE, INSIDE, NET_BITS = "198.18.77.1", "198.18.77.2", 30
"""Addresses from the range that RFC 2544 reserves for network tests."""


def run(*command: str, text: str | None = None) -> None:
    subprocess.run(command, input=text, capture_output=True, text=True, check=True)


class Namespace:
    """A network namespace with a veth pair into it. `close` removes both."""

    def __init__(self) -> None:
        self.name = f"kvnode-test-{os.getpid()}"
        link = f"kv{os.getpid()}"
        run("ip", "netns", "add", self.name)
        try:
            run("ip", "link", "add", link, "type", "veth", "peer", "name", "inside", "netns", self.name)
            run("ip", "address", "add", f"{OUTSIDE}/{NET_BITS}", "dev", link)
            run("ip", "link", "set", link, "up")
            run("ip", "-n", self.name, "address", "add", f"{INSIDE}/{NET_BITS}", "dev", "inside")
            for device in ("inside", "lo"):
                run("ip", "-n", self.name, "link", "set", device, "up")
        except BaseException:
            self.close()
            raise

    @property
    def enter(self) -> list[str]:
        return ["nsenter", f"--net=/run/netns/{self.name}"]

    def drop_packets(self, percent: int, ports: list[int]) -> None:
        """Start dropping `percent` of the packets to and from these ports."""
        port_set = "{" + ",".join(map(str, ports)) + "}"
        chance = f"numgen random mod 100 < {percent} counter drop"
        rules = [
            "flush ruleset",
            "add table ip loss",
            "add chain ip loss input { type filter hook input priority 0; }",
            f"add rule ip loss input tcp dport {port_set} {chance}",
            f"add rule ip loss input tcp sport {port_set} {chance}",
        ]
        run(*self.enter, "nft", "-f", "-", text="\n".join(rules) + "\n")

    def dropped_packets(self) -> int:
        """Return the number of packets dropped so far."""
        shown = subprocess.run([*self.enter, "nft", "list", "ruleset"], capture_output=True, text=True, check=True)
        return sum(map(int, re.findall(r"counter packets (\d+)", shown.stdout)))

    def heal(self) -> None:
        run(*self.enter, "nft", "flush", "ruleset")

    def close(self) -> None:
        run("ip", "netns", "delete", self.name)


@pytest.fixture
def namespace() -> Iterator[Namespace]:
    missing = [tool for tool in ("ip", "nft", "nsenter") if shutil.which(tool) is None]
    if missing:
        pytest.skip(f"real loss of packets needs {', '.join(missing)}")
    try:
        made = Namespace()
    except subprocess.CalledProcessError as error:
        pytest.skip(f"no network namespaces here: {error.stderr.strip()}")
    try:
        yield made
    finally:
        made.close()


def test_n09_lost_packets(make_cluster: MakeFaulty, namespace: Namespace) -> None:
    """The cluster keeps making progress, although TCP's retransmission delays cause elections and slow it down."""
    cluster: FaultyCluster = make_cluster("n09.packets", is_started=False, **LONG_TIMEOUTS)
    cluster.host = INSIDE
    cluster.prefixes = dict.fromkeys(cluster.ids, namespace.enter)
    started(cluster)
    with under_traffic(cluster, "n09.packets") as traffic:
        traffic.wait_for(100)
        namespace.drop_packets(LOST_PERCENT, list(cluster.peer_ports.values()))
        try:
            rounds, dropped, began_s = 0, 0, time.monotonic()
            # The number of packets in a round depends on chance and on how many writes share a batch.
            while rounds < size(1, 2, long=15) or dropped <= size(20, 100, long=1000):
                traffic.wait_for(ROUND_REPLIES, ROUND_S + BAD_LUCK_S)
                rounds, dropped = rounds + 1, namespace.dropped_packets()
                assert dropped > 0
            assert time.monotonic() - began_s < rounds * ROUND_S + BAD_LUCK_S
        finally:
            namespace.heal()
