"""RQ: https://python-rq.org"""

from __future__ import annotations

from datetime import timedelta

from driver import RESULT_S, URL, equal, main, not_before, wait_until, worker
from redis import Redis
from rq import Queue, Retry, get_current_job
from rq.job import Job

queue = Queue(connection=Redis.from_url(URL))


def succeed_on_retry(counter: str) -> int:
    attempt = get_current_job().connection.incr(counter)
    if attempt < 3:
        raise ValueError("this attempt fails on purpose")
    return attempt


def double_dependency() -> int:
    return 2 * get_current_job().dependency.return_value()


def result_of(job: Job) -> object:
    wait_until(lambda: job.is_finished)
    return job.return_value()


def results(name: str) -> None:
    jobs = [queue.enqueue("operator.add", n, n) for n in range(10)]
    # This blocks in XREAD on the job's stream of results.
    equal([job.latest_result(timeout=RESULT_S).return_value for job in jobs], list(range(0, 20, 2)))


def dependencies(name: str) -> None:
    first = queue.enqueue("operator.add", 1, 2)
    equal(result_of(queue.enqueue("rq_jobs.double_dependency", depends_on=first)), 6)


def scheduled(name: str) -> None:
    with not_before(1):  # RQ rounds the time down to a whole second.
        equal(result_of(queue.enqueue_in(timedelta(seconds=2), "operator.add", 1, 1)), 2)


def failures(name: str) -> None:
    equal(result_of(queue.enqueue("rq_jobs.succeed_on_retry", name, retry=Retry(max=2))), 3)
    failed = queue.enqueue("operator.truediv", 1, 0)
    equal("ZeroDivisionError" in failed.latest_result(timeout=RESULT_S).exc_string, True)
    wait_until(lambda: failed in queue.failed_job_registry)


if __name__ == "__main__":
    with worker("rq", "worker", "--url", URL, "--with-scheduler"):
        main(results, dependencies, scheduled, failures)
