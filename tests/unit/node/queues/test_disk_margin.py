"""Tests what the workers of job queues may do on a full disk. A is the first leader."""

from dataclasses import replace

import pytest

from kvnode.node.queues.disk_margin import NEIGHBOR_WRITES_MAX
from kvnode.node.queues.receipts import SCAN_MS
from tests.support.node.space import LOW_DISK, fill_disks, free_disks
from tests.support.node.workers import (
    FETCH,
    JOB,
    TAKE_DUE,
    ask,
    busy_worker,
    declared,
    transaction,
    warnings,
    with_jobs,
    with_worker_user,
)

any_node = pytest.mark.parametrize("node", "AB")


def is_refused(reply):
    return isinstance(reply, str) and reply.startswith("-MISCONF")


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


@pytest.mark.parametrize("key", ["rq:job:1", "{app}:job:1", "shop:job:1"])
def test_a_full_disk_refuses_all_of_a_retry_by_rq(key):
    cluster = with_jobs()
    worker = busy_worker(cluster, "B")
    fill_disks(cluster)
    assert str(worker.ask(f"HSET {key} status scheduled")).startswith("-MISCONF")
    assert worker.ask("HSET huey.results.app 1 error") == 1


def test_a_full_disk_refuses_plain_pops_of_jobs_but_no_other_removal():
    cluster = with_jobs(redeliver_exempt_keys="tokens")
    ask(cluster, "RPUSH mail a b")
    ask(cluster, "RPUSH tokens t u")
    fill_disks(cluster)
    assert all(is_refused(ask(cluster, pop)) for pop in ("RPOP queue:q", "LPOP mail", "ZPOPMIN urgent", "SPOP urls"))
    removals = ("LPOP tokens", "BLPOP tokens 0", "LTRIM queue:q 0 0", "DEL queue:q")
    assert [ask(cluster, each) for each in removals] == [b"t", [b"tokens", b"u"], b"OK", 1]


@any_node
def test_a_blocking_pop_of_an_unknown_queue_waits_too(node):
    cluster = with_jobs()
    ask(cluster, "RPUSH mail a")
    fill_disks(cluster)
    worker, impatient = cluster.client(node).send("BLPOP mail 0"), cluster.client(node).send("BLPOP mail 0.2")
    cluster.run(500)
    assert (impatient.take(), impatient.is_closed) == ([], True)  # A null would say that the list is empty.
    free_disks(cluster)
    assert worker.take() == [[b"mail", b"a"]]


@any_node
def test_what_works_alone_works_in_a_transaction(node):
    cluster = with_jobs()
    ask(cluster, "HSET unacked 1 job 2 job")
    fill_disks(cluster)
    client = cluster.client(node)
    assert transaction(client, "LLEN queue:q", "PING") == [3, b"PONG"]
    assert client.ask("WATCH unacked") == b"OK"
    assert transaction(client, "HGET unacked 1", "HDEL unacked 1", "DEL missing") == [b"job", 1, 0]
    for refused in ("SET k v", "RPOP queue:q", "BLPOP queue:q 0"):
        assert is_refused(transaction(client, "HDEL unacked 2", refused))
    assert (client.ask("HLEN unacked"), client.ask("LLEN queue:q")) == (1, 3)


@any_node
def test_celery_can_retry_a_job_and_acknowledge_it_until_a_push_is_refused(node):
    cluster = with_jobs()
    busy_worker(cluster, node)
    fill_disks(cluster)
    producer, job = cluster.client(node), cluster.client(node)
    assert transaction(job, "HDEL unacked 1") == [0]
    assert sum(type(producer.ask("LPUSH celery new")) is int for _ in range(20)) == NEIGHBOR_WRITES_MAX
    assert job.ask("LPUSH celery retry") == NEIGHBOR_WRITES_MAX + 1
    assert transaction(job, "SET celery-task-meta-1 RETRY", "PUBLISH celery-task-meta-1 RETRY") == [b"OK", 0]
    assert is_refused(transaction(job, "ZREM shop_unacked_index 1", "HDEL shop_unacked 1"))
    assert transaction(job, "DEL celery") == [1]


@any_node
def test_a_string_that_expires_may_store_an_error_within_the_budget(node):
    cluster = with_jobs()
    worker = busy_worker(cluster, node)
    fill_disks(cluster)
    assert is_refused(worker.ask("SET error v"))
    assert [worker.ask(f"SET error {JOB * 10} EX 60") for _ in range(4)].count(b"OK") == 2


@any_node
def test_producers_at_the_address_of_a_worker_leave_it_half_of_the_budget(node):
    cluster = with_jobs()
    worker = busy_worker(cluster, node)
    fill_disks(cluster)
    assert any(is_refused(cluster.client(node).ask(f"LPUSH queue:q {JOB}")) for _ in range(14))
    assert worker.ask(f"ZADD retry 1 {JOB * 12}") == 1


@any_node
def test_a_declared_worker_finishes_its_job_in_any_way_but_takes_no_other(node):
    cluster = with_worker_user()
    ask(cluster, "ZADD later 1 due")
    ask(cluster, "XGROUP CREATE events g 0 MKSTREAM")
    ask(cluster, "XADD events * f v")
    worker = declared(cluster, node)
    assert worker.ask("BLPOP queue:q 0")[1] == b"a"
    fill_disks(cluster)
    assert is_refused(cluster.client(node).ask("LPUSH mail new"))
    assert worker.ask("EVAL return(redis.call('INCR','finished')) 0") == 1
    for fetch in ("LPOP mail", "LMOVE mail busy LEFT LEFT", f"{FETCH} mail", f"{TAKE_DUE} later"):
        assert is_refused(worker.ask(fetch))
    assert worker.wait_for("XREADGROUP GROUP g c BLOCK 200 STREAMS events >") is None
    assert (worker.ask("LLEN mail"), worker.ask("ZCARD later"), worker.ask("DEL finished")) == (3, 1, 1)


@any_node
def test_a_declared_worker_cannot_acknowledge_a_job_whose_retry_was_refused(node):
    cluster = with_worker_user()
    worker = declared(cluster, node)
    fill_disks(cluster)
    assert is_refused(worker.ask(f"RPUSH mail {JOB * 30}"))
    assert is_refused(declared(cluster, "C").ask("LREM mail 1 a"))
    assert ask(cluster, "LREM mail 1 a") == 1
    free_disks(cluster)
    fill_disks(cluster)
    assert worker.ask("LREM mail 1 b") == 1
