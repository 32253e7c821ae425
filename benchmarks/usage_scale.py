"""Measures `kvnode usage` and the scrapes of /metrics on one node with millions of keys. It needs Linux.

    python -m benchmarks.usage_scale DIRECTORY [--keys N] [--fill COMMAND]

The longest stall is the most CPU time that the node's event loop used while one PING waited. That covers one turn or
two, and leaves out the time in which other processes had the CPU. A PING is *clean* if this process hardly had to wait
for a CPU itself. The others also cover the turns that followed their reply.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from benchmarks.load import Load
from benchmarks.systems.kvnode import NO_CHECKPOINT, Kvnode
from benchmarks.systems.processes import FILL, HOST, free_ports
from kvclient import KVClient

ROUNDS = 3
SCRAPES = 20
CLEAN_WAIT_S_MAX = 0.005


class OneNode(Kvnode):
    names = ("A",)

    def loop_cpu_s(self) -> float:
        return int(Path(f"/proc/{self.processes['A'].pid}/schedstat").read_text().split()[0]) / 1e9


@click.command()
@click.argument("directory", type=click.Path(exists=True, file_okay=False, resolve_path=True))
@click.option("--keys", default=5_000_000, show_default=True)
@click.option("--fill", default="set", help="A command of the load generator, such as 'HSET @ field value'.")
def main(directory: str, keys: int, fill: str) -> None:
    (http_port,) = free_ports(1)
    with (
        TemporaryDirectory(dir=directory) as home,
        OneNode(Path(home, "node"), Path(home), (*NO_CHECKPOINT, f"--http=:{http_port}")) as node,
        KVClient(f"{HOST}:{node.ports['A']}") as client,
    ):
        client.command("RPUSH", "huge", *range(100_000))
        client.command("RPUSH", "rq:queue:mail", "job")
        node.run(Load(fill, count=keys, **FILL))
        for _ in range(ROUNDS):
            _run_tool(node, client)
        _scrape(http_port)


def _own_wait_s() -> float:
    return int(Path("/proc/self/schedstat").read_text().split()[1]) / 1e9


def _run_tool(node: OneNode, client: KVClient) -> None:
    command = [sys.executable, "-m", "kvnode", "usage", "--json", f"--node={HOST}:{node.ports['A']}"]
    started_s, cpu_s = time.monotonic(), node.loop_cpu_s()
    stalls_s: dict[bool, list[float]] = {True: [], False: []}  # by whether the PING was clean
    with subprocess.Popen(command, cwd=node.home, stdout=subprocess.PIPE) as tool:
        while tool.poll() is None:
            waited_s, before_s = _own_wait_s(), node.loop_cpu_s()
            client.command("PING")
            stall_s = node.loop_cpu_s() - before_s
            stalls_s[_own_wait_s() - waited_s < CLEAN_WAIT_S_MAX].append(stall_s)
            time.sleep(0.002)
        report = json.loads(tool.communicate()[0])
    click.echo(
        f"{report['keys']:,} keys: {time.monotonic() - started_s:.1f} s, {node.loop_cpu_s() - cpu_s:.1f} s of the "
        f"node's CPU, longest stall {1000 * max(stalls_s[True]):.0f} ms in {len(stalls_s[True])} clean PINGs "
        f"({1000 * max(stalls_s[False], default=0):.0f} ms in {len(stalls_s[False])} others); "
        f"found {report['largest_keys'][0]['key']} and {report['queues'][0]['name']}"
    )


def _scrape(port: int) -> None:
    seconds = []
    with closing(HTTPConnection(HOST, port)) as connection:
        for _ in range(SCRAPES):
            time.sleep(0.2)  # The node reuses a newer response.
            started_s = time.monotonic()
            connection.request("GET", "/metrics")
            connection.getresponse().read()
            seconds.append(time.monotonic() - started_s)
    click.echo(f"The median scrape takes {1000 * sorted(seconds)[SCRAPES // 2]:.0f} ms.")


if __name__ == "__main__":
    main()
