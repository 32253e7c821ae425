"""Reads INFO, and tells its counters from its other numbers."""

import re

_GAUGES = """
    acl_cluster_users acl_shadowed_users archive_lag_ms archive_lag_warn_ms archive_report_age_ms
    acl_users anonymous_clients aof_current_size aof_enabled arch_bits backup_allowed blocked_clients checkpoint_bytes
    checkpoint_fetch_total_bytes checkpoint_fetched_bytes checkpoint_in_progress client_memory_bytes
    client_memory_bytes_max clock_skew_ms cluster_enabled cluster_time_ms cluster_version cluster_version_max
    cluster_version_supported connected_clients connected_slaves damaged_entries dataset_bytes disk_bytes_needed
    disk_full disk_stalled_ms earliest_restorable_ms fsync_last_us is_leader keys loaded_scripts loaded_scripts_bytes
    loading log_bytes log_checksum maxclients maxmemory maxmemory_bytes may_vote mem_clients_normal memory_bytes
    disk_free_bytes disk_size_bytes number_of_functions number_of_libraries receipts drain_when_full
    lease_remaining_ms undeclared_workers worker_user_missing worker_writes_refused
    newly_restored plain_clients plain_peer_links process_id protected pubsub_channels pubsub_clients pubsub_patterns
    pubsubshard_channels rdb_bgsave_in_progress rdb_changes_since_last_save rdb_last_save_time server_time_usec serving
    paused_timeout_milliseconds term tls total_system_memory waiting_clients watching_clients
    tracking_clients tracking_total_items tracking_total_keys tracking_total_prefixes machine_memory_bytes
    checkpoint_digest cluster_id cluster_identity origin run_id cache_bytes cache_databases cache_queues
    .*_port .*_seq instantaneous_.* master_.* rdb_.*_time_sec slave_.* uptime_.* used_cpu_.* used_memory.*
"""
NOT_RESET = re.compile("|".join(_GAUGES.split()))
"""The numbers that CONFIG RESETSTAT leaves alone. A new counter belongs in kvnode/node/monitoring/counters.py."""
RESET_AT_SOURCE = {"fsync_max_us", "keyspace_hits", "keyspace_misses", "total_error_replies"}


def parse_info(text):
    return dict(line.split(":", 1) for line in text.decode().splitlines() if ":" in line)


def counters_in(fields):
    """Return every number that is not known to be something other than a counter."""
    numbers = {name: float(value) for name, value in fields.items() if re.fullmatch(r"-?\d+(\.\d+)?", str(value))}
    return {name: value for name, value in numbers.items() if not NOT_RESET.fullmatch(name)}
