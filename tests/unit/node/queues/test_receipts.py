"""Tests the redelivery of blocking pops on an in-process cluster. A is the first leader."""

from dataclasses import replace

import msgpack
import pytest

from kvclient.cli.status import summary
from kvnode.node import events as ev
from kvnode.node.queues.receipts import HOLD_MS, SCAN_MS
from kvnode.node.sessions.deadlines import WORKER_PATIENCE_MS
from kvnode.store.commands.receipts import MOVED_BYTES_MAX
from tests.support.cli.views import view_of
from tests.support.forms import size
from tests.support.node.failovers import any_fault
from tests.support.node.secured import log_in, secured
from tests.support.node.space import LOW_DISK, exceed_maxmemory, fill_disks, free_disks
from tests.support.small_cluster import Cluster, led_by

any_node = pytest.mark.parametrize("node", "AB")
RETURN_MS = 2 * SCAN_MS + 500
TIMEOUT_MS = 4_000  # the default of request_timeout_ms
LIST, SORTED_SET = "RPUSH queue:q a b c", "ZADD queue:q 1.5 a -inf b 1e30 c"
NO_MARGIN = {"drain_when_full": 1, "cluster_version_max": 4}
"""With these settings, a worker gets jobs although its writes fail."""
POPS = [
    (LIST, "BLPOP other queue:q 0", 1),
    (LIST, "brpop queue:q 0", 1),
    (LIST, "BLMPOP 0 2 other queue:q left COUNT 2", 2),
    (LIST, "BLMPOP 0 1 queue:q RIGHT COUNT 9", 3),
    (LIST, "BLMOVE queue:q busy LEFT RIGHT 0", 1),
    (LIST, "BRPOPLPUSH queue:q busy 0", 1),
    (SORTED_SET, "BZPOPMIN queue:q 0", 1),
    (SORTED_SET, "BZPOPMAX other queue:q 0", 1),
    (SORTED_SET, "BZMPOP 0 1 queue:q MAX COUNT 2", 2),
]


def ask(cluster, command, node="A"):
    return cluster.client(node).ask(command)


def queue(cluster, node="A"):
    return b"".join(ask(cluster, "LRANGE queue:q 0 -1", node)).decode()


def redelivered(cluster, node="A"):
    return int(ask(cluster, "INFO stats", node).split(b"redelivered_elements:")[1].split()[0])


def warnings(cluster):
    return [fields["reason"] for _, event, fields in cluster.hosts["A"].log_events if "cannot return" in event]


def pop_and_crash(cluster, *commands):
    """Run commands at B, which crashes right after its last reply."""
    client = cluster.client("B")
    replies = [client.ask(command) for command in commands]
    cluster.crash("B")
    return replies[-1]


def with_jobs(**settings):
    cluster = led_by("A", **settings)
    ask(cluster, LIST)
    return cluster


@pytest.mark.parametrize(("fill", "pop", "count"), POPS)
def test_a_pop_is_undone_once_if_its_node_crashes_after_the_reply(fill, pop, count):
    cluster, unprotected = led_by("A"), led_by("A", redeliver_keys="")
    ask(cluster, fill), ask(unprotected, fill)
    before = ask(cluster, "DEBUG DIGEST")
    assert pop_and_crash(cluster, pop) == ask(unprotected, pop)
    cluster.run(2 * RETURN_MS)
    assert ask(cluster, "DEBUG DIGEST") == ask(cluster, "DEBUG DIGEST", "C") == before
    assert redelivered(cluster) == count


@pytest.mark.parametrize(
    ("fill", "pop"),
    [
        ([b"RPUSH"], "BLMPOP 0 1 queue:q LEFT COUNT 5000"),
        ([b"ZADD"], "BZMPOP 0 1 queue:q MIN COUNT 5000"),
        ([b"RPUSH"], f"BLPOP {'other ' * 3000} queue:q 0"),
    ],
    ids=["list", "sorted set", "many keys"],
)
def test_a_pop_that_runs_in_slices_is_undone(fill, pop):
    cluster = led_by("A")
    ask(cluster, [*fill, b"queue:q", *(b"%d" % number for number in range(12_000))])
    before = ask(cluster, "DEBUG DIGEST")
    assert pop_and_crash(cluster, pop)[0] == b"queue:q"
    cluster.run(RETURN_MS)
    assert ask(cluster, "DEBUG DIGEST") == before


