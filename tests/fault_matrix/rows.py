"""The fault matrix: network (N), process (P), disk (D) and clock (C) faults, with their expected results and tests.

Each row lists its tests by pytest ID, relative to `tests/`. A test in this directory has its rows' IDs in its name, and
a row can also list tests from other suites. `python -m tests.fault_matrix` prints the table.

The rows give the durations and sizes of `pytest --long`. With `--full`, a fault repeats up to five times, and lasts
just past the timeout under test. A limit on a latency or a rate is checked in the timing suite, where the fault lasts
for at most 10 s.
"""

from __future__ import annotations

from typing import NamedTuple


class Row(NamedTuple):
    """One fault and its expected result. `not_covered` describes any part of the fault that no test covers."""

    id: str
    fault: str
    expected: str
    tests: tuple[str, ...]
    not_covered: str = ""


NETWORK = "fault_matrix/test_network.py::"
PROCESSES = "fault_matrix/test_processes.py::"
FAILPOINTS = "fault_matrix/test_failpoints.py::"
DISKS = "fault_matrix/test_disks.py::"
DIRECTORIES = "fault_matrix/test_directories.py::"
CLOCKS = "fault_matrix/test_clocks.py::"
ONE_FAULT = "fault_matrix/test_one_fault.py::test_n08_n09_n10_n14_p03_p08_d01_torture_with_one_fault"
WAL_CRASHES = "crash/test_wal_power_loss.py::"
BIT_FLIPS = "crash/test_truncation_and_bit_flips.py::"
REPAIR = "faults/test_corruption_repair.py::"
IO_ERRORS = "faults/test_io_errors.py::"
FULL_DISKS = "faults/test_full_disks.py::"
CHECKPOINT_CRASHES = "crash/test_checkpoint_crashes.py::"


