"""An archive in S3 when all nodes are destroyed, when the S3 server is down, and when it refuses the archiver."""

import random
import signal
import subprocess
import time

import pytest

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, eventually, program
from tests.support.cluster.load import load
from tests.support.cluster.s3_archive import S3Archive
from tests.support.cluster.s3_server import SECRET

pytestmark = pytest.mark.slow

LOSS_S_MAX = 3
WRITERS = tuple("ABC" * 17)[:50]


@pytest.mark.timing
@pytest.mark.parametrize("state", ["busy", "idle"])
def test_destroying_all_nodes_and_the_archiver_loses_at_most_three_seconds(s3, make_cluster, state):
    cluster = started(make_cluster())
    with S3Archive(s3, cluster) as archive, load(cluster, "w", *WRITERS, clients=1) as writers:
        archive.start_archiver()
        archive.wait_until_current()
        time.sleep(random.uniform(4, 6))
        if state == "idle":
            writers.stop()
            time.sleep(max(0, writers.last_s() + LOSS_S_MAX - time.monotonic()))
        destroyed_s = time.monotonic()
        archive.kill_archiver()
        cluster.kill(*cluster.ids)
        outcomes = writers.stop()
    for id in cluster.ids:
        cluster.wipe(id)

    restored = make_cluster()
    client = restored.client(archive.restore(restored))
    ages = {key: destroyed_s - at for key, at in writers.acknowledged_at().items()}
    lost = ages.keys() - {key.decode() for key in client.scan_iter(count=1000)}
    print(f"lost {len(lost)} of {len(ages)} writes, from the last {max(map(ages.get, lost), default=0):.2f} s")
    outcomes.acknowledged = {key: value for key, value in outcomes.acknowledged.items() if ages[key] >= LOSS_S_MAX}
    assert outcomes.acknowledged
    outcomes.check(client)
    assert state == "busy" or not lost


def test_clients_do_not_notice_an_outage_of_the_bucket(s3, make_cluster, is_timed):
    cluster = started(make_cluster())
    term = cluster.info("A")["term"]
    with S3Archive(s3, cluster) as archive, load(cluster, "w", *WRITERS, clients=1, pause_ms=150) as writers:

        def outage(begin, cause, end):
            begin()
            eventually(lambda: cause in archive.output(), f"the archiver reports {cause!r}")
            writers.wait_for(500)
            end()
            s3.wait_until_ready()
            ended_s = time.monotonic()
            archive.wait_until_current()
            return time.monotonic() - ended_s

        archive.start_archiver()
        archive.wait_until_current()
        send = s3.process.send_signal
        delays_s = [
            outage(lambda: send(signal.SIGSTOP), "does not respond", lambda: send(signal.SIGCONT)),
            outage(s3.kill, "Connection refused", s3.launch),
        ]
        outcomes = writers.stop()
        archive.wait_until_current()
    print(f"caught up after {delays_s} s; the slowest write took {outcomes.longest_s:.3f} s")
    assert (outcomes.unknown, outcomes.refused, outcomes.faults) == ({}, {}, [])
    assert cluster.info("A")["term"] == term
    report = archive.verify()
    assert (report["digest"], report["problems"]) == (cluster.wait_until_equal(), [])
    if is_timed:
        assert outcomes.longest_s < 1
        assert max(delays_s) < 5


def test_each_command_names_a_mistake_about_the_bucket_in_one_line(s3, single, tmp_path):
    def check(tool, url, variables, cause):
        command, env = [*program("kvnode"), *tool, url], s3.environment() | variables
        done = subprocess.run(command, capture_output=True, text=True, env=env, cwd=tmp_path, timeout=HANG_S)
        assert (done.returncode, done.stdout, done.stderr.count("\n")) == (2, "", 1), done
        assert cause in done.stderr
        assert SECRET not in done.stderr

    archive = ["archive", "--cluster", single.spec]
    restore = ["restore", "--cluster", single.spec, "--cluster-name", "new", "--id", "A", "--data", "new"]
    check(archive, s3.url, s3.variables("reader"), "lack the permission")
    for tool in (archive, restore, ["verify"], ["inspect-log"]):
        check(tool, s3.url, {"AWS_SECRET_ACCESS_KEY": f"{SECRET}x"}, "the credentials are wrong")
        check(tool, "s3://missing/prod", {}, "the bucket does not exist")
        check(tool, f"s3://archiver-key:{SECRET}@backups/prod", {}, "must not contain credentials")
