"""The ways in which a leader can fail while a command is in flight."""

import pytest

from kvnode.raft.messages import TimeoutNow


def crash(cluster):
    cluster.crash("A")
    cluster.elect("C")


def crash_and_lead(cluster):
    cluster.crash("A")
    cluster.elect("C")
    cluster.run(10)
    cluster.elect("B")


def freeze(cluster):
    cluster.hold("A")
    cluster.elect("C")


def break_requests(cluster):
    cluster.lose("A>B")  # Whatever A has sent so far is lost too.
    cluster.run(10)
    cluster.lose("B>A")
    cluster.heal()


def break_replies(cluster):
    cluster.lose("A>B")
    cluster.links["B", "A", "data"].in_flight[cluster.hosts["A"]].clear()
    cluster.heal()


FAULTS = [crash, crash_and_lead, freeze, break_requests, break_replies]
any_fault = pytest.mark.parametrize("fault", FAULTS)


def drop_timeout_now(cluster):
    """Make A's leader transfers fail by dropping the message that starts the successor's election."""
    send = cluster["A"].peers.send

    def lossy(peer, message, expected_bytes=0):
        if not isinstance(message, TimeoutNow):
            send(peer, message, expected_bytes)

    cluster["A"].peers.send = lossy
