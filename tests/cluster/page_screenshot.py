"""Regenerates docs/live-page.png from a real cluster: `python -m tests.cluster.page_screenshot`.

It takes two minutes, which is the time that the charts cover. While a client writes, B is killed and restarted, and
then C is killed.
"""

from __future__ import annotations

import tempfile
import time
from contextlib import closing
from pathlib import Path

from tests.cluster.browser import Browser, HttpCluster, member
from tests.cluster.conftest import started
from tests.cluster.harness import ROOT, eventually
from tests.cluster.load import load

TARGET = ROOT / "docs" / "live-page.png"
EVENTS_SHOWN = 6


def run_scenario(cluster: HttpCluster, page: Browser) -> None:
    if cluster.wait_for_leader() != "A":
        cluster.client(cluster.wait_for_leader()).execute_command("FAILOVER", "TO", *cluster.address("A"))
        eventually(lambda: cluster.maybe_leader() == "A", "A is the leader")
    page.open(cluster.url("A"))
    with load(cluster, "steady", "A", clients=2, pause_ms=10):
        time.sleep(30)
        with load(cluster, "burst", "A", clients=2, pause_ms=10):
            time.sleep(25)
        time.sleep(33)
        cluster.kill("B")
        time.sleep(15)
        cluster.start("B")
        page.wait_for(member("B", ".note"), "Fetched")
        time.sleep(4)
        cluster.client("A").bgsave()
        time.sleep(4)
        cluster.kill("C")
        time.sleep(10)
        page.wait_for(member("C", ".note"), "behind")
        TARGET.write_bytes(page.screenshot(page.box(f"#events li:nth-child({EVENTS_SHOWN})")["bottom"]))


def main() -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(HttpCluster(Path(directory))) as cluster,
        closing(Browser()) as page,
    ):
        started(cluster)
        page.emulate(width=960, scale=1.25)
        run_scenario(cluster, page)


if __name__ == "__main__":
    main()
