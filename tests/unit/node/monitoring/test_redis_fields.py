"""The values of the INFO fields that Redis's tools read, and CONFIG RESETSTAT."""

import re
import struct

import pytest

from kvnode.node.monitoring.counters import COUNTERS, Baseline
from tests.support.info_fields import RESET_AT_SOURCE, counters_in, parse_info
from tests.support.small_cluster import led_by


def info(client, section=""):
    return parse_info(client.ask(f"INFO {section}".strip()))


def test_info_has_what_sidekiq_and_redis_py_read():
    cluster = led_by("A", "A")
    client = cluster.client("A")
    cluster.now_ms += 2.5 * 86_400_000
    fields = info(client)
    assert fields["uptime_in_days"] == "2"
    assert int(fields["arch_bits"]) == 8 * struct.calcsize("P")
    assert int(fields["server_time_usec"]) == cluster.hosts["A"].wall_ms * 1000
    assert re.fullmatch("[0-9a-f]{40}", fields["run_id"])
    for name in ("used_memory", "used_memory_rss", "used_memory_peak", "total_system_memory"):
        human = fields[f"{name}_human"]
        assert float(human[:-1]) * 1024 ** "BKMGT".index(human[-1]) == pytest.approx(int(fields[name]), rel=0.01)
    assert info(client, "cluster") == {"cluster_enabled": "0"}


def test_rates_follow_the_traffic():
    cluster = led_by("A", "A")
    client = cluster.client("A")
    for _ in range(25):
        client.ask("ECHO " + "x" * 10_240)
        cluster.run(100)
    fields = info(client)
    rates = [float(fields[f"instantaneous_{name}"]) for name in ("ops_per_sec", "input_kbps", "output_kbps")]
    assert rates == pytest.approx([10, 100, 100], rel=0.11)


def test_rdb_fields_describe_checkpoints():
    cluster = led_by("A")
    client = cluster.client("A")
    cluster.hosts["A"].reader_is_stopped = True
    client.ask("BGSAVE")
    cluster.run(2500)
    assert [info(client)[f"rdb_{which}_bgsave_time_sec"] for which in ("last", "current")] == ["-1", "2"]
    cluster.hosts["A"].reader_is_stopped = False
    cluster.run(500)
    client.ask("SET a 1")
    client.ask("SET b 1")
    fields = info(client)
    assert (fields["rdb_saves"], fields["rdb_changes_since_last_save"]) == ("1", "2")
    assert (fields["rdb_last_bgsave_time_sec"], fields["rdb_current_bgsave_time_sec"]) == ("2", "-1")


def test_average_ttl_is_not_biased_toward_old_keys():
    cluster = led_by("A", "A")
    cluster.client("A").send(*[f"SET k{n} v EX {n}" for n in range(1, 3000)])
    cluster.run(100)
    assert int(info(cluster.client("A"))["db0"].rpartition("=")[2]) == pytest.approx(1_500_000, rel=0.15)


@pytest.mark.parametrize("node", "AB")
def test_resetstat_resets_every_counter(node):
    cluster = led_by("A")
    client = cluster.client(node)
    for request in ("SET a 1 PX 5", "SET b 1", "GET b", "GET c", "LLEN b", "AUTH who what", "BGSAVE"):
        client.wait_for(request)
    cluster.run(500)
    before = counters_in(info(client, "everything"))
    assert before.keys() - COUNTERS - RESET_AT_SOURCE == set(), "Add a counter to COUNTERS, and a gauge to NOT_RESET."

    client.send("CONFIG RESETSTAT", "INFO everything")
    cluster.settle()
    after = parse_info(client.take()[1])
    assert counters_in(after) == dict.fromkeys(before, 0) | {"total_net_output_bytes": len("+OK\r\n")}
    assert [name for name in after if "stat_" in name] == ["cmdstat_config|resetstat"]
    assert info(client)["total_commands_processed"] == "1"


def test_only_the_counters_of_the_process_stay_reset_when_the_log_is_reopened():
    baseline = Baseline()
    baseline.reset([[("turns", 100), ("rdb_saves", 5)]])
    baseline.on_log_reopened()
    assert dict(baseline.subtract_from([("turns", 3), ("rdb_saves", 6)])) == {"turns": 3, "rdb_saves": 1}
