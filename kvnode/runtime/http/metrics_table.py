"""The name, help text and label of every metric except those of the process. The manual's table is generated.

Every name gets the prefix `kvnode_`. A name that ends in `_total` is a counter.
"""

from __future__ import annotations

from typing import Final, NamedTuple


class Definition(NamedTuple):
    """The definition of one metric.

    `field` is the INFO field that supplies the value, if one does. Fields in milliseconds become seconds."""

    help: str
    field: str = ""
    label: str = ""


INFO_HELP: Final = "Always 1. The labels identify the member and its release."
HISTOGRAMS: Final = {
    "fsync_duration_seconds": "Duration of the fsyncs of the log and its metadata files.",
    "commit_duration_seconds": "Time from append to commit of the batches that this node committed as leader.",
}
QUEUE_LABELS: Final = ("db", "library", "queue", "group")
QUEUE_METRICS: Final = {
    "queue_depth": ("Jobs that wait in a queue.", "depth"),
    "queue_unconsumed_seconds": ("How long this node has seen jobs wait in a queue, and none leave.", "unconsumed_ms"),
    "queue_waiting_workers": ("Connections at all members that are blocked on a queue.", "waiting_workers"),
    "queue_busy_workers": ("Connections at all members that fetch from a queue, and are not blocked.", "busy_workers"),
}
"""Each has its help text and its field in node/usage/report.py."""
STATES: Final = {
    "loading": "loading",
    "repairing": "repairing",
    "catching up": "catching_up",
    "cut off": "no_quorum",
    "no leader": "no_leader",
    "no vote": "non_voter",
    "learner": "learner",
    "damage": "corrupt",
    "strays": "diverged",
    "incompatible": "incompatible",
    "disk full": "disk_full",
    "slow disk": "slow_disk",
    "no checkpoints": "no_checkpoints",
}
"""Maps each state of INFO to its label in `kvnode_state`."""

