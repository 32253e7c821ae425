"""Tests on real nodes that writes which are short in the log but touch much data cause no election."""

import pytest

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import PATIENT_TIMEOUTS, PRODUCT_TIMEOUTS

LIST = [("RPUSH", "k", *["ab"] * 2_000)] * 1_000
STREAM = [("EVAL", "for i = 1, 1000 do redis.call('XADD', 'k', '*', 'f', i) end", 0)] * 300
CASES = {
    "LSET": (LIST, [("LSET", "k", 500_000 + i % 2 * 1_000_000, i) for i in range(1_000)]),
    "LTRIM": (LIST, [("LTRIM", "k", 900, -900)] * 1_000),
    "XTRIM": (STREAM, [("XTRIM", "k", "MAXLEN", length) for length in range(300_000, 0, -128)]),
    "SETBIT": ([], [("SETBIT", "k", 128_000_000, 1), ("DEL", "k")] * 50),
    "APPEND": ([("SET", i, bytes(8_000_000)) for i in range(20)], [("APPEND", i, "x") for i in range(20)]),
    "FLUSHALL": (LIST, [("FLUSHALL",), ("SET", "k", "v")] * 20_000),
}
SCRIPT = """
for _, line in ipairs(ARGV) do
  local words = {}
  for word in line:gmatch('%S+') do words[#words + 1] = word end
  redis.call(unpack(words))
end
"""


@pytest.mark.parametrize(
    ("form", "is_timed"),
    [
        pytest.param("transaction", False, marks=pytest.mark.slow),
        *(pytest.param(form, True, marks=pytest.mark.timing) for form in ("transaction", "script", "pipeline")),
    ],
)
@pytest.mark.parametrize("case", CASES)
def test_expensive_writes_cause_no_election(make_cluster, case, form, is_timed):
    timeouts = PRODUCT_TIMEOUTS if is_timed else PATIENT_TIMEOUTS | {"transaction_time_max_ms": 60_000}
    cluster = started(make_cluster("ABC", timeouts | {"request_timeout_ms": 60_000}))
    leader = cluster.wait_for_leader()
    client, (fill, commands) = cluster.client(leader), CASES[case]
    for command in fill:
        client.execute_command(*command)
    term = cluster.info(leader)["term"]
    if form == "script":
        client.eval(SCRIPT, 0, *[" ".join(map(str, command)) for command in commands])
    else:
        pipeline = client.pipeline(transaction=form == "transaction")
        for command in commands:
            pipeline.execute_command(*command)
        pipeline.execute()
    cluster.wait_until_equal()
    assert [cluster.info(member)["term"] for member in cluster.ids] == [term] * 3
