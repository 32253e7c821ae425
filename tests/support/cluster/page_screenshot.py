"""Regenerates docs/guide/live-page.png from a real cluster: `python -m tests.support.cluster.page_screenshot`.

It takes two minutes, which is the time that the charts cover. While a client writes, B is killed and restarted, and
then C is killed. It needs chromium, chromedriver and pngquant, and looks best with the Inter font.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from tests.support.cluster.browser import Browser, HttpCluster, member
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import ROOT, eventually
from tests.support.cluster.load import load

TARGET = ROOT / "docs/guide/live-page.png"
EVENTS_SHOWN = 5


def run_scenario(cluster: HttpCluster, page: Browser) -> bytes:
    if cluster.wait_for_leader() != "A":
        cluster.client(cluster.wait_for_leader()).execute_command("FAILOVER", "TO", *cluster.address("A"))
        eventually(lambda: cluster.maybe_leader() == "A", "A is the leader")
    cluster.client("A").rpush("rq:queue:mail", *range(1200))
    page.open(cluster.url("A"))
    with load(cluster, "steady", "A", clients=2, pipeline=5, pause_ms=20):
        time.sleep(30)
        with load(cluster, "burst", "A", clients=2, pipeline=5, pause_ms=20):
            time.sleep(25)
        time.sleep(33)
        cluster.kill("B")
        time.sleep(15)
        cluster.start("B")
        page.wait_for(member("B", ".note"), "Fetched")
        time.sleep(2)
        cluster.client("A").bgsave()
        time.sleep(6)
        cluster.kill("C")
        time.sleep(10)
        page.wait_for(member("C", ".note"), "behind")
        height = page.box(f"#events li:nth-child({EVENTS_SHOWN})")["bottom"] - page.box("#events")["top"]
        page.run("document.getElementById('events').style.maxHeight = arguments[0]", f"{height}px")
        return page.screenshot()


def main() -> None:
    if missing := [name for name in ("chromium", "chromedriver", "pngquant") if not shutil.which(name)]:
        sys.exit(f"Install {', '.join(missing)} first.")
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(HttpCluster(Path(directory), options={"maxmemory": "32MiB", "http_key_names": 1})) as cluster,
        closing(Browser()) as page,
    ):
        started(cluster)
        page.emulate(width=960, scale=1.5)
        image = run_scenario(cluster, page)
    command = ["pngquant", "--speed=1", "--nofs", "--strip", "-"]
    TARGET.write_bytes(subprocess.run(command, input=image, stdout=subprocess.PIPE, check=True).stdout)


if __name__ == "__main__":
    main()
