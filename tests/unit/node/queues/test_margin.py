"""Tests what the workers of job queues may do on a full disk and above maxmemory. A is the first leader."""

from dataclasses import replace

import pytest

from kvnode.diagnosis.jobs import job_warnings
from kvnode.node.protocol.peers import WorkerHosts
from kvnode.node.queues.margin import FIRST_BREAK_MS, NEIGHBOR_RETRIES_MAX, STEPS
from kvnode.node.queues.receipts import SCAN_MS
from kvnode.node.queues.workers import PRODUCER_REFUSALS, REPORT_LASTS_MS
from tests.support.cli.views import node_info
from tests.support.node.caching import with_cache
from tests.support.node.space import LOW_DISK, exceed_maxmemory, fill_disks, free_disks
from tests.support.small_cluster import led_by

any_node = pytest.mark.parametrize("node", "AB")
MARGIN = 80_000
STEP = MARGIN // STEPS
JOB = "j" * 1_000
TAKE_DUE = "EVAL return(redis.call('ZREM',KEYS[1],'due')) 1"


def with_jobs(**settings):
    cluster = led_by("A", value_bytes_max=MARGIN, **settings)
    ask(cluster, "RPUSH queue:q a b c")
    return cluster


def ask(cluster, command, node="A"):
    return cluster.client(node, ip="10.0.0.9").ask(command)


def busy_worker(cluster, node):
    worker = cluster.client(node)
    assert worker.ask("BLPOP queue:q 0") == [b"queue:q", b"a"]
    return worker


def is_oom(reply):
    return isinstance(reply, str) and "OOM command not allowed" in reply


def warnings(cluster):
    members = [node_info(cluster, id) for id in "ABC"]
    return " ".join(job_warnings(members, members["ABC".index(cluster.leader)]))


# A full disk


@any_node
def test_a_protected_pop_waits_until_the_disks_have_space(node):
    cluster = with_jobs()
    fill_disks(cluster)
    worker = cluster.client(node)
    assert worker.wait_for("BLPOP queue:q 0.2") is None
    worker.send("BLPOP queue:q 0")
    cluster.run(500)
    assert (worker.take(), ask(cluster, "LLEN queue:q")) == ([], 3)
    assert "kvnode config set drain_when_full true" in warnings(cluster)
    free_disks(cluster)
    assert (worker.take(), warnings(cluster)) == ([[b"queue:q", b"a"]], "")


@any_node
def test_a_setting_lets_workers_drain_a_queue_on_a_full_disk(node):
    cluster = with_jobs()
    fill_disks(cluster)
    worker = cluster.client(node).send("BLPOP queue:q 0")
    assert ask(cluster, "CONFIG CLUSTERSET drain_when_full true", node) == b"OK"
    cluster.run(200)
    assert (worker.take(), worker.ask("LPOP queue:q")) == ([[b"queue:q", b"a"]], b"b")
    assert "kvnode config set drain_when_full false" in warnings(cluster)


def test_a_full_disk_refuses_plain_pops_of_jobs_but_no_other_removal():
    cluster = with_jobs()
    ask(cluster, "RPUSH log a b")
    fill_disks(cluster)
    assert ask(cluster, "RPOP queue:q").startswith("-MISCONF")
    removals = ("LPOP log", "BLPOP log 0", "LTRIM queue:q 0 0", "DEL queue:q")
    assert [ask(cluster, each) for each in removals] == [b"a", [b"log", b"b"], b"OK", 1]


@any_node
def test_a_job_returns_if_the_disks_fill_before_it_is_confirmed(node):
    cluster = with_jobs()
    busy_worker(cluster, node)
    cluster.run(10)
    fill_disks(cluster)
    cluster.run(2 * SCAN_MS + 500)
    assert ask(cluster, "LRANGE queue:q 0 -1") == [b"a", b"b", b"c"]


