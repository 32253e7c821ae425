"""Runs a short torture test with a fixed seed, and checks that the harness detects deliberate violations.

KVNODE_TEST_TORTURE_ROUNDS and KVNODE_TEST_SEED vary the run. Use `make torture` for longer runs.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from kvnode.log.mark import RecordEnd, encode_mark
from tests.checker import linearizable
from tests.checker.history import OK
from tests.checker.models import may_write
from tests.checker.simulated import plant_stale_read
from tests.support.cluster.harness import ROOT, eventually, node_environment
from tests.support.faults import corruption
from tests.torture import checks, random_corruption
from tests.torture.checks import Violation
from tests.torture.clients import Clients, Overdue, Shared, Spec, all_workloads
from tests.torture.cluster import ProxiedCluster
from tests.torture.faults import FAULTS
from tests.torture.faulty_proxies import GarblingProxy, StaleReadProxy
from tests.torture.fuzzers import Fuzzer
from tests.torture.nemesis import Fault, Nemesis
from tests.torture.options import draw
from tests.torture.run import Run

ROUNDS = int(os.environ.get("KVNODE_TEST_TORTURE_ROUNDS", "1"))
SEED = int(os.environ.get("KVNODE_TEST_SEED", "1"))
BATCH_SIZE = 4


def test_short_torture_run_has_no_violations(tmp_path: Path, library: Path, is_timed: bool) -> None:
    totals = Run(tmp_path, library, SEED, rounds=ROUNDS, log=print).run()
    print(totals)
    assert totals.violations == []
    assert totals.rounds == ROUNDS
    assert min(totals.operations, totals.fuzzer_commands, totals.collection_operations["ok"], totals.messages) > 0
    if is_timed:  # A round lasts for a fixed time, so these are rates.
        assert totals.operations > 100 * ROUNDS
        assert totals.fuzzer_commands > 100 * ROUNDS
        assert totals.collection_operations["ok"] > 20 * ROUNDS
        assert totals.messages > 5 * ROUNDS
    assert totals.faults["set back"] == totals.clusters
    assert not [each for each in tmp_path.iterdir() if each.name.startswith("cluster")]


@pytest.mark.slow
def test_cluster_recovers_from_every_kind_of_fault(tmp_path: Path, library: Path) -> None:
    """Inject every entry of FAULTS, in batches."""
    kinds = sorted(FAULTS)
    cluster = ProxiedCluster(tmp_path / "cluster", "ABC", draw(1, 1, sorted(FAULTS)).node, library)
    try:
        cluster.start()
        cluster.wait_until_all_vote()
        nemesis = Nemesis(cluster, 1)
        for number, batch in enumerate(
            [kinds[start : start + BATCH_SIZE] for start in range(0, len(kinds), BATCH_SIZE)]
        ):
            cluster.wait_for_leader()
            cluster.client(cluster.ids[0]).set(f"key{number}", number)
            faults = [Fault(0.3 * position, kind, 0.2, number) for position, kind in enumerate(batch)]
            nemesis.run_faults(faults, 0.3 * BATCH_SIZE)
            nemesis.heal()
            checks.converge(cluster)
        assert nemesis.counts == dict.fromkeys(FAULTS, 1)
        entries = checks.read_logs(cluster)
        checks.check_values(cluster, entries)
        checks.check_processes(cluster)
        assert {entry[1] for _, entry in entries if entry[0] == "SET"} == {
            b"key%d" % n for n in range(-(-len(kinds) // BATCH_SIZE))
        }
    finally:
        cluster.close()


@pytest.mark.tools
def test_corruption_affects_only_data_below_the_durable_marker(cluster: ProxiedCluster, tmp_path: Path) -> None:
    client = cluster.client("A")
    for number in range(200):
        client.set(f"key{number}", "x" * 50)
    cluster.wait_until_equal()
    cluster.kill("A")
    locations = list(corruption.record_locations(cluster.data("A")))
    middle = next(position for position in locations if position.record.last_seq >= 100)
    mark = RecordEnd(middle.record.last_seq, middle.record.term, middle.record.checksum)
    (cluster.data("A") / "mark").write_bytes(encode_mark(mark))
    seen = set()
    for seed in range(60):
        copy = tmp_path / "copy"
        shutil.copytree(cluster.data("A"), copy)
        what = random_corruption.corrupt(copy, Random(seed), is_running=False)
        assert what is not None
        seen.add(what.split()[1])
        before = {path.name: path.read_bytes() for path in cluster.data("A").glob("*.log")}
        for name, data in before.items():
            after = (copy / name).read_bytes() if (copy / name).exists() else b""
            limit = middle.offset + middle.size if name == middle.path.name else len(data)
            assert after[limit:] in (data[limit:], b""), f"seed {seed}: {what}"
        shutil.rmtree(copy)
    assert seen == {"bytes", "byte", "is", "ends"}
    (cluster.data("A") / "mark").write_bytes(bytes(128))
    assert random_corruption.corrupt(cluster.data("A"), Random(1), is_running=False) is None


# Tests that the harness detects violations


@pytest.mark.tools
def test_unexplained_exit_is_detected(cluster: ProxiedCluster) -> None:
    nemesis = Nemesis(cluster, 1)
    nemesis.kill("A", restart_s=None)
    nemesis.check_exits()
    cluster.kill("B")
    with pytest.raises(Violation, match="B exited unexpectedly with -9"):
        nemesis.run_faults([], 1.0)


@pytest.mark.tools
def test_traceback_in_a_server_log_is_detected(cluster: ProxiedCluster) -> None:
    checks.check_processes(cluster)
    with (cluster.directory / "B.out").open("a") as out:
        out.write("Traceback (most recent call last):\n")
    with pytest.raises(Violation, match="a traceback in what B printed"):
        checks.check_processes(cluster)


@pytest.mark.tools
def test_reopening_the_log_excuses_disconnects_only_on_that_node(cluster: ProxiedCluster) -> None:
    nemesis = Nemesis(cluster, 1)
    nemesis.read_server_logs()
    with cluster.output("B").open("a") as out:
        out.write('event="opening the log anew"\n')
    now_s = time.monotonic()
    nemesis.read_server_logs()
    nemesis.read_server_logs()
    checks.check_overdue([Overdue("B", "closed", now_s, now_s)], nemesis.outages)
    with pytest.raises(Violation, match="hung"):
        checks.check_overdue([Overdue("A", "closed", now_s, now_s)], nemesis.outages)
    assert len(nemesis.outages) == 1


@pytest.mark.tools
def test_two_leaders_of_one_term_are_found_in_the_files(cluster: ProxiedCluster) -> None:
    cluster.client("A").set("key", "value")
    cluster.wait_until_equal()
    checks.check_terms(cluster)
    cluster.kill("B")
    corruption.forge(cluster.data("B"), 1)
    with pytest.raises(Violation, match="different records of one term"):
        checks.check_terms(cluster)
    with pytest.raises(Violation, match="files of B and A differ"):
        checks.read_logs(cluster)


def wire_clients(cluster: ProxiedCluster, shared: Shared, stale_proxy: StaleReadProxy | None = None) -> Clients:
    """Return two clients for each node. `stale_proxy`, if given, replaces the first node."""
    addresses = {id: cluster.address(id) for id in cluster.ids}
    if stale_proxy is not None:
        addresses[cluster.ids[0]] = stale_proxy.address
    return Clients(shared, addresses, [Spec((id,), 4, 5.0) for id in cluster.ids] * 2, answer_s_max=6.0, seed=1)


@pytest.mark.tools
def test_stale_reads_are_detected_with_and_without_seqs(cluster: ProxiedCluster) -> None:
    shared = Shared(all_workloads("test"))
    with StaleReadProxy(cluster.address("A")) as stale_proxy, wire_clients(cluster, shared, stale_proxy):
        eventually(lambda: stale_proxy.stale_replies >= 20, "the proxy has sent stale replies")
    checks.converge(cluster)
    history, entries = shared.recorder.history(), checks.read_logs(cluster)
    assert shared.faults == []
    with pytest.raises(Violation, match="C1"):
        checks.check_history(history, 0, entries, [])
    assert not linearizable.check(history).is_linearizable
    checks.check_written(history, entries)  # The proxy did not alter writes.


@pytest.mark.tools
def test_stale_reads_and_lost_writes_planted_in_a_real_history_are_detected(cluster: ProxiedCluster) -> None:
    shared = Shared(all_workloads("test"))
    with wire_clients(cluster, shared):
        eventually(lambda: shared.counts["answered"] >= 1500, "some history")
    checks.converge(cluster)
    history, entries = shared.recorder.history(), checks.read_logs(cluster)
    checks.check_history(history, 0, entries, shared.workloads)
    for seed in range(20):
        stale = plant_stale_read(Random(seed), history)
        assert stale is not None
        with pytest.raises(Violation, match="C1"):
            checks.check_history(stale, 0, entries, [])
        assert not linearizable.check(stale).is_linearizable
    # Losing an unacknowledged write is not a violation.
    unacknowledged = [
        operation.argument for operation in history if operation.status is not OK and may_write(operation)
    ]
    acknowledged = [
        position
        for position, (_, entry) in enumerate(entries)
        if entry[0] not in ("NOOP", "IDENTITY") and entry[-1] not in unacknowledged
    ]
    for seed in range(20):
        lost = Random(seed).choice(acknowledged)
        with pytest.raises(Violation, match="C1"):
            checks.check_history(history, 0, [*entries[:lost], (lost + 1, ("NOOP",)), *entries[lost + 1 :]], [])


@pytest.mark.parametrize(
    ("garbled", "found"),
    [
        (lambda data: data.replace(b"+OK\r\n", b"+KO\r\n"), "KO.* and not"),
        (lambda data: data + b"+OK\r\n", "unsolicited reply|and not"),
        (lambda data: b"", "hung"),
        (lambda data: None, "closed"),
    ],
    ids=["wrong reply", "extra reply", "no reply", "disconnect"],
)
@pytest.mark.tools
def test_fuzzer_detects_wrong_extra_and_missing_replies(
    cluster: ProxiedCluster, garbled: Callable[[bytes], bytes | None], found: str
) -> None:
    shared = Shared([])
    with GarblingProxy(cluster.address("A"), garbled) as proxy:
        fuzzer = Fuzzer(shared, {"A": proxy.address}, "fuzzer", seed=1, answer_s_max=2.0, pause_ms=5.0)
        with Clients(shared, {}, [], answer_s_max=2.0, seed=1, others=[fuzzer]):
            is_missing_reply = found in ("hung", "closed")
            eventually(lambda: shared.overdue if is_missing_reply else shared.faults, "something is found")
    with pytest.raises(Violation, match=found):
        checks.check_replies(shared, [])


@pytest.mark.tools
def test_rollback_excuses_only_the_loss_of_earlier_writes(cluster: ProxiedCluster) -> None:
    shared = Shared(all_workloads("test"))
    with wire_clients(cluster, shared):
        eventually(lambda: shared.counts["answered"] >= 500, "some history")
    checks.converge(cluster)
    history, entries = shared.recorder.history(), checks.read_logs(cluster)
    half = entries[: len(entries) // 2]
    checks.check_against_log(checks.after_rollback(history, history[-1].invoked), half)
    checks.check_against_log(checks.after_rollback(history, history[len(history) // 2].invoked), entries)
    with pytest.raises(Violation, match="C1"):
        checks.check_against_log(checks.after_rollback(history, history[len(history) // 2].invoked), half)


@pytest.mark.tools
def test_failed_run_saves_its_files_and_reproduction_command(
    tmp_path: Path, library: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def find(*_: object) -> None:
        raise Violation("found")

    monkeypatch.setattr(checks, "check_values", find)
    (violation,) = Run(tmp_path, library, 7, minutes=2, kinds=["kill the leader"]).run().violations
    assert violation.startswith("seed 7, cluster 1, round 1: Violation: found")
    assert "kill the leader" in violation
    assert "python -m tests.torture --seed 7 --cluster 1 --rounds 1" in violation
    kept = {each.name for each in (tmp_path / "cluster1").iterdir()}
    assert {"what.txt", "history.jsonl", "log.txt", "A", "A.out"} <= kept
    assert "SIGKILL to" in (tmp_path / "cluster1" / "what.txt").read_text()


@pytest.mark.tools
def test_ctrl_c_ends_a_run_with_its_summary(tmp_path: Path) -> None:
    process = subprocess.Popen(
        [sys.executable, "-m", "tests.torture", "--minutes", "5", "--seed", "3", "--directory", str(tmp_path / "run")],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        cwd=ROOT,
        env=node_environment(),
        start_new_session=True,  # The nodes must receive the signal too, as they would in a terminal.
    )
    assert process.stdout is not None
    printed = process.stdout.readline()
    assert printed.startswith("cluster 1: ")
    printed += process.stdout.readline()  # the first round
    os.killpg(process.pid, signal.SIGINT)
    printed += process.communicate(timeout=60)[0]
    assert process.returncode == 0, printed
    assert "interrupted\nminutes " in printed
    assert printed.endswith("violations: 0\n")
    assert not (tmp_path / "run").exists()
