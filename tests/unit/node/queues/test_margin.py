"""Tests what the workers of job queues may do above maxmemory. A is the first leader."""

import pytest

from kvnode.node.protocol.peers import WorkerHosts
from kvnode.node.queues.margin import FETCHING_LEVEL
from kvnode.node.queues.receipts import SCAN_MS
from kvnode.node.queues.workers import REFUSALS_SHOWN_MS, REPORT_LASTS_MS
from tests.support.node.space import exceed_maxmemory
from tests.support.node.workers import (
    FETCH,
    JOB,
    MARGIN,
    TAKE_DUE,
    ask,
    busy_worker,
    declared,
    is_oom,
    transaction,
    warnings,
    with_jobs,
    with_worker_user,
)
from tests.support.small_cluster import led_by

any_node = pytest.mark.parametrize("node", "AB")
PUSH_IN_SCRIPT = "EVAL return{redis.call('INCR','id'),redis.call('RPUSH',KEYS[1],ARGV[1])} 1 queue:q"


def flood(client, write):
    """Repeat a write until it has been refused often enough to have fallen behind the workers."""
    refusals = 0
    for _ in range(200):
        if (refusals := refusals + is_oom(client.ask(write))) == 3:
            return
    pytest.fail("the write is never refused")


@any_node
@pytest.mark.parametrize(
    "write", [["SET k v"], ["MULTI", "SET k v", "EXEC"], ["EVAL return(redis.call('SET','k','v')) 0"]], ids=str
)
def test_only_a_worker_and_its_neighbors_write_above_maxmemory(node, write):
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    worker, neighbor = busy_worker(cluster, node), cluster.client(node)
    assert is_oom([*map(cluster.client(node, ip="10.0.0.9").ask, write)][-1])
    for client in (worker, neighbor):
        assert [*map(client.ask, write)][-1] in (b"OK", [b"OK"])
    worker.close()
    assert is_oom([*map(neighbor.ask, write)][-1])


@any_node
def test_nobody_uses_the_margin_below_cluster_version_5(node):
    cluster = with_jobs(cluster_version_max=4)
    cluster["C"]._message_handlers[WorkerHosts] = lambda *_: pytest.fail("an older release cannot decode this")
    exceed_maxmemory(cluster)
    worker = busy_worker(cluster, node)
    cluster.hold("B>A")
    worker.send("SET k v")
    cluster.settle()
    assert all(len(row) == 6 for each in cluster.messages("B>A") for row in getattr(each, "requests", ()))
    cluster.heal()
    assert is_oom(worker.take()[0])


@any_node
def test_every_job_returns_whose_worker_lacks_space(node):
    cluster = with_jobs(cluster_version_max=4)
    exceed_maxmemory(cluster)
    worker = cluster.client(node)
    for _ in range(3):
        assert is_oom(worker.ask([b"ZADD", b"retry", b"1", worker.ask("BLPOP queue:q 0")[1]]))
    cluster.run(2 * SCAN_MS + 500)
    assert ask(cluster, "LRANGE queue:q 0 -1") == [b"a", b"b", b"c"]


@any_node
@pytest.mark.parametrize("remedy", ["DEL result", "CONFIG CLUSTERUNSET maxmemory", "CONFIG SET drain_when_full 1"])
def test_fetching_stops_while_running_jobs_can_still_write(node, remedy):
    cluster = with_jobs()
    ask(cluster, "ZADD retry 1 due")
    exceed_maxmemory(cluster)
    worker = busy_worker(cluster, node)
    assert worker.ask(f"SET result {JOB * 62}") == b"OK"
    assert worker.wait_for("BLPOP queue:q 2.5") is None
    assert is_oom(worker.ask("LPOP queue:q"))
    assert is_oom(worker.ask(f"{TAKE_DUE} retry"))
    assert worker.ask("RPUSH queue:q a") == 3
    assert "until you delete keys or raise maxmemory" in warnings(cluster)
    worker.send("BLPOP queue:q 0")
    ask(cluster, remedy)
    cluster.run(200)
    assert worker.take() == [[b"queue:q", b"b"]]


def test_the_plain_pops_of_rq_under_another_prefix_are_held_too():
    cluster = with_jobs()
    for command in ("RPUSH shop:queue:q a", "SADD shop:queues shop:queue:q", "SADD shop:workers w", "RPUSH log a"):
        ask(cluster, command)
    exceed_maxmemory(cluster)
    busy_worker(cluster, "A").ask(f"SET result {JOB * 62}")
    assert (is_oom(ask(cluster, "LPOP shop:queue:q")), ask(cluster, "LPOP log")) == (True, b"a")