@any_node
def test_a_worker_can_write_some_retries_on_a_completely_full_disk(node):
    cluster = with_jobs()
    worker = busy_worker(cluster, node)
    fill_disks(cluster, replace(LOW_DISK, free=0))
    assert ask(cluster, "ZADD retry 1 other", node).startswith("-MISCONF")
    replies = [worker.ask(f"ZADD retry 1 {JOB}{number}") for number in range(17)]
    assert replies[:15] == [1] * 15
    assert replies[-1].startswith("-MISCONF")
    assert ask(cluster, "DEL retry") == 1


@any_node
def test_celery_can_retry_a_job_on_a_full_disk_but_not_acknowledge_it(node):
    cluster = with_jobs()
    busy_worker(cluster, node)
    fill_disks(cluster)
    producer, job = cluster.client(node), cluster.client(node)
    assert sum(type(producer.ask("LPUSH celery new")) is int for _ in range(20)) == NEIGHBOR_RETRIES_MAX
    assert job.ask("LPUSH celery retry") == NEIGHBOR_RETRIES_MAX + 1
    assert [*map(job.ask, ["MULTI", "SET celery-task-meta-1 RETRY", "EXEC"])][-1] == [b"OK"]
    assert [*map(job.ask, ["MULTI", "HDEL unacked 1", "EXEC"])][-1].startswith("-MISCONF")


@pytest.mark.parametrize("key", ["rq:job:1", "{app}:job:1"])
def test_a_full_disk_refuses_all_of_a_retry_by_rq(key):
    cluster = with_jobs()
    worker = busy_worker(cluster, "B")
    fill_disks(cluster)
    assert str(worker.ask(f"HSET {key} status scheduled")).startswith("-MISCONF")
    assert worker.ask("HSET huey.results.app 1 error") == 1


# maxmemory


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
    assert cluster.client(node).ask("RPUSH queue:q child") == 3
    assert "until you delete keys or raise maxmemory" in warnings(cluster)
    worker.send("BLPOP queue:q 0")
    ask(cluster, remedy)
    cluster.run(200)
    assert worker.take() == [[b"queue:q", b"b"]]


def test_fetching_stops_before_the_large_results_of_jobs_are_refused():
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    worker = busy_worker(cluster, "A")
    worker.ask(f"SET earlier {JOB * 55}")
    assert cluster.client("A").ask(f"SET result {JOB * 9}") == b"OK"
    assert worker.wait_for("BLPOP queue:q 2.5") is None


def test_the_margin_is_bounded_and_an_election_does_not_renew_it():
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    cluster.run(100)
    worker = busy_worker(cluster, "B")
    assert [worker.ask(f"SET k{number} {JOB * 10}") for number in range(10)].count(b"OK") == STEPS
    cluster.elect("C")
    assert is_oom(worker.wait_for("SET k v"))


def test_a_producer_that_was_refused_gets_no_margin_when_a_worker_starts():
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    producer, heartbeat = cluster.client("B"), cluster.client("B")
    assert all(is_oom(client.ask("SET k v")) for client in [heartbeat, *[producer] * PRODUCER_REFUSALS])
    busy_worker(cluster, "B")
    assert (is_oom(producer.ask("SET k v")), heartbeat.ask("SET k v")) == (True, b"OK")


@any_node
def test_a_queue_that_fills_the_memory_drains_beside_a_faster_producer(node):
    cluster = led_by("A", value_bytes_max=MARGIN, maxmemory=20_000)
    worker, job, producer = (cluster.client(node) for _ in range(3))
    pushed = finished = 0
    for _ in range(60):
        pushed += sum(not is_oom(producer.ask(f"RPUSH queue:q {JOB}")) for _ in range(3))
        if worker.wait_for(f"BLPOP queue:q {FIRST_BREAK_MS / 5_000}"):
            finished += 1
            assert job.ask("INCR finished") == finished
    assert finished > 50
    assert pushed == finished + ask(cluster, "LLEN queue:q")
    assert cluster["A"].applier.keyspace.memory < 20_000 + STEP


