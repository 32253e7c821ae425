"""The parts of INFO, CONFIG RESETSTAT and `timeout` that need a real process."""

from kvclient import KVClient
from kvnode.node.monitoring.counters import COUNTERS
from tests.support.cluster.harness import eventually
from tests.support.info_fields import RESET_AT_SOURCE, counters_in


def test_resetstat_covers_the_counters_of_the_runtime(single):
    client = single.client("A")
    client.set("a", 1)
    assert counters_in(client.info("everything")).keys() == COUNTERS | RESET_AT_SOURCE

    def is_reset():
        """The log's threads may count between the two commands."""
        _, fields = client.pipeline(transaction=False).config_resetstat().info().execute()
        return [name for name, value in counters_in(fields).items() if value] == ["total_net_output_bytes"]

    eventually(is_reset, "all counters are 0")


def test_run_id_changes_with_a_restart(single):
    before = single.info("A", "server")["run_id"]
    assert single.info("A", "server")["run_id"] == before
    single.restart("A")
    assert single.info("A", "server")["run_id"] != before


def test_kvclient_writes_after_its_idle_connection_was_closed(single):
    admin = single.client("A")
    with KVClient("{}:{}".format(*single.address("A"))) as client:
        id = client.command("CLIENT", "ID")
        admin.config_set("timeout", 1)
        eventually(lambda: not admin.client_list(client_id=[str(id)]), "the idle connection is closed")
        assert client.command("INCR", "a") == 1