def test_fetching_stops_before_the_large_results_of_jobs_are_refused():
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    worker = busy_worker(cluster, "A")
    worker.ask(f"SET earlier {JOB * 55}")
    assert worker.ask(f"SET result {JOB * 9}") == b"OK"
    assert worker.wait_for("BLPOP queue:q 2.5") is None


def test_the_margin_is_bounded_and_an_election_does_not_renew_it():
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    cluster.run(100)
    worker = busy_worker(cluster, "B")
    assert [worker.ask(f"SET k{number} {JOB * 10}") for number in range(10)].count(b"OK") == 7
    cluster.elect("C")
    assert is_oom(worker.wait_for("SET k v"))


@any_node
def test_a_queue_that_fills_the_memory_drains_beside_a_faster_producer(node):
    cluster = led_by("A", value_bytes_max=MARGIN, maxmemory=20_000)
    worker, job, producer = (cluster.client(node) for _ in range(3))
    pushed = finished = 0
    for _ in range(60):
        pushed += sum(not is_oom(producer.ask(f"RPUSH queue:q {JOB}")) for _ in range(3))
        if worker.wait_for("BLPOP queue:q 0.4"):
            finished += 1
            assert job.ask("INCR finished") == finished
    assert finished > 50
    assert pushed == finished + ask(cluster, "LLEN queue:q")
    assert cluster["A"].applier.keyspace.memory < 20_000 + MARGIN / 2


@pytest.mark.parametrize("pop", ["BRPOP queue:q 0", "BRPOPLPUSH queue:q busy 0"])
def test_a_job_that_took_the_data_far_above_the_limit_can_be_popped_and_recorded(pop):
    cluster = led_by("A", value_bytes_max=MARGIN, maxmemory=1_000)
    assert ask(cluster, f"RPUSH queue:q {JOB * 79}") == 1
    worker = cluster.client("B")
    assert len(str(worker.ask(pop))) > 79_000
    assert [*map(worker.ask, ["MULTI", f"HSET unacked 1 {JOB * 80}", "EXEC"])][-1] == [1]


@pytest.mark.parametrize("registration", ["SADD _kombu.binding.celery q", "HSET shop:worker:1 state idle"])
def test_a_worker_can_start_above_maxmemory(registration):
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    assert [*map(cluster.client("B").ask, ["MULTI", registration, "EXEC"])][-1] == [1]
    assert ask(cluster, "EVAL return(redis.call('INCR',KEYS[1])) 1 rq:scheduler-lock:default", "B") == 1


def test_a_job_may_write_through_another_node_while_its_worker_is_connected():
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    worker, job = busy_worker(cluster, "B"), cluster.client("C")
    assert job.ask("INCR n") == 1
    cluster.run(REPORT_LASTS_MS + 1_100)
    assert job.ask("INCR n") == 2
    worker.close()
    cluster.run(REPORT_LASTS_MS + 1_100)
    assert is_oom(job.ask("INCR n"))


@any_node
def test_a_bullmq_worker_that_never_blocks_is_known_before_the_memory_fills(node):
    cluster = with_jobs()
    assert cluster.client(node).ask(f"EVAL return(1) 11 {'k ' * 9} bull:q:limiter bull:q:stalled") == 1
    exceed_maxmemory(cluster)
    assert cluster.client(node).ask("SET result v") == b"OK"


def test_a_large_job_that_is_put_back_can_be_popped_again():
    cluster = with_jobs()
    ask(cluster, f"LPUSH queue:q {JOB * 70}")
    exceed_maxmemory(cluster)
    worker = cluster.client("B")
    job = worker.ask("BLPOP queue:q 0")[1]
    cluster.run(1_200)
    assert worker.ask([b"LPUSH", b"queue:q", job]) == 4
    assert worker.ask("BLPOP queue:q 0")[1] == job


def test_the_margin_can_shrink_while_it_is_in_use():
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    worker = busy_worker(cluster, "A")
    worker.ask(f"SET result {JOB * 30}")
    assert worker.wait_for("BLPOP queue:q 0")[1] == b"b"
    assert ask(cluster, "CONFIG CLUSTERSET value_bytes_max 100") == b"OK"
    assert worker.wait_for("BLPOP queue:q 0.1") is None


