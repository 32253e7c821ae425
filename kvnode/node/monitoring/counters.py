"""CONFIG RESETSTAT for the counters in INFO.

The counters themselves keep running, because the node, its metrics and its live page rely on them. INFO subtracts the
values that they had at the last reset.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvnode.node.monitoring.info import Fields

_OF_NODE: Final = """
    catch_up_bytes_received catch_up_entries_received commit_total_us commits damage_found damage_healed
    elections_started evicted_clients evicted_keys expired_keys expired_subkeys fsync_total_us fsyncs leader_changes
    lease_confirmations log_appends log_bytes_written log_records read_rounds_overlapped redelivered_elements
    rejected_connections scrub_bytes_read scrub_passes total_commands_processed total_connections_received
    total_net_input_bytes total_net_output_bytes turns
"""
"""These restart at 0 when the node reopens its log."""
_OF_PROCESS: Final = """
    acl_access_denied_auth acl_access_denied_channel acl_access_denied_cmd acl_access_denied_key corruptions_found
    corruptions_repaired rdb_saves tls_handshakes tls_handshakes_failed
"""
COUNTERS: Final = frozenset((_OF_NODE + _OF_PROCESS).split())
"""All counters except those of command_stats.py, which resets its own."""


class Baseline:
    """The values of the counters at the last reset."""

    def __init__(self) -> None:
        self._values: dict[str, int] = {}

    def reset(self, sections: Iterable[Fields]) -> None:
        fields = (field for section in sections for field in section)
        self._values = {name: value for name, value in fields if name in COUNTERS and isinstance(value, int)}

    def on_log_reopened(self) -> None:
        for name in _OF_NODE.split():
            self._values.pop(name, None)

    def subtract_from(self, fields: Fields) -> Fields:
        for name, value in fields:
            yield name, value - self._values.get(name, 0) if isinstance(value, int) else value