ROWS = (
    Row(
        "N1",
        "The leader is isolated for 1 to 10 s",
        "A new leader is usually elected within 2 election timeouts. "
        "The old one steps down and returns UNKNOWN or CLUSTERDOWN",
        (NETWORK + "test_n01_leader_isolated",),
    ),
    Row(
        "N2",
        "A follower is isolated repeatedly",
        "The leader and the term do not change when it rejoins",
        (NETWORK + "test_n02_follower_isolated_repeatedly",),
    ),
    Row(
        "N3",
        "The leader can send but not receive",
        "It steps down, and another node is elected",
        (NETWORK + "test_n03_leader_can_send_but_not_receive",),
    ),
    Row(
        "N4",
        "A follower can send but not receive",
        "The leader and the term do not change",
        (NETWORK + "test_n04_follower_can_send_but_not_receive",),
    ),
    Row(
        "N5",
        "A partial partition of 3 or 5 nodes: some cannot reach each other, but one reaches all",
        "A stable leader emerges within seconds",
        (NETWORK + "test_n05_partial_partition",),
    ),
    Row(
        "N6",
        "Five nodes are partitioned into groups of 2, 2 and 1",
        "Every read and write returns an error instead of hanging",
        (NETWORK + "test_n06_no_majority",),
    ),
    Row(
        "N7",
        "The leader's links go down and up every 100 ms for 60 s",
        "Requests keep completing, and there is at most one election per 5 s on average",
        (NETWORK + "test_n07_flapping_links",),
    ),
    Row(
        "N8",
        "Messages are delayed by up to 300 ± 300 ms",
        "No read is stale",
        (ONE_FAULT,),
    ),
    Row(
        "N9",
        "30% of packets are dropped by the kernel, or whole messages are lost",
        "Requests keep completing",
        ("fault_matrix/test_packet_loss.py::test_n09_lost_packets", ONE_FAULT),
    ),
    Row(
        "N10",
        "Messages are duplicated, reordered, or replayed from old connections",
        "No write is applied twice",
        (ONE_FAULT,),
    ),
    Row(
        "N11",
        "The leader's traffic is dropped for 60 s without a TCP reset",
        "Missing heartbeats trigger a failover, and no file descriptor leaks",
        (NETWORK + "test_n11_black_hole",),
        "A middlebox that acknowledges data but never delivers it. Only the kernel detects dead connections.",
    ),
    Row(
        "N12",
        "Connections close in the middle of a message",
        "The partial message is discarded",
        (NETWORK + "test_n12_cut_in_the_middle_of_a_frame",),
    ),
    Row(
        "N13",
        "The link to one follower is limited to 256 kbit/s",
        "The p99 latency at most doubles, and the leader's memory use stays bounded",
        (NETWORK + "test_n13_low_bandwidth_to_a_follower",),
    ),
    Row(
        "N14",
        "A partition heals during an election, or links fail and recover one by one",
        "All nodes converge",
        (NETWORK + "test_n14_healed_in_the_middle_of_an_election", ONE_FAULT),
    ),
    Row(
        "P1",
        "The leader gets SIGKILL under load",
        "Writes usually resume within 2 s, and always within 5 s",
        (
            PROCESSES + "test_p01_leader_killed",
            "cluster/node/test_failover.py::test_clients_of_followers_see_no_error_when_the_leader_is_killed",
            "cluster/node/test_failover.py::test_writes_resume_within_3_s_after_the_leader_is_killed",
        ),
    ),
    Row(
        "P2",
        "A follower gets SIGKILL",
        "Throughput at the other nodes drops by less than 50%",
        (PROCESSES + "test_p02_follower_killed",),
    ),
    Row(
        "P3",
        "All nodes get SIGKILL at once and restart in any order, up to 2 s apart",
        "No acknowledged write is lost, and no read is empty or stale, even right after the restart",
        (ONE_FAULT, "cluster/test_crash_replay.py::test_acknowledged_writes_survive_killing_all_nodes"),
    ),
    Row(
        "P4",
        "A quorum of the nodes gets SIGKILL",
        "No acknowledged write is lost, and the remaining node serves no reads or writes",
        (PROCESSES + "test_p04_majority_killed",),
    ),
    Row(
        "P5",
        "The leader is paused with SIGSTOP for 0.2 to 30 s while reads are pending",
        "No read is stale",
        (PROCESSES + "test_p05_paused_leader_answers_no_stale_read",),
    ),
    Row(
        "P6",
        "A follower is paused with SIGSTOP for 60 s",
        "The p99 latency at most doubles, and the follower catches up",
        (PROCESSES + "test_p06_paused_follower_does_not_delay_other_nodes",),
    ),
    Row(
        "P7",
        "A node gets SIGKILL before or after each kind of message, reply and disk operation",
        "No acknowledged write is lost, and the node always restarts",
        (
            FAILPOINTS + "test_p07_killed_at_each_failpoint",
            FAILPOINTS + "test_p07_killed_while_truncating_uncommitted_records",
            "faults/test_crashes.py::test_acknowledged_writes_survive_a_crash_at_each_disk_call",
            CHECKPOINT_CRASHES + "test_crash_during_compaction_leaves_no_gap",
        ),
    ),
    Row(
        "P8",
        "A node is killed repeatedly while it replays its log or catches up",
        "The other nodes keep serving",
        (ONE_FAULT,),
    ),
    Row(
        "P9",
        "A node gets SIGKILL during recovery, repair, catch-up or a checkpoint transfer",
        "The next start finishes the interrupted work",
        (
            PROCESSES + "test_p09_killed_while_it_recovers_and_catches_up",
            "cluster/test_crash_replay.py::test_node_killed_during_catch_up_recovers",
            REPAIR + "test_repair_resumes_after_a_crash",
            REPAIR + "test_node_with_lost_data_stays_a_non_voter_after_a_crash_in_recovery",
            WAL_CRASHES + "test_acknowledged_writes_survive_a_second_crash_during_recovery",
            CHECKPOINT_CRASHES + "test_checkpoint_transfer_completes_or_resumes_after_a_crash",
        ),
    ),
    Row(
        "P10",
        "Two processes use the same data directory",
        "The second one refuses to start",
        (
            "cluster/runtime/test_startup_errors.py::test_locked_data_directory_is_refused",
            "cluster/runtime/test_startup_errors.py::test_starting_a_node_twice_reports_the_port_conflict",
        ),
    ),
    Row(
        "P11",
        "A node gets SIGTERM under load",
        "It answers the requests that it has read, syncs its log and exits with code 0 within 5 s",
        (
            PROCESSES + "test_p11_sigterm_under_load",
            "cluster/node/test_failover.py::test_sigterm_under_load_loses_no_write",
            "cluster/node/test_failover.py::test_leader_without_a_quorum_exits_cleanly_on_sigterm",
            "cluster/node/test_failover.py::test_a_leader_without_a_quorum_exits_within_5_s_of_sigterm",
        ),
    ),
    Row(
        "P12",
        "A thread or callback raises an unexpected exception",
        "The process exits with code 1",
        (PROCESSES + "test_p12_unexpected_exception_ends_the_process",),
    ),
    Row(
        "P13",
        "20 rolling restarts under load",
        "No request to a running node fails or has an unknown outcome",
        (
            PROCESSES + "test_p13_rolling_restarts",
            "cluster/node/test_failover.py::test_rolling_restart_under_load_fails_no_write",
        ),
    ),
    Row(
        "D1",
        "One node, a quorum or all nodes lose power and their unsynced data",
        "No acknowledged write is lost",
        (ONE_FAULT, "faults/test_crashes.py::test_acknowledged_writes_survive_power_loss_on_all_nodes"),
    ),
    Row(
        "D2",
        "A crash before each disk operation of a workload, under 7 crash models",
        "The node starts, and its log is a prefix that includes every acknowledged write",
        (
            WAL_CRASHES + "test_acknowledged_writes_survive_power_loss_at_any_point",
            WAL_CRASHES + "test_acknowledged_writes_survive_a_second_crash_during_recovery",
            "crash/test_repair_crashes.py::test_gap_repair_survives_a_crash_at_any_point",
            CHECKPOINT_CRASHES + "test_checkpoint_transfer_completes_or_resumes_after_a_crash",
            "unit/log/test_checkpoint.py::test_checkpoint_is_complete_or_absent_after_a_crash",
        ),
    ),
    Row(
        "D3",
        "The last segment is truncated at every length",
        "Recovery keeps the log up to the last complete record",
        (BIT_FLIPS + "test_last_segment_truncated_at_any_length_keeps_complete_records",),
    ),
    Row(
        "D4",
        "Each byte of a log, and each bit of a record, is corrupted",
        "The fault is classified as a torn write, a gap or a corrupt tail, and no corrupt entry is returned",
        (
            BIT_FLIPS + "test_corruption_of_any_byte_is_detected",
            "unit/log/test_record.py::test_every_bit_flip_and_truncation_of_a_record_is_detected",
            "unit/log/viewing/test_reader.py::test_random_corruption_yields_only_valid_records_and_reports_every_loss",
        ),
    ),
    Row(
        "D5",
        "Bytes are corrupted in the log of one stopped node",
        "It repairs its log from its peers, which keep serving. No acknowledged write is lost",
        (DISKS + "test_d05_flipped_bytes_at_a_minority", REPAIR + "test_gaps_are_repaired_while_clients_write"),
    ),
    Row(
        "D6",
        "Different entries are corrupt on each node",
        "The nodes repair each other",
        (REPAIR + "test_nodes_with_different_gaps_repair_each_other",),
    ),
    Row(
        "D7",
        "The same entry is corrupt on all nodes",
        "All nodes exit and report the lost entry",
        (REPAIR + "test_nodes_exit_if_a_record_is_corrupt_on_all_of_them",),
    ),
    Row(
        "D8",
        "A record or block is written to the wrong offset, or a segment is rolled back to an old copy",
        "The seqs and the checksum chain reveal the corruption, and it is repaired",
        (
            DISKS + "test_d08_misplaced_and_old_chunks",
            BIT_FLIPS + "test_misplaced_valid_record_is_corruption_even_above_the_marker",
        ),
    ),
    Row(
        "D9",
        "The n-th fsync fails with EIO on the leader or a follower, for each n up to 50",
        "The node exits with code 3 without acknowledging that batch, and verifies its log when it restarts. "
        "The others keep serving",
        (
            IO_ERRORS + "test_node_exits_after_a_failed_fsync_and_rejoins",
            WAL_CRASHES + "test_failed_fsync_is_fatal_and_the_next_start_recovers",
        ),
    ),
    Row(
        "D10",
        "The fsync of a directory, a new segment or the hard state fails",
        "Same as D9",
        (
            IO_ERRORS + "test_node_exits_after_an_io_error_and_rejoins",
            IO_ERRORS + "test_io_error_at_startup_leaves_the_files_unchanged",
        ),
    ),
    Row(
        "D11",
        "A write is short, or fails after storing only some of its bytes",
        "No partial record remains in the log",
        (DISKS + "test_d11_part_of_a_write_then_an_error", IO_ERRORS + "test_node_exits_after_an_io_error_and_rejoins"),
    ),
    Row(
        "D12",
        "The disk fills up on a follower, the leader or all nodes, and space is freed later",
        "A full leader transfers leadership if it can. "
        "Reads work while a quorum has all committed entries, and writes resume automatically",
        (
            FULL_DISKS + "test_writes_continue_while_one_disk_is_full",
            FULL_DISKS + "test_cluster_with_all_disks_full_serves_reads_and_refuses_writes",
            FULL_DISKS + "test_full_node_that_lags_beyond_its_reserve_cannot_form_a_quorum",
            FULL_DISKS + "test_writes_are_refused_while_a_majority_of_disks_is_full",
            FULL_DISKS + "test_disk_that_fills_during_a_write_leaves_no_partial_record",
            FULL_DISKS + "test_enospc_from_fsync_is_fatal",
        ),
    ),
    Row(
        "D13",
        "A read fails with EIO at startup, or while a peer is catching up",
        "The error is not mistaken for the end of the log",
        (
            REPAIR + "test_segment_that_is_unreadable_at_startup_is_repaired",
            REPAIR + "test_follower_catches_up_despite_a_read_error_on_the_leader",
        ),
    ),
    Row(
        "D14",
        "Each fsync takes 50 ms, 1 s or 10 s on the leader or a follower",
        "The leader is replaced if an fsync exceeds the election timeout. A slow follower does not delay the others",
        (
            DISKS + "test_d14_slow_fsync_of_the_leader",
            DISKS + "test_d14_slow_fsync_of_a_follower",
            "faults/test_slow_disks.py::test_leader_whose_fsync_outlasts_the_election_timeout_is_replaced",
        ),
    ),
    Row(
        "D15",
        "A segment is missing, renamed, empty, unreadable or not a regular file, or a crash left temporary files",
        "The node repairs or ignores the problem, or exits with code 2 and a one-line error",
        (
            DIRECTORIES + "test_d15_d16_missing_foreign_and_unexpected_files",
            "unit/log/test_recovery.py::test_directory_or_pipe_in_place_of_a_file_is_refused",
            "cluster/runtime/test_startup_errors.py::test_symlink_in_the_data_directory_is_refused",
        ),
    ),
    Row(
        "D16",
        "The log belongs to another node or cluster, or has another format version",
        "The node exits with code 2. A single segment from another node is repaired like a missing one",
        (
            DIRECTORIES + "test_d15_d16_missing_foreign_and_unexpected_files",
            "cluster/runtime/test_startup_errors.py::test_data_directory_of_another_member_is_refused",
            "cluster/runtime/test_startup_errors.py::test_start_is_refused_with_a_changed_cluster_name",
            "cluster/runtime/test_startup_errors.py::test_start_is_refused_with_a_changed_member_set",
        ),
    ),
    Row(
        "D17",
        "One or both copies of the hard state in the `ballot` file are corrupt",
        "The node uses the intact copy. If both are corrupt, it becomes a non-voter",
        (
            REPAIR + "test_one_intact_copy_of_the_hard_state_is_enough",
            REPAIR + "test_node_with_lost_tail_or_metadata_is_a_non_voter_until_resynced",
        ),
    ),
    Row(
        "D18",
        "A checkpoint is corrupt, truncated, missing or newer than the log",
        "The node recovers from an older checkpoint or from a peer",
        (
            "unit/log/test_checkpoint_recovery.py::test_recovery_skips_a_corrupt_checkpoint",
            "unit/log/test_checkpoint_recovery.py::test_log_that_ends_before_its_checkpoint_counts_as_data_loss",
            "cluster/node/test_checkpoints.py::test_nodes_recover_from_a_wiped_disk_and_from_corrupt_checkpoints",
        ),
    ),
    Row(
        "D19",
        "One node's data directory is wiped",
        "It is a non-voter until it has caught up, and no acknowledged write is lost",
        (
            "cluster/node/test_wiped_node.py::test_a_wiped_node_catches_up_under_load_and_becomes_a_voter",
            "unit/node/cluster/test_voter_admission.py::test_deposed_leader_cannot_admit_a_wiped_member",
            "unit/node/cluster/test_voter_admission.py::test_non_voter_does_not_count_toward_commits_or_read_confirmation",
            "unit/node/cluster/test_wiped_disks.py::test_a_leader_that_returns_with_an_empty_disk_catches_up_and_becomes_a_voter",
        ),
    ),
    Row(
        "D20",
        "The data directories of 2 out of 3 nodes are wiped",
        "No leader is elected. `kvnode restore` creates a new cluster from the remaining directory",
        (
            DIRECTORIES + "test_d20_two_of_three_wiped",
            "unit/node/cluster/test_voter_admission.py::test_new_cluster_forms_only_when_all_members_report_empty_logs",
        ),
    ),
    Row(
        "D21",
        "The file system becomes read-only, or a call fails with EROFS, EACCES or EMFILE",
        "The node exits and logs the cause. Client connections alone cannot exhaust its file descriptors",
        (
            DISKS + "test_d21_the_file_system_becomes_read_only",
            DISKS + "test_d21_too_many_clients_for_the_descriptors",
            IO_ERRORS + "test_node_exits_after_an_io_error_and_rejoins",
            IO_ERRORS + "test_io_error_at_startup_leaves_the_files_unchanged",
        ),
    ),
    Row(
        "D22",
        "A node starts with a 10 GB sparse segment, or with 100,000 segments",
        "Startup takes longer, but memory use stays bounded",
        (DIRECTORIES + "test_d22_huge_sparse_segment", DIRECTORIES + "test_d22_very_many_segments"),
        "1,000,000 segments. Each segment adds 0.7 ms to startup and uses 1 kB of memory.",
    ),
    Row(
        "C1",
        "One node's wall clock jumps by 1 hour or 10 years every 100 ms",
        "There is no election, cluster time ignores that clock, and keys expire on time",
        (CLOCKS + "test_c01_wall_clock_jumps", CLOCKS + "test_c01_keys_expire_on_time_while_a_clock_jumps"),
    ),
    Row(
        "C2",
        "Each node's monotonic clock has a different origin",
        "There is no effect",
        (CLOCKS + "test_c02_monotonic_clocks_have_different_origins",),
    ),
    Row(
        "C3",
        "The leader's wall clock is set back or forward by 1 hour",
        "Cluster time keeps advancing with the monotonic clock",
        (CLOCKS + "test_c03_leaders_wall_clock_is_set_back",),
    ),
    Row(
        "C4",
        "The wall clocks of 2 out of 3 nodes run at half or double speed",
        "There is no election, and cluster time follows the quorum's clocks",
        (CLOCKS + "test_c04_wall_clocks_run_slow_or_fast",),
    ),
    Row(
        "C5",
        "The leader is paused until another node is elected",
        "Cluster time keeps advancing, and does not jump when the old leader resumes",
        (CLOCKS + "test_c05_stopped_leader",),
    ),
    Row(
        "C6",
        "All wall clocks are briefly 2 hours ahead, on this release or on 0.2.0 before an upgrade",
        "From cluster version 2, cluster time moves back, and a key set with EXAT expires on time",
        (
            CLOCKS + "test_c06_all_clocks_ahead_for_a_moment",
            CLOCKS + "test_c06_time_left_ahead_by_release_0_2_0_recovers_after_the_upgrade",
        ),
    ),
)