def test_keys_that_resemble_those_of_a_library_cannot_take_unlimited_memory():
    cluster = with_jobs(drain_when_full=1)
    exceed_maxmemory(cluster)
    assert is_oom(ask(cluster, "SET mail:unacked:1 v"))
    assert any(is_oom(ask(cluster, f"SET hr:worker:{number} {JOB}")) for number in range(60))
    assert cluster["A"].applier.keyspace.memory < FETCHING_LEVEL * MARGIN
    script = f"EVAL return(redis.call('RPUSH',KEYS[1],ARGV[1])) 1 schedule {JOB * 50}"
    assert [*map(is_oom, map(cluster.client("B").ask, [script] * 4))] == [True] * 4


@any_node
def test_bullmq_finishes_its_job_in_a_full_margin_but_fetches_no_other(node):
    cluster = with_jobs()
    ask(cluster, "ZADD urgent 1 u")
    exceed_maxmemory(cluster)
    calls = "redis.call('INCR','finished'),redis.call('ZPOPMIN','urgent'),redis.call('RPOPLPUSH','queue:q','active')"
    script, worker = f"EVAL return{{{calls}}} 1 {{shop}}:q:stalled", cluster.client(node)
    assert cluster.client(node).wait_for("BZPOPMIN {shop}:q:marker 0.01") is None
    assert worker.ask(f"EVAL return(redis.call('SET','result',ARGV[1])) 1 {{shop}}:q:stalled {JOB * 62}") == b"OK"
    assert worker.ask(script) == [1, [], None]
    assert "until you delete keys" in warnings(cluster)
    assert ask(cluster, "EVAL return{redis.call('ZPOPMIN','urgent'),redis.call('DEL','result')} 0") == [[b"u", b"1"], 1]
    assert worker.ask(script) == [2, [], b"c"]


# Producers


@any_node
@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("write", ["RPUSH queue:q", PUSH_IN_SCRIPT])
def test_no_flood_of_jobs_stops_the_fetching_or_a_retry(node, is_shared, write):
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    worker = busy_worker(cluster, node)
    producer = worker if is_shared else cluster.client(node)
    for number in range(30):
        flood(producer, f"{write} {JOB}{'x' * 200 * number}")
        job = worker.ask("BLPOP queue:q 0")[1]
    assert type(worker.ask([b"RPUSH", b"queue:q", job])) is int
    assert cluster.client(node).ask("SET result v") == b"OK"
    assert "config set worker_user" in warnings(cluster)


@any_node
def test_a_queue_drains_after_many_producers_at_its_workers_address_have_outrun_it(node):
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    worker, producers = busy_worker(cluster, node), [cluster.client(node) for _ in range(40)]
    for _ in range(5):
        for producer in producers:
            producer.ask(f"RPUSH queue:q {JOB}")
        assert worker.ask("BLPOP queue:q 0")
    assert all(worker.wait_for("BLPOP queue:q 0.1") for _ in range(ask(cluster, "LLEN queue:q")))


@any_node
@pytest.mark.parametrize("ip", ["127.0.0.1", "10.0.0.9"])
@pytest.mark.parametrize(
    "write",
    [
        f"APPEND k {JOB}",
        f"APPEND k {JOB * 30}",
        f"APPEND app:worker:1 {JOB}",
        "SETRANGE k 70000 x",
        f"EVAL return{{redis.call('DEL','x'),redis.call('APPEND','k',ARGV[1])}} 0 {JOB}",
    ],
    ids=lambda write: f"{write[:20]}-{len(write)}",
)
def test_no_other_writes_of_a_producer_stop_the_fetching(node, ip, write):
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    worker = cluster.client(node, ip="127.0.0.1")
    assert worker.ask("BLPOP queue:q 0")[1] == b"a"
    for _ in range(3):
        flood(cluster.client(node, ip=ip), write)
    replies = worker.ask("BLPOP queue:q 0")[1], worker.ask("SET error v"), worker.ask("RPUSH queue:q b")
    assert replies == (b"b", b"OK", 2)


@any_node
def test_a_job_can_push_on_a_connection_of_its_own_while_a_faster_producer_is_refused(node):
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    worker, job, producer = busy_worker(cluster, node), cluster.client(node), cluster.client(node)
    for _ in range(30):
        flood(producer, f"RPUSH queue:q {JOB}")
        for _ in range(3):
            assert worker.ask("BRPOP queue:q 0")
        assert type(job.ask(f"RPUSH queue:q {JOB}")) is int