@pytest.mark.parametrize("pop", ["BRPOP queue:q 0", "BRPOPLPUSH queue:q busy 0"])
def test_a_job_that_took_the_data_far_above_the_limit_can_be_popped_and_recorded(pop):
    cluster = led_by("A", value_bytes_max=MARGIN, maxmemory=1_000)
    assert ask(cluster, f"RPUSH queue:q {JOB * 79}") == 1
    worker = cluster.client("B")
    assert len(str(worker.ask(pop))) > 79_000
    assert [*map(worker.ask, ["MULTI", f"HSET unacked 1 {JOB * 80}", "EXEC"])][-1] == [1]


@pytest.mark.parametrize("registration", ["SADD _kombu.binding.celery q", "HSET app:rq:worker:1 state idle"])
def test_a_worker_can_start_above_maxmemory(registration):
    cluster = with_jobs()
    exceed_maxmemory(cluster)
    assert [*map(cluster.client("B").ask, ["MULTI", registration, "EXEC"])][-1] == [1]
    assert ask(cluster, "EVAL return(redis.call('INCR',KEYS[1])) 1 rq:scheduler-lock:default", "B") == 1


@any_node
@pytest.mark.parametrize("schedule", ["schedule", "huey.schedule.app"])
def test_a_scheduler_takes_a_job_only_if_it_can_enqueue_it(node, schedule):
    cluster = with_jobs()
    ask(cluster, f"ZADD {schedule} 1 due")
    exceed_maxmemory(cluster)
    scheduler = cluster.client(node)
    assert is_oom(scheduler.ask(f"{TAKE_DUE} {schedule}"))
    assert (scheduler.ask(f"{TAKE_DUE} {schedule}"), scheduler.ask("RPUSH queue:q due")) == (1, 4)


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


def test_neither_an_earlier_shortage_nor_one_large_result_makes_a_job_a_producer():
    cluster = with_jobs()
    job = cluster.client("B")
    exceed_maxmemory(cluster)
    assert all(is_oom(job.ask("SET k v")) for _ in range(PRODUCER_REFUSALS))
    ask(cluster, "CONFIG CLUSTERUNSET maxmemory")
    cluster.run(100)
    exceed_maxmemory(cluster)
    busy_worker(cluster, "B")
    assert (job.ask(f"SET result {JOB * 20}"), job.ask("RPUSH queue:q child")) == (b"OK", 3)


def test_the_cache_is_not_sampled_while_there_is_no_producer_to_forget(monkeypatch):
    cluster, samples = with_cache(), []
    monkeypatch.setattr("kvnode.node.cache.cache.cache_memory", lambda *_: samples.append(cluster.now_ms) or 0)
    cluster.run(2_500)
    assert samples == []


@any_node
def test_a_bullmq_worker_that_never_blocks_is_known_before_the_memory_fills(node):
    cluster = with_jobs()
    assert cluster.client(node).ask(f"EVAL return(1) 11 {'k ' * 9} bull:q:limiter bull:q:marker") == 1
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
    script = f"EVAL return(redis.call('RPUSH',KEYS[1],ARGV[1])) 1 schedule {JOB * 50}"
    assert [*map(is_oom, map(cluster.client("B").ask, [script] * 4))] == [True, False, False, True]


@any_node
def test_bullmq_finishes_its_job_in_a_break_but_fetches_no_other(node):
    cluster = with_jobs()
    ask(cluster, "ZADD urgent 1 u")
    exceed_maxmemory(cluster)
    calls = "redis.call('INCR','finished'),redis.call('ZPOPMIN','urgent'),redis.call('RPOPLPUSH','queue:q','active')"
    script, worker = f"EVAL return{{{calls}}} 2 bull:q:limiter bull:q:marker", cluster.client(node)
    assert cluster.client(node).wait_for("BZPOPMIN bull:q:marker 0.01") is None
    worker.ask(f"SET result {JOB * 11}")
    assert worker.ask(script) == [1, [], None]
    assert "for up to about a minute" in warnings(cluster)
    assert ask(cluster, "EVAL return(redis.call('ZPOPMIN','urgent')) 0") == [b"u", b"1"]
    cluster.run(FIRST_BREAK_MS)
    assert worker.ask(script) == [2, [], b"c"]