def test_a_pop_and_its_receipt_share_an_entry():
    cluster = with_jobs()
    ask(cluster, "BLPOP queue:q 0")
    verb, effects = cluster.log("A")[-1]
    assert (verb, [tuple(effect[:2]) for effect in effects]) == (
        "TX",
        [("LPOP", b"queue:q"), ("HSET", b"kvnode:receipts")],
    )


@any_node
def test_a_delivered_pop_does_not_return_although_its_client_has_left(node):
    cluster = with_jobs()
    client = cluster.client(node)
    assert client.ask("BLPOP queue:q 0") == [b"queue:q", b"a"]
    client.close()
    cluster.run(HOLD_MS + 100)
    assert ask(cluster, "EXISTS kvnode:receipts") == 0
    cluster.run(RETURN_MS)
    assert (queue(cluster), redelivered(cluster)) == ("bc", 0)


def test_the_next_pop_of_a_connection_confirms_the_last_one_without_a_commit():
    cluster = with_jobs()
    entries = len(cluster.log("A"))
    pop_and_crash(cluster, "BLPOP queue:q 0", "BLPOP queue:q 0")
    assert len(cluster.log("A")) == entries + 2
    cluster.run(RETURN_MS)
    assert queue(cluster) == "bc"


@any_node
@pytest.mark.parametrize("delay_ms", [0, 300])
def test_a_waiting_pop_confirms_the_last_one_before_the_node_stops(node, delay_ms):
    cluster = led_by("A")
    ask(cluster, "RPUSH queue:q 0 1 2 3 4 5 6 7 8 9")
    workers = [cluster.client(node) for _ in range(10)]
    for worker in workers:
        worker.ask("BLPOP queue:q 0")
    for worker in workers:
        worker.send("BLPOP queue:q 0")
    cluster.run(delay_ms)
    cluster.hosts[node].post(ev.SHUTDOWN)
    cluster.run_until(lambda: cluster[node].is_drained)
    cluster.crash(node)
    assert ask(cluster, "EXISTS queue:q kvnode:receipts", "C") == 0


def test_pipelined_pops_do_not_confirm_each_other_and_return_in_their_order():
    cluster = with_jobs()
    client = cluster.client("B").send(*["BLPOP queue:q 0"] * 3)
    cluster.settle()
    assert len(client.take()) == 3
    cluster.crash("B")
    cluster.run(RETURN_MS)
    assert queue(cluster) == "abc"


def test_receipts_stay_in_the_database_of_their_pop():
    cluster = with_jobs()
    client = cluster.client("B")
    for command in ("BLPOP queue:q 0", "SELECT 3", "RPUSH queue:q x", "BLPOP queue:q 0"):
        client.ask(command)
    cluster.run(HOLD_MS + 100)
    pop_and_crash(cluster, "SELECT 3", "RPUSH queue:q y", "BLPOP queue:q 0")
    cluster.run(RETURN_MS)
    other = cluster.client("A")
    other.ask("SELECT 3")
    assert (queue(cluster), other.ask("LRANGE queue:q 0 -1")) == ("bc", [b"y"])


@any_node
def test_an_element_returns_if_its_client_leaves_during_the_pop(node):
    cluster = with_jobs()
    cluster.hold("A>B A>C")
    client = cluster.client(node).send("BLPOP queue:q 0")
    cluster.settle()
    client.close()
    cluster.heal()
    assert queue(cluster) == "bc"
    waiter = cluster.client("C").send("BLPOP queue:q 0", "BLPOP queue:q 0", "BLPOP queue:q 0")
    cluster.run(RETURN_MS)
    assert [reply[1] for reply in waiter.take()] == [b"b", b"c", b"a"]


@any_fault
def test_the_failure_of_another_node_repeats_nothing(fault):
    cluster = with_jobs()
    assert ask(cluster, "BLPOP queue:q 0", "B") == [b"queue:q", b"a"]
    cluster.run(HOLD_MS - 10)
    fault(cluster)
    cluster.run(2 * RETURN_MS)
    assert queue(cluster, "B") == "bc"