@any_node
def test_a_connection_puts_back_no_more_than_it_has_taken(node):
    cluster = with_jobs()
    ask(cluster, f"LPUSH queue:q {JOB}")
    exceed_maxmemory(cluster)
    worker = cluster.client(node)
    assert worker.ask("BLPOP queue:q 0")[1] == JOB.encode()
    worker.ask(f"SET result {JOB * 40}")
    pushes = [worker.ask(f"RPUSH queue:q {job}") for job in (JOB * 2, JOB, JOB)]
    assert [*map(is_oom, pushes)] == [True, False, True]


@any_node
@pytest.mark.parametrize("fetch", ["BRPOP mail 0", "BRPOPLPUSH mail busy 0"])
def test_the_worker_of_an_unknown_queue_gets_shares_too(node, fetch):
    cluster = with_jobs()
    ask(cluster, "RPUSH mail a b")
    exceed_maxmemory(cluster)
    worker = cluster.client(node)
    assert not is_oom(worker.ask(fetch))
    assert cluster.client(node).ask("SET result v") == b"OK"
    flood(worker, f"APPEND result {JOB}")
    assert "no jobs" not in warnings(cluster)


@any_node
def test_an_unprotected_move_is_refused_before_the_writes_of_its_job(node):
    cluster = with_jobs()
    ask(cluster, f"RPUSH mail {' id' * 100}")
    exceed_maxmemory(cluster)
    worker = cluster.client(node)
    while not is_oom(worker.ask("BLMOVE mail busy LEFT RIGHT 0")):
        assert type(worker.ask(f"APPEND results {JOB}")) is int
    assert ask(cluster, "LLEN mail") > 0


@pytest.mark.parametrize("command", ["CONFIG RESETSTAT", "CONFIG CLUSTERSET worker_user jobs"])
def test_the_count_of_refused_writes_starts_again(command):
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    flood(busy_worker(cluster, "B"), f"RPUSH queue:q {JOB}")
    ask(cluster, command, "B")
    cluster.run(1_100)
    assert "refused" not in warnings(cluster)


def test_the_warning_about_refused_writes_ends_after_an_hour():
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    assert is_oom(ask(cluster, "SET k v"))
    assert warnings(cluster) == ""
    flood(busy_worker(cluster, "B"), f"RPUSH queue:q {JOB}")
    cluster.run(2_000)
    assert "(3 so far)" in warnings(cluster)
    cluster["B"].services.waiters.workers._refused_ms -= REFUSALS_SHOWN_MS
    cluster.run(1_100)
    assert warnings(cluster) == ""


# Schedulers


@any_node
@pytest.mark.parametrize("schedule", ["schedule", "{shop}:schedule", "later"])
def test_a_due_job_stays_or_is_queued(node, schedule):
    cluster = with_jobs()
    ask(cluster, f"ZADD {schedule} 1 first 2 second")
    exceed_maxmemory(cluster)
    cluster.run(100)
    scheduler, producer = (cluster.client(node, ip="10.0.0.9") for _ in range(2))
    assert scheduler.ask(f"{TAKE_DUE} {schedule}") == b"first"
    assert is_oom(producer.ask("RPUSH queue:q other"))
    assert busy_worker(cluster, node).ask(f"SET result {JOB * 62}") == b"OK"
    assert transaction(scheduler, "SADD queues q", "RPUSH queue:q first,enqueued_at") == [1, 3]
    assert is_oom(scheduler.ask(f"{TAKE_DUE} {schedule}"))
    assert ask(cluster, f"ZRANGE {schedule} 0 -1") == [b"second"]


# worker_user


@any_node
def test_only_the_declared_user_gets_the_margin_and_not_its_address(node):
    cluster = with_worker_user()
    worker, job = declared(cluster, node), declared(cluster, "C")
    exceed_maxmemory(cluster)
    assert worker.ask("BLPOP queue:q 0")[1] == b"a"
    assert is_oom(cluster.client(node).ask("SET k v"))
    assert (job.ask(f"SET result {JOB * 72}"), job.ask("RPUSH queue:q retry")) == (b"OK", 3)
    assert warnings(cluster).startswith("Workers get no jobs until you delete keys")
    assert "If producers log in as that user too" in warnings(cluster)


