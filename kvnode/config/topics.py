"""The settings by task, for `kvnode start --help` and the reference. The common ones come first."""

from __future__ import annotations

from typing import Final

from kvnode.config.cache_settings import CACHE_SETTINGS

COMMON: Final = "Common settings"
_NAMES: Final = {
    COMMON: "listen http maxmemory password_file log_level",
    "Users and TLS": """protected acl_file tls_cert_file tls_key_file tls_ca_file tls_clients tls_client_certificates
        tls_peers http_key_names""",
    "Members": "cluster_name join gone_members cluster_version_max",
    "Clients": """clients_max timeout tcp_keepalive request_timeout_ms close_when_unavailable lease_reads
        sentinel_service_name sentinel_port_offset report_as_master cluster_protocol""",
    "Job queues": "worker_user redeliver_keys redeliver_extra_keys redeliver_exempt_keys drain_when_full",
    "The cache": " ".join(CACHE_SETTINGS),
    "Limits": """key_bytes_max value_bytes_max request_bytes_max arguments_max pattern_bytes_max output_bytes_max
        client_memory_bytes_max partial_request_ms script_time_max_ms script_memory_bytes_max transaction_time_max_ms
        transaction_bytes_max subscription_bytes_max tracking_table_max_keys""",
    "The log and the disk": """retain_bytes checkpoint_min_bytes archive_lag_warn_ms segment_bytes fsync_warn_ms
        scrub_bytes_per_second scrub_pause_ms""",
    "Elections and replication": """heartbeat_ms election_timeout_ms election_timeout_max_ms batch_bytes_max
        uncommitted_bytes_max catch_up_window_bytes handshakes_max""",
    "The process": "log_format huge_pages",
}
TOPICS: Final = {title: names.split() for title, names in _NAMES.items()}
"""Each setting that has an effect is in one topic."""
