"""A client that sends USAGE to random nodes during the faults, and fills and empties a queue.

S41: In the end, each node's key count, and its depths of that queue and the workers' streams, agree with the log.
"""

from __future__ import annotations

import json
from typing import Any

from kvnode.log.record import Record
from tests.simulation.checks import Checks
from tests.simulation.job_clients import SOCKET_TIMEOUT_MS, SynchronousClient
from tests.simulation.model import Model, Stream
from tests.simulation.workers import STREAMS
from tests.simulation.world import Violation

QUEUE = "rq:queue:usage"
COMMANDS = ("USAGE 0", "USAGE 0", "USAGE 2000", f"RPUSH {QUEUE} a b", f"LPOP {QUEUE}")


class UsageViewer(SynchronousClient):
    def __init__(self, checks: Checks) -> None:
        super().__init__("usage viewer", checks, checks.world.options.safety_ms / 30)

    def start(self) -> None:
        self.rest()

    def _act(self) -> None:
        self._ask(self.random.choice(COMMANDS), self._move_on)

    def _move_on(self, reply: Any) -> None:
        self._leave()
        self.rest()

    def check(self, records: list[Record]) -> None:
        """Keys still expire, so a report counts only if the node's log was at rest meanwhile."""
        model = Model()
        model.extend(records)
        for host in self.checks.hosts:
            self._leave()
            self._host, self._life = host, host.life
            applied_seq, replies = host.node.applier.applied_seq, []
            self._ask("USAGE 0", replies.append)
            self.world.run_until(self.world.now_ms + SOCKET_TIMEOUT_MS, replies.__len__)
            if any(replies) and applied_seq == host.node.raft.index.last_seq == model.last_seq:
                self._compare(json.loads(replies[0]), model)
        self._leave()

    def _compare(self, report: dict[str, Any], model: Model) -> None:
        """The model lacks the contents of the streams that other clients copy."""
        depths = {(0, QUEUE, None): len(model.values.get((0, QUEUE.encode()), ()))}
        for (db, key), stream in model.values.items():
            for group, last_id in stream.groups.items() if key in STREAMS and isinstance(stream, Stream) else ():
                depths[db, key.decode(), group.decode()] = sum(id > last_id for id, _ in stream.entries)
        reported = {(row["db"], row["name"], row["group"]): row["depth"] for row in report["queues"]}
        expected = len(model.values), depths
        if (report["keys"], {queue: reported.get(queue, 0) for queue in depths}) != expected:
            raise Violation(f"S41 the log gives the key count and depths {expected}, but the report is {report}")
        self.world.count("usage reports checked")