@any_node
def test_a_declared_worker_fetches_nothing_in_any_way_while_its_writes_could_fail(node):
    cluster = with_worker_user(redeliver_exempt_keys="tokens")
    for command in ("RPUSH tokens t", "XGROUP CREATE events g 0 MKSTREAM", "XADD events * f v"):
        ask(cluster, command)
    worker = declared(cluster, node)
    exceed_maxmemory(cluster)
    assert worker.ask(f"{FETCH} mail") == [1, b"a"]
    worker.ask(f"SET result {JOB * 62}")
    for blocking in ("BLPOP mail 0.2", "BRPOPLPUSH mail busy 0.2", "XREADGROUP GROUP g c BLOCK 200 STREAMS events >"):
        assert worker.wait_for(blocking) is None
    assert all(map(is_oom, (worker.ask("LPOP mail"), worker.ask(f"{FETCH} mail"), transaction(worker, "LPOP mail"))))
    assert (worker.ask("LLEN mail"), worker.ask("BLPOP tokens 0")) == (2, [b"tokens", b"t"])
    assert ask(cluster, "LPOP mail") == b"b"
    worker.send("BLPOP mail 0")
    ask(cluster, "DEL result")
    cluster.run(200)
    assert worker.take() == [[b"mail", b"c"]]


@any_node
def test_a_declared_worker_cannot_acknowledge_a_job_whose_retry_was_refused(node):
    cluster = with_worker_user()
    worker = declared(cluster, node)
    exceed_maxmemory(cluster)
    flood(worker, f"RPUSH results {JOB * 10}")
    assert is_oom(worker.ask("LREM mail 1 a"))
    assert (transaction(worker, "LLEN mail"), ask(cluster, "DEL results"), worker.ask("LREM mail 1 a")) == ([3], 1, 1)


@any_node
def test_only_an_error_of_the_declared_user_repeats_its_job(node):
    cluster = with_worker_user()
    worker, job, producer = declared(cluster, node), declared(cluster, node), cluster.client(node)
    exceed_maxmemory(cluster)
    assert worker.ask("BLPOP queue:q 0")[1] == b"a"
    assert is_oom(producer.ask("SET k v"))
    cluster.run(1_200)
    assert worker.ask("BLPOP queue:q 0")[1] == b"b"
    flood(job, f"RPUSH results {JOB * 10}")
    cluster.run(2 * SCAN_MS + 500)
    assert ask(cluster, "LRANGE queue:q 0 -1") == [b"b", b"c"]


def test_status_names_workers_that_do_not_log_in_as_the_declared_user():
    cluster = with_worker_user()
    assert declared(cluster, "B").ask("BLPOP queue:q 0")
    assert warnings(cluster) == ""
    assert cluster.client("C").ask("BLPOP queue:q 0")
    assert "without logging in as the worker_user 'jobs' (1 now)" in warnings(cluster)
    ask(cluster, "CONFIG CLUSTERSET worker_user job")
    assert "The worker_user 'job' does not exist" in warnings(cluster)


def test_a_connection_that_is_older_than_the_setting_is_declared_too():
    cluster = with_worker_user()
    ask(cluster, "CONFIG CLUSTERUNSET worker_user")
    worker = declared(cluster, "B")
    assert worker.ask("BLPOP queue:q 0")
    ask(cluster, "CONFIG CLUSTERSET worker_user jobs")
    cluster.run(REPORT_LASTS_MS + 2_200)
    exceed_maxmemory(cluster)
    assert (is_oom(cluster.client("B").ask("SET k v")), worker.ask("SET k v"), warnings(cluster)) == (True, b"OK", "")


def test_the_default_user_cannot_be_declared():
    assert "producers use too" in ask(with_jobs(), "CONFIG CLUSTERSET worker_user default")


# Members of release 0.6.0


def test_cluster_version_5_has_only_the_released_tags_and_no_logged_worker_user():
    cluster = with_jobs(cluster_version_max=5, worker_user="jobs")
    assert "needs cluster version 6" in ask(cluster, "CONFIG CLUSTERSET worker_user jobs")
    ask(cluster, "ACL SETUSER jobs on nopass ~* +@all")
    exceed_maxmemory(cluster)
    cluster.run(100)
    clients = busy_worker(cluster, "B"), declared(cluster, "B"), cluster.client("B"), cluster.client("B", ip="10.0.0.9")
    neighbor_id = clients[2].ask("CLIENT ID")
    cluster.hold("B>A")
    for client in clients:
        client.send("SET k v")
    cluster.settle()
    tags = [row[11:] for each in cluster.messages("B>A") for row in getattr(each, "requests", ())]
    assert tags == [[1], [1], [2 + neighbor_id], []]
    cluster.heal()
    assert [is_oom(client.take()[0]) for client in clients] == [False, False, False, True]