@pytest.mark.parametrize("records_at", "BC")
def test_a_job_returns_if_the_quorum_is_back_just_after_its_worker_has_given_up(records_at):
    """Without reports from C, only the timeout of the confirmation saves the job."""
    cluster = with_jobs(ids="ABCDE", cluster_version_max=3)
    ask(cluster, "BLPOP queue:q 0", "B")
    cluster.partition("B C")
    worker = cluster.client(records_at).send("SET unacknowledged a")
    cluster.run(TIMEOUT_MS + 100)
    assert worker.take()[0].startswith("-CLUSTERDOWN")
    cluster.heal()
    cluster.run(RETURN_MS)
    assert queue(cluster) == "abc"


@pytest.mark.parametrize("delay_ms", [0, 900])
@pytest.mark.parametrize("fault", ["crash", "hold"])
def test_a_job_returns_if_the_workers_read_fails_at_a_leader_without_a_quorum(fault, delay_ms):
    """RQ pops a job's id and then reads the job."""
    cluster = with_jobs()
    worker = cluster.client("A")
    assert worker.ask("BLPOP queue:q 0") == [b"queue:q", b"a"]
    cluster.run(delay_ms)
    cluster.crash("B", "C") if fault == "crash" else cluster.hold("A B-C")
    worker.send("HGETALL job:a")
    cluster.run(7_000)
    assert worker.take()[0].startswith("-CLUSTERDOWN")
    cluster.start("B") if fault == "crash" else cluster.heal()
    cluster.run(3 * RETURN_MS)
    assert queue(cluster) == "abc"


def test_a_job_returns_if_a_stopping_node_has_turned_its_worker_away():
    cluster = with_jobs()
    cluster.client("B").send("WAIT 5 2000")
    assert ask(cluster, "BLPOP queue:q 0", "B") == [b"queue:q", b"a"]
    cluster.hosts["B"].post(ev.SHUTDOWN)
    cluster.settle()
    assert ask(cluster, "HSET unacked 1 a", "B").startswith("-CLUSTERDOWN this node is shutting down")
    for _ in range(500):
        if cluster["B"].sessions.are_drained:
            break
        cluster.run(10)
    cluster.crash("B")
    cluster.run(2 * RETURN_MS)
    assert queue(cluster) == "abc"


@pytest.mark.parametrize("timeout_ms", [50, 60])
def test_a_short_request_timeout_repeats_nothing(timeout_ms):
    cluster = led_by("A", request_timeout_ms=timeout_ms)
    for number in range(20):
        ask(cluster, f"RPUSH queue:q {number}")
        ask(cluster, "BLPOP queue:q 0")
        cluster.run(107)
    cluster.run(RETURN_MS)
    assert queue(cluster) == ""


def test_kvclient_gets_an_error_from_a_node_that_does_not_know_the_cluster_version():
    cluster = Cluster(down="AC")
    client = cluster.client("B")
    client.ask("CLIENT SETINFO LIB-NAME kvclient")
    client.send("BLPOP queue:q 1")
    cluster.run(1_100)
    assert client.take()[0].startswith("-CLUSTERDOWN")


def test_a_receipt_survives_a_restart_of_all_nodes():
    cluster = with_jobs()
    pop_and_crash(cluster, "BLPOP queue:q 0")
    cluster.crash("A"), cluster.crash("C")
    cluster.start("A", "B", "C")
    cluster.run(RETURN_MS + 2_000)
    assert queue(cluster) == "abc"


def test_a_new_leader_gives_the_other_nodes_time_to_confirm():
    cluster = with_jobs()
    cluster.run(100)
    pop_and_crash(cluster, "BLPOP queue:q 0")
    cluster.run(SCAN_MS + 100)
    for leader in "CA":
        cluster.elect(leader)
    cluster.run(SCAN_MS + 100)
    assert queue(cluster) == "bc"
    cluster.run(SCAN_MS)
    assert queue(cluster) == "abc"


