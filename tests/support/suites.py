"""Assigns each test to exactly one suite, by its path and its markers. `pytest --suite NAME` runs one suite."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Suite:
    """A test is in the suite if it has a marker with the suite's name, or if its ID starts with one of `paths`."""

    description: str
    paths: tuple[str, ...] = ()


DETERMINISTIC = "deterministic"

SUITES = {
    "machines": Suite("boots virtual machines, and is collected only if it is asked for", ("tests/machines/",)),
    "timing": Suite("asserts an elapsed time or a rate, so it needs an idle machine"),
    "tools": Suite(
        "tests a checker, a proxy or another part of the test and benchmark tools",
        (
            "tests/benchmarks/",
            "tests/checker/",
            "tests/fault_matrix/test_rows.py",
            "tests/faults/test_power_loss.py",
            "tests/faults/test_shim.py",
            "tests/mutants/",
            "tests/runner/",
            "tests/soak/",
            "tests/support/",
            "tests/torture/control/",
            *(
                f"tests/torture/test_{name}.py"
                for name in ("clients", "collection_clients", "proxy", "transaction_clients")
            ),
        ),
    ),
    "integrations": Suite(
        "runs kvnode with a third-party library, browser, proxy or monitoring system",
        (
            "tests/programs/",
            "tests/cluster/integrations/",
        ),
    ),
    "smoke": Suite(
        "kills and restarts real processes in `make test`, whatever the machine's speed",
        ("tests/cluster/test_acceptance.py", "tests/cluster/test_crash_replay.py", "tests/crash/test_wal_replay.py"),
    ),
    "system": Suite(
        "uses real processes, sockets, threads or time, or is too large for `make test`",
        (
            "tests/cluster/",
            "tests/costs/test_system_calls.py",
            "tests/differential/",
            "tests/fault_matrix/",
            "tests/faults/",
            "tests/install/",
            "tests/simulation/test_compiled.py",
            "tests/torture/",
        ),
    ),
    DETERMINISTIC: Suite("runs in one thread and in virtual time", ("",)),
}
"""The first suite that matches applies."""

LONGEST = (
    "tests/cluster/integrations/test_archive_kills.py",
    "tests/cluster/node/test_exactly_once.py",
    "tests/fault_matrix/test_one_fault.py",
    "tests/fault_matrix/test_packet_loss.py",
    "tests/programs/test_changing_members.py",
    "tests/programs/test_job_queues.py",
)
"""These tests take minutes each. A parallel run starts with them, and continues with those that are marked `slow`."""


def suite_of(test_id, markers=()):
    return next(name for name, suite in SUITES.items() if name in markers or test_id.startswith(suite.paths))