D = Definition
DEFINITIONS: Final = {
    # The node
    "state": D("1 for each state that the node is in. All are 0 on a healthy node.", label="state"),
    "accepts_writes": D("1 if the node can execute writes or forward them to a leader."),
    "loading_progress_ratio": D("The share of the log that has been read at startup. 1 once it is loaded."),
    "cluster_version": D("The cluster version in effect.", "cluster_version"),
    "clock_skew_seconds": D("This machine's wall clock minus cluster time.", "clock_skew_ms"),
    # Elections and replication
    "has_leader": D("1 if the node knows a leader."),
    "is_leader": D("1 if the node is the leader."),
    "is_voter": D("1 if the node is a voter and may vote. A learner is none."),
    "term": D("The current Raft term.", "term"),
    "leader_changes_total": D("Terms in which the node has known a leader.", "leader_changes"),
    "elections_started_total": D("Elections in which the node was a candidate.", "elections_started"),
    "lease_confirmations_total": D("Read rounds that this node's lease has replaced.", "lease_confirmations"),
    "last_seq": D("The seq (log index) of the last entry in the log.", "last_seq"),
    "durable_seq": D("The last seq that is fsynced on this node.", "durable_seq"),
    "commit_seq": D("The last seq known to be on a quorum.", "commit_seq"),
    "applied_seq": D("The last seq that is visible to reads.", "applied_seq"),
    "lag_entries": D("Entries that the node knows to be committed but has not applied."),
    "catch_up_entries_received_total": D("Missed entries fetched from the leader.", "catch_up_entries_received"),
    "members": D("The number of voting members of the cluster."),
    "learners": D("The number of members that were added and do not vote yet."),
    "quorum": D("The number of voters that form a quorum."),
    "members_available": D("At the leader: the members that are reachable, may vote and have disk space."),
    "peer_reachable": D("1 if the peer is connected. The leader also requires recent replies.", label="peer"),
    "peer_lag_entries": D("At the leader: entries that the peer has not acknowledged.", label="peer"),
    # Disk
    "log_size_bytes": D("The size of the retained log.", "log_bytes"),
    "log_written_bytes_total": D("Bytes appended to the log.", "log_bytes_written"),
    "disk_free_bytes": D("Space available to the node on the file system of the data directory."),
    "disk_size_bytes": D("The size of that file system."),
    "disk_full": D("1 if the node has stopped appending for lack of space.", "disk_full"),
    "disk_needed_bytes": D("How much space to add to a full disk.", "disk_bytes_needed"),
    "disk_stalled_seconds": D("How long the disk has completed no pending write.", "disk_stalled_ms"),
    # Checkpoints
    "checkpoints_made_total": D("Checkpoints that the node has built."),
    "checkpoints_received_total": D("Checkpoints that the node has fetched from a peer."),
    "checkpoint_failures_total": D("Failed attempts to build or verify a checkpoint."),
    "checkpoint_failing": D("1 from a failed attempt until that checkpoint or a later one succeeds."),
    "checkpoint_seq": D("The seq of the newest checkpoint, or 0.", "checkpoint_seq"),
    "checkpoint_size_bytes": D("The size of the newest checkpoint, or 0.", "checkpoint_bytes"),
    "checkpoint_timestamp_seconds": D("The Unix time of the newest checkpoint, if there is one."),
    # The archive, if there is one
    "archive_seq": D("The last seq that is known to be archived, or 0.", "archive_seq"),
    "archive_lag_seconds": D("The age of the oldest committed entry that is not archived.", "archive_lag_ms"),
    "archive_lag_warn_seconds": D("The tolerated lag, or 0 for no limit.", "archive_lag_warn_ms"),
    # Corruption and divergence
    "corruptions_found_total": D(
        "Corruption found in the log, a checkpoint or the directory (lost metadata or end of the log).", label="kind"
    ),
    "corruptions_repaired_total": D("Log ranges repaired from peers, and checkpoints rebuilt.", label="kind"),
    "corrupt_entries": D("Entries that are corrupt on disk and await repair."),
    "checkpoint_corrupt": D("1 if the newest checkpoint is corrupt and cannot be rebuilt locally."),
    "divergences_total": D("Diverged logs truncated here, and checkpoints that differed from a peer's.", label="kind"),
    "peer_diverged": D("At the leader: 1 if the peer has committed entries that the leader lacks.", label="peer"),
    "scrub_passes_total": D("Completed checksum scans of the log.", "scrub_passes"),
    "scrub_read_bytes_total": D("Bytes read by those scans.", "scrub_bytes_read"),
    "scrub_seq": D("The position of the current scan, or 0 between scans.", "scrub_at_seq"),
    # Data
    "keys": D("Keys in database 0 and in each other database that has any.", label="db"),
    "expiring_keys": D("Keys with a TTL.", label="db"),
    "expired_keys_total": D("Keys that this node has expired as leader.", "expired_keys"),
    "expired_fields_total": D("Hash fields that this node has expired as leader.", "expired_subkeys"),
    "evicted_keys_total": D("Cache keys that this node has evicted as leader.", "evicted_keys"),
    "workers_wait_for_space": D("1 at the leader while it hands out no jobs, for lack of memory or disk space."),
    "worker_writes_refused": D(
        "Undeclared workers' writes that lacked space. An hour without one, or a new worker_user, resets it.",
        "worker_writes_refused",
    ),
    "redelivered_elements_total": D("Popped elements that this node has returned as leader.", "redelivered_elements"),
    "dataset_bytes": D("The size of the data as maxmemory counts it.", "dataset_bytes"),
    "maxmemory_bytes": D("The limit on that size, or 0 for none.", "maxmemory_bytes"),
    "cache_bytes": D("An estimate of the part of the data that is declared as cache.", "cache_bytes"),
    # Clients
    "clients": D("Open client connections."),
    "clients_max": D("The limit on client connections."),
    "blocked_clients": D("Clients that wait in a blocking command or a pause.", "blocked_clients"),
    "client_memory_bytes": D("Memory that the node holds for its clients.", "client_memory_bytes"),
    "client_memory_max_bytes": D("The limit on that memory.", "client_memory_bytes_max"),
    "clients_evicted_total": D("Clients disconnected because of that limit.", "evicted_clients"),
    "connections_received_total": D("Client connections received.", "total_connections_received"),
    "connections_rejected_total": D("Client connections refused because of clients_max.", "rejected_connections"),
    "commands_received_total": D("Commands received from this node's clients.", "total_commands_processed"),
    "commands_total": D("Commands executed on this node, which is the leader for writes.", label="command"),
    "command_errors_total": D("Commands that failed or were rejected on this node.", label="command"),
    "limit_errors_total": D("Errors that this node's clients got for exceeding a setting.", label="setting"),
    "client_received_bytes_total": D("Bytes received from clients.", "total_net_input_bytes"),
    "client_sent_bytes_total": D("Bytes sent to clients.", "total_net_output_bytes"),
    # Security
    "access_denied_total": D("Failed logins and denied commands: auth, command, key or channel.", label="reason"),
    "reload_failed": D("1 if the last reload of config, tls or users failed.", label="part"),
    "tls_certificate_expiry_timestamp_seconds": D("The Unix time at which this node's certificate expires."),
    "tls_ca_expiry_timestamp_seconds": D("The Unix time at which the certificate of its CA expires."),
    "tls_handshake_failures_total": D("Failed TLS handshakes."),
}