@pytest.mark.parametrize(
    ("settings", "key", "pop", "is_protected"),
    [
        ({}, "semaphore", "BLPOP semaphore 0", False),
        ({}, "emails", "BRPOP emails emails\x06\x163 1", True),
        ({}, "rq:queue:default", "BLPOP rq:queue:default 1", True),
        ({}, "huey.redis.app", "BRPOP huey.redis.app 1", True),
        ({}, "queue:q", "LPOP queue:q", False),
        ({}, "queue:q", "BRPOPLPUSH queue:q queue:q 0", False),
        ({"redeliver_keys": ""}, "queue:q", "BLPOP queue:q 0", False),
        ({"redeliver_keys": r"other a\x2ab"}, "a*b", "BLPOP a*b 0", True),
        ({"redeliver_keys": r"other a\x2ab"}, "aab", "BLPOP aab 0", False),
        ({"cluster_version_max": 2}, "queue:q", "BLPOP queue:q 0", False),
    ],
)
def test_only_blocking_pops_that_name_a_matching_key_leave_a_receipt(settings, key, pop, is_protected):
    cluster = led_by("A", **settings)
    ask(cluster, f"RPUSH {key} a")
    assert pop_and_crash(cluster, pop) in (b"a", [key.encode(), b"a"])
    assert ask(cluster, "HLEN kvnode:receipts") == is_protected


def test_config_set_changes_the_patterns_at_the_clients_node():
    cluster = led_by("A")
    ask(cluster, "RPUSH jobs a")
    pop_and_crash(cluster, [b"CONFIG", b"SET", b"redeliver_keys", b"mail:*, jobs"], "BLPOP jobs 0")
    assert ask(cluster, "HLEN kvnode:receipts") == 1


def test_a_node_that_does_not_know_the_cluster_version_yet_pops_with_a_receipt():
    cluster = Cluster()
    client = cluster.client("B").send("BLPOP queue:q 0")
    cluster.run(100)
    cluster.elect("A")
    ask(cluster, LIST)
    cluster.run(100)
    assert (client.take(), ask(cluster, "HLEN kvnode:receipts")) == ([[b"queue:q", b"a"]], 1)


def test_a_moved_element_that_has_left_its_destination_does_not_return():
    cluster = with_jobs()
    pop_and_crash(cluster, "RPUSH busy other", "BLMOVE queue:q busy LEFT RIGHT 0", "LREM busy 1 a")
    cluster.run(RETURN_MS)
    assert (queue(cluster), ask(cluster, "LLEN busy"), ask(cluster, "EXISTS kvnode:receipts")) == ("bc", 1, 0)


