"""No process of a local cluster outlives the program that started it."""

import signal
import subprocess
from pathlib import Path

import pytest

from tests.support.cluster.applications import application, processes_of, run_application
from tests.support.cluster.harness import HANG_S, Cluster, eventually

CHECKPOINTING = """
import signal, kvnode, redis
from kvnode.local.processes import has_exited
from kvnode.portability import children
cluster = kvnode.local_cluster(1, request_timeout_ms="1min")
client = redis.from_url(cluster.url, socket_timeout=60)
client.mset({number: number for number in range(50_000)})
node = client.info()["process_id"]
client.bgsave()
while not (found := children(node)):
    client.ping()
"""
STARTING = "import kvnode; kvnode.local_cluster(1, 'data')"


def kill(process, directory, survivors=()):
    assert set(processes_of(directory)) > {process.pid, *survivors}
    process.kill()
    process.wait()
    eventually(lambda: processes_of(directory) == list(survivors), "the cluster's processes exit")


@pytest.mark.parametrize("start", ["start()", "pool.submit(start).result()"], ids=["main", "thread"])
def test_sigkill_with_a_paused_node_and_a_forked_worker_that_survives(tmp_path, start):
    source = f"""
        import concurrent.futures, os, signal, kvnode
        start = lambda: kvnode.local_cluster(2, partitions=True)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            cluster = {start}
        with cluster.pause("A"), cluster.isolate("B"):
            if worker := os.fork():
                print(worker)
            signal.pause()
    """
    with application(tmp_path, "-c", source) as process:
        worker = int(process.stdout.readline())
        assert len(processes_of(tmp_path)) == 5
        kill(process, tmp_path, [worker])


@pytest.mark.parametrize("start", ["start()", "pool.submit(start).result()"], ids=["main", "thread"])
def test_execv_with_a_paused_node_and_a_forked_worker_that_survives(tmp_path, start):
    source = f"""
        import concurrent.futures, os, signal, kvnode
        start = lambda: kvnode.local_cluster(2, partitions=True)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            cluster = {start}
        with cluster.pause("A"):
            if worker := os.fork():
                print(worker, flush=True)
                os.execvp("sleep", ["sleep", "1000"])
            signal.pause()
    """
    with application(tmp_path, "-c", source) as process:
        survivors = {process.pid, int(process.stdout.readline())}
        eventually(lambda: set(processes_of(tmp_path)) == survivors, "the cluster's processes exit", 20)


def test_a_program_that_executes_itself_can_reopen_its_data(tmp_path):
    source = """
        import os, sys, kvnode, redis
        if redis.from_url(kvnode.local_cluster(1, "data").url).incr("runs") < 2:
            os.execv(sys.executable, sys.orig_argv)
    """
    run_application(tmp_path, "-c", source)


@pytest.mark.parametrize("call", ["pthread_sigmask(SIG_BLOCK, [SIGTERM])", "signal(SIGTERM, SIG_IGN)"])
def test_a_node_stops_although_the_program_blocks_or_ignores_sigterm(tmp_path, call):
    run_application(tmp_path, "-c", f"from signal import *; import kvnode; {call}; kvnode.local_cluster(1).stop('A')")


def test_sigkill_before_a_child_has_asked_to_die_with_its_parent(tmp_path):
    source = "import os; from kvnode.local.processes import spawn; spawn(['sleep', '1000']); os.kill(os.getpid(), 9)"
    run_application(tmp_path, "-c", source, code=-signal.SIGKILL)


def test_sigkill_while_a_node_loads_its_data(tmp_path):
    fill = """
        import kvnode, redis
        client = redis.from_url(kvnode.local_cluster(1, "data", request_timeout_ms="1min").url, socket_timeout=60)
        for _ in range(5):
            client.mset({number: number for number in range(50_000)})
    """
    run_application(tmp_path, "-c", fill)
    lock, log = tmp_path / "data/A/lock", tmp_path / "data/A.out"
    for _ in range(5):  # On a busy machine, the node may be faster than this test.
        lock.write_text("")
        log.write_text("")
        with application(tmp_path, "-c", f"{STARTING}; import signal; signal.pause()") as process:
            eventually(lock.read_text, "the node opens its log", poll_s=0.001)
            kill(process, tmp_path)
        if "log read" not in log.read_text():
            return
    pytest.fail("the node was never killed while it was loading")


def test_sigkill_while_a_checkpoint_is_built(tmp_path):
    with application(tmp_path, "-c", f"{CHECKPOINTING}print(*found); signal.pause()") as process:
        child = int(process.stdout.readline())
        eventually(lambda: len(list(Path(f"/proc/{child}/task").iterdir())) > 1, "the build begins", poll_s=0.001)
        kill(process, tmp_path)
    assert [path for path in tmp_path.glob("*/A/checkpoints/*") if path.suffix != ".tmp"] == []


def test_close_waits_for_a_checkpoint_process(tmp_path):
    run_application(tmp_path, "-c", f"{CHECKPOINTING}cluster.close(); assert has_exited(*found)")


def test_ctrl_c_during_the_start_leaves_nothing(tmp_path):
    source = "import kvnode, signal; kvnode.local_cluster(); signal.pause()"
    with application(tmp_path, "-c", source, stderr=subprocess.DEVNULL) as process:
        eventually(lambda: list(tmp_path.glob("kvnode-*/C")), "the nodes start")
        process.send_signal(signal.SIGINT)
        assert process.wait(HANG_S) == -signal.SIGINT
        assert (processes_of(tmp_path), list(tmp_path.glob("kvnode-*"))) == ([], [])


def test_a_forked_worker_can_use_the_cluster_and_does_not_close_it(tmp_path):
    source = """
        import os, socket, sys, kvnode, redis
        socket.setdefaulttimeout(60)
        with kvnode.local_cluster(2, partitions=True) as cluster:
            if not os.fork():
                redis.from_url(cluster.url).set("from", "worker")
                try:
                    cluster.kill("A")
                except kvnode.LocalClusterError as error:
                    sys.exit(error)
            os.wait()
            cluster.kill("A")
            cluster.start("A")
            print(redis.from_url(cluster.urls[cluster.leader()]).get("from"))
    """
    assert run_application(tmp_path, "-c", source).splitlines() == [
        "only the process that started the cluster can control it; a fork can use its URLs",
        "b'worker'",
    ]


def test_sigkill_of_the_cluster_command(tmp_path):
    cluster = Cluster(tmp_path, "A")
    with application(tmp_path, "-m", "kvnode", "cluster", "--cluster", cluster.spec) as process:
        eventually(lambda: cluster.is_listening("A"), "the node starts")
        kill(process, tmp_path)