@pytest.mark.parametrize("count", [10, 30_000])
def test_the_limit_on_changes_refuses_neither_a_receipt_nor_its_return(count):
    cluster = led_by("A", batch_bytes_max=100_000)
    ask(cluster, [b"RPUSH", b"queue:q", *[b"x" * (300_000 // count)] * count])
    assert ask(cluster, "CONFIG SET transaction_bytes_max 200000") == b"OK"
    assert len(pop_and_crash(cluster, f"BLMPOP 0 1 queue:q LEFT COUNT {count}")[1]) == count
    cluster.run(RETURN_MS)
    assert (ask(cluster, "LLEN queue:q"), ask(cluster, "EXISTS kvnode:receipts")) == (count, 0)


@pytest.mark.parametrize("version", [4, 5])
def test_the_largest_job_can_be_moved(version):
    mib = size(2, 60)
    cluster = led_by("A", "A", cluster_version_max=version, transaction_bytes_max=(mib + 1) << 20)
    job = b"x" * (mib << 20)
    assert ask(cluster, [b"LPUSH", b"queue:q", job, b"small"]) == 2
    assert [len(ask(cluster, "BRPOPLPUSH queue:q busy 0")) for _ in range(2)] == [len(job), 5]


@pytest.mark.parametrize(("then", "returned"), [("PING", [b"j"]), ("LTRIM busy 0 0", []), ("SET busy text", [])])
def test_a_large_moved_job_returns_by_its_checksum(then, returned):
    cluster = led_by("A")
    for key, letter in ((b"queue:q", b"j"), (b"busy", b"o")):
        ask(cluster, [b"RPUSH", key, letter * (MOVED_BYTES_MAX + 1)])
    pop_and_crash(cluster, "BLMOVE queue:q busy LEFT RIGHT 0", then)
    assert ask(cluster, "MEMORY USAGE kvnode:receipts") < 1_000
    cluster.run(RETURN_MS)
    assert [job[:1] for job in ask(cluster, "LRANGE queue:q 0 -1")] == returned
    assert ask(cluster, "EXISTS kvnode:receipts") == 0


def test_the_destination_of_a_move_does_not_protect_its_source():
    cluster = led_by("A")
    pop_and_crash(cluster, "RPUSH tokens t", "BLMOVE tokens queue:held LEFT RIGHT 0")
    cluster.run(RETURN_MS)
    assert (ask(cluster, "LLEN tokens"), ask(cluster, "LLEN queue:held")) == (0, 1)


@pytest.mark.parametrize(("end", "left"), [("crash", "abc"), ("close", "abc"), ("read", "bc"), ("read slowly", "bc")])
def test_a_pop_is_not_confirmed_while_its_reply_is_still_in_the_node(end, left):
    cluster = with_jobs()
    client = cluster.client("B")
    client.ask("BLPOP queue:q 0")
    cluster.hosts["B"].post(ev.CLIENT_BACKED_UP, client.id, True)
    cluster.run(1.5 * HOLD_MS)
    if end == "crash":
        cluster.crash("B")
    elif end == "close":
        client.close()
    elif end == "read":
        cluster.hosts["B"].post(ev.CLIENT_BACKED_UP, client.id, False)
    cluster.run(RETURN_MS)
    assert queue(cluster) == left


def test_status_reports_patterns_that_differ_between_members():
    cluster = led_by("A")
    ask(cluster, "CONFIG SET redeliver_keys jobs:*", "B")
    members = [dict(cluster[id].status.sections()["Raft"]) for id in "AB"]
    (line,) = [line for line in summary(view_of(members)) if "redeliver_keys" in line]
    assert line.endswith("{queue[:}]*', B 'jobs:*'. Set one value with `kvnode config set`.")
    assert not any("redeliver_keys" in line for line in summary(view_of(members[:1])))


def test_a_member_that_was_added_again_keeps_its_new_score():
    cluster = led_by("A")
    pop_and_crash(cluster, "ZADD queue:q 1 a", "BZPOPMIN queue:q 0", "ZADD queue:q 7 a")
    cluster.run(RETURN_MS)
    assert (ask(cluster, "ZSCORE queue:q a"), ask(cluster, "EXISTS kvnode:receipts")) == (b"7", 0)


def test_a_receipt_is_kept_while_its_key_has_another_type():
    cluster = with_jobs()
    pop_and_crash(cluster, "BLPOP queue:q 0", "SET queue:q text")
    cluster.run(2 * RETURN_MS)
    assert warnings(cluster) == ["the key 'queue:q' now has another type; its receipt stays in database 0"]
    ask(cluster, "DEL queue:q")
    cluster.run(RETURN_MS)
    assert queue(cluster) == "a"


def test_a_forged_receipt_is_not_run_as_a_command():
    forged = [
        ["FLUSHALL", b"k", None, [b"a"]],
        ["SET", b"k", None, [b"a"]],
        ["LPUSH", "k", None, [b"a"]],
        ["LPUSH", b"k", None, []],
        ["LPUSH", b"k", None, [1]],
        ["LPUSH", b"k", 5, [b"a"]],
        ["LPUSH", b"k" * 70_000, None, [b"a"]],
        ["LPUSH", b"kvnode:receipts", None, [b"a"]],
        ["ZADD", b"k", None, [b"a"]],
        ["ZADD", b"k", None, [b"1", b"a", b"nan", b"b"]],
        [[], {}, 1.5, None],
        7,
    ]
    cluster = with_jobs()
    for number, receipt in enumerate([b"", b"\xc1", b"\x91" * 5_000, *map(msgpack.packb, forged)]):
        ask(cluster, [b"HSET", b"kvnode:receipts", b"%d" % number, receipt])
    before = ask(cluster, "DEBUG DIGEST")
    pop_and_crash(cluster, "BLPOP queue:q 0")
    cluster.run(RETURN_MS)
    assert ask(cluster, "DEBUG DIGEST") == before
    assert len(warnings(cluster)) == 1


def test_pops_continue_if_the_hash_is_overwritten():
    cluster = with_jobs()
    assert pop_and_crash(cluster, "SET kvnode:receipts text", "BLPOP queue:q 0") == [b"queue:q", b"a"]
    cluster.run(RETURN_MS)
    assert warnings(cluster) == ["kvnode:receipts in database 0 is not a hash; delete that key"]


def test_maxmemory_refuses_neither_a_receipt_nor_a_return():
    cluster = with_jobs()
    ask(cluster, "CONFIG SET maxmemory 1")
    assert pop_and_crash(cluster, "BLPOP queue:q 0") == [b"queue:q", b"a"]
    cluster.run(RETURN_MS)
    assert queue(cluster) == "abc"


@any_node
def test_receipts_use_only_a_share_of_the_margin_between_two_checkpoints(node):
    cluster = led_by("A", drain_when_full=1)
    ask(cluster, [b"RPUSH", b"queue:q", *[b"x" * 10_000] * 5])
    fill_disks(cluster)
    worker = cluster.client(node).send(*["BLPOP queue:q 0"] * 5)
    cluster.run(500)
    assert (len(worker.take()), ask(cluster, "LLEN queue:q")) == (2, 3)
    for host in cluster.hosts.values():
        host.post(ev.SPACE_MEASURED, replace(LOW_DISK, seq=1))
    cluster.run(500)
    assert len(worker.take()) == 2
    assert ask(cluster, "DEL queue:q") == 1


def test_a_protected_pop_leaves_the_reserve_of_a_completely_full_disk_to_deletions():
    cluster = with_jobs(drain_when_full=1)
    fill_disks(cluster, replace(LOW_DISK, free=0))
    worker = cluster.client("A").send("BLPOP queue:q 0")
    cluster.run(500)
    assert (worker.take(), ask(cluster, "LPOP queue:q")) == ([], b"a")
    free_disks(cluster)
    assert worker.take() == [[b"queue:q", b"b"]]


@any_node
@pytest.mark.parametrize("run_out", [fill_disks, exceed_maxmemory])
@pytest.mark.parametrize(
    "record", [["HSET unacked 1 a"], ["MULTI", "HSET unacked 1 a", "EXEC"]], ids=["plain", "multi"]
)
def test_a_job_returns_if_there_is_no_space_to_record_it(node, run_out, record):
    cluster = with_jobs(**NO_MARGIN)
    run_out(cluster)
    recorder = cluster.client(node)
    assert ask(cluster, "BLPOP queue:q 0", node) == [b"queue:q", b"a"]
    assert [recorder.ask(command) for command in record][-1].startswith(("-MISCONF", "-OOM", "-EXECABORT"))
    cluster.run(RETURN_MS)
    assert queue(cluster) == "abc"


@any_node
@pytest.mark.parametrize("run_out", [fill_disks, exceed_maxmemory])
def test_a_job_returns_if_its_worker_leaves_after_a_new_connection_lacked_space(node, run_out):
    cluster = with_jobs(**NO_MARGIN)
    run_out(cluster)
    worker = cluster.client(node)
    assert worker.ask("BLPOP queue:q 0") == [b"queue:q", b"a"]
    cluster.run(10)
    assert cluster.client(node).ask("HSET unacked 1 a").startswith(("-MISCONF", "-OOM"))
    worker.close()
    cluster.run(RETURN_MS)
    assert queue(cluster) == "abc"


def test_producers_that_lack_space_do_not_keep_a_queue_from_shrinking():
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    producer = cluster.client("B", ip="10.0.0.9")
    assert producer.ask("RPUSH queue:q d").startswith("-OOM")
    assert ask(cluster, "BLPOP queue:q 0", "B") == [b"queue:q", b"a"]
    cluster.run(10)
    for client in (producer, cluster.client("B", ip="10.0.0.9")):
        assert client.ask("RPUSH queue:q d").startswith("-OOM")
    cluster.run(RETURN_MS)
    assert queue(cluster) == "bc"


@any_node
@pytest.mark.parametrize(("command", "reply"), [("INCR done", 1), ("LLEN other", 0)])
def test_a_worker_with_a_job_waits_through_a_minute_without_a_quorum(node, command, reply):
    cluster = with_jobs(close_when_unavailable=1)
    worker, other, others = cluster.client(node), cluster.client(node), sorted(set("ABC") - {node})
    worker.ask("BLPOP queue:q 0")
    cluster.crash(*others)
    worker.send(command), other.send("GET k")
    cluster.run(60_000)
    assert (other.is_closed, worker.is_closed) == (True, False)
    cluster.start(*others)
    cluster.run(3_000)
    assert worker.take() == [reply]


@pytest.mark.parametrize(
    ("closes", "library", "command", "wait_ms"),
    [
        (1, "rq", "GET k", TIMEOUT_MS + WORKER_PATIENCE_MS),
        (1, "rq", "BLPOP queue:q 0", TIMEOUT_MS + 1_000),
        (1, "kvclient", "GET k", TIMEOUT_MS),
        (0, "rq", "GET k", TIMEOUT_MS),
    ],
)
def test_a_worker_does_not_stay_at_an_isolated_node(closes, library, command, wait_ms):
    cluster = with_jobs(close_when_unavailable=closes)
    worker = cluster.client("B")
    worker.ask(f"CLIENT SETINFO LIB-NAME {library}")
    worker.ask("BLPOP queue:q 0")
    cluster.crash("A", "C")
    worker.send(command)
    cluster.run(wait_ms + 100)
    assert worker.is_closed or worker.take()[0].startswith("-CLUSTERDOWN")


def test_a_full_disk_refuses_neither_a_receipt_nor_a_return():
    cluster = with_jobs(drain_when_full=1)
    fill_disks(cluster)
    cluster.hold("A>B A>C")
    client = cluster.client("A").send("BLPOP queue:q 0")
    cluster.settle()
    client.close()
    cluster.heal()
    cluster.run(100)
    assert queue(cluster) == "bc"
    cluster.run(RETURN_MS)
    assert queue(cluster) == "abc"


@pytest.mark.parametrize(
    "command",
    [
        "HGETALL kvnode:receipts",
        "HSET kvnode:receipts id forged",
        "DEL kvnode:receipts",
        "RENAME kvnode:other kvnode:receipts",
        [b"EVAL", b"return redis.call('HGETALL', 'kvnode:receipts')", b"0"],
    ],
)
def test_only_users_with_all_keys_may_name_the_receipts(command):
    cluster = secured(b"user worker on >worker-pw ~kvnode:* ~queue:* +@all\nuser owner on >owner-pw ~* +@all -acl\n")
    worker = log_in(cluster, "B", "worker")
    for allowed in ("SET kvnode:other v", LIST, "BLPOP queue:q 0"):
        assert not isinstance(worker.ask(allowed), str)
    refusal = worker.ask(command)
    assert refusal.startswith("-NOPERM") or "can't access" in refusal
    assert not isinstance(log_in(cluster, "B", "owner").ask(command), str)


@pytest.mark.parametrize("internal", [[b"\0BLPOP", b"id", b"", b"queue:q", b"0"], [b"\0RETURN", b"id"]])
def test_neither_clients_nor_scripts_can_send_the_internal_commands(internal):
    cluster = with_jobs()
    assert ask(cluster, internal).startswith("-ERR unknown command")
    assert "not allowed from script" in ask(cluster, [b"EVAL", b"return redis.call(unpack(ARGV))", b"0", *internal])


def test_statistics_and_the_slow_log_name_the_clients_command():
    cluster = with_jobs()
    ask(cluster, "CONFIG SET slowlog-log-slower-than 0")
    ask(cluster, "BRPOP queue:q 0", "B")
    assert ask(cluster, "SLOWLOG GET 1")[0][3] == [b"BRPOP", b"queue:q", b"0"]
    assert b"cmdstat_brpop:calls=1," in ask(cluster, "INFO commandstats")
