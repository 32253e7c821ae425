"""Maps each mutant to the tests that must catch it, and records whether the simulator should catch it too.

M01 to M30 cover rules whose violation has lost data in other systems. If kvnode lacks the feature that such a rule is
about, the mutant removes the closest equivalent. M31 to M84 cover rules marked "Safety:" in the design documents and
the source. M85 and later cover rules that keep outside events from stopping a node or causing wrong replies.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Row:
    """The expectations for one mutant.

    `tests` lists pytest node IDs, at least one of which must fail. `unseen` is the reason for skipping the simulator,
    or None if the simulator must catch the mutant within 2,000 seeds. For a substitute mutant, `instead_of` names the
    feature that kvnode lacks.
    """

    tests: tuple[str, ...]
    unseen: str | None = None
    instead_of: str | None = None


def _in(file: str, *tests: str) -> tuple[str, ...]:
    return tuple(f"tests/{file}.py::{test}" for test in tests)


def _scenario(*names: str) -> tuple[str, ...]:
    return _in("raft/test_scenarios", *(f"test_scenario[{name}]" for name in names))


def _crash(model: str) -> tuple[str, ...]:
    """Select the test that simulates power loss at every file operation, using the given disk model."""
    return _in(CRASHES, f"test_acknowledged_writes_survive_power_loss_at_any_point[{model}]")


CRASHES = "crash/test_wal_power_loss"
CHECKPOINT_CRASHES = "crash/test_checkpoint_crashes"
COPIES = "unit/log/test_backup_data_dir"
CHECKPOINTS = "unit/node/test_node_checkpoints"
FOLDING = "unit/node/test_node_folding"
ORIGIN = "unit/log/test_log_origin"
DEADLINES = "unit/node/test_node_request_timeouts"
DISK_FULL = "unit/node/test_node_disk_full"
FOLLOWER_READS = "unit/node/test_node_follower_reads"
EXPIRY = "unit/node/test_node_expiry"
FORWARDS = "unit/node/test_node_forwards"
JOINING = "unit/node/test_node_voter_admission"
LEADER_REPLIES = "unit/node/test_node_leader_replies"
LOST = "unit/node/test_node_lost_leadership"
BAD_MESSAGES = "unit/node/test_node_bad_messages"
COMPARING = "unit/node/test_node_divergence"
COSTS = "unit/node/test_node_costs"
LINKS = "unit/node/test_node_links"
NAMES = "unit/runtime/test_runtime_dns"
NEW_LEADER = "unit/node/test_node_new_leader"
ONCE = "unit/node/test_node_exactly_once"
ONE_VIEW = "unit/node/test_node_one_view"
PEERS = "unit/node/test_node_peers"
RECORD = "unit/log/test_log_record"
RECOVERY = "unit/log/test_log_recovery"
SESSION_COMMANDS = "unit/node/test_node_session_commands"
TRANSACTIONS = "unit/node/test_node_transactions"
WAL = "unit/log/test_log_wal"

NO_RUNTIME = "the simulator does not use the real runtime"
NOT_JUDGED = "the simulator does not check node status or connection commands"
NO_COSTS = "the simulator does not measure how long a turn takes"
TESTS_ONLY = "this mutant is checked by tests only"
NO_SEED = "a search of 2,000 seeds found none that catches it"
RARE_ROT = "simulated corruption rarely hits records above the durable marker"
ONE_VERSION = "all simulated nodes run the same release"
GOOD_MEMBERS = "simulated nodes send only valid messages"

TABLE = {
    "M01": Row(_scenario("follower_acks_when_durable")),
    "M02": Row(_in(LEADER_REPLIES, "test_a_cluster_of_one_answers_a_write_when_its_disk_has_it")),
    "M03": Row(_scenario("vote_waits_for_the_disk")),
    "M04": Row(_in("unit/node/test_node_restart", "test_it_knows_in_which_term_it_has_voted_and_for_whom")),
    "M05": Row(_scenario("fig8"), unseen=NO_SEED),
    "M06": Row(_in(NEW_LEADER, "test_a_write_that_the_old_leader_acknowledged_is_read_from_the_new_one")),
    "M07": Row(_in(LEADER_REPLIES, "test_a_read_is_answered_by_a_round_that_was_sent_after_it")),
    "M08": Row(_scenario("read_dup")),
    "M09": Row(_scenario("read_safe"), unseen=NO_SEED),
    "M10": Row(_in(FOLLOWER_READS, "test_a_follower_reads_what_was_acknowledged_anywhere")),
    "M11": Row(_scenario("append_commit_rule"), unseen=NO_SEED),
    "M12": Row(_scenario("acks_never_go_back"), unseen=NO_SEED),
    "M13": Row(_scenario("append_cuts_only_conflicts")),
    "M14": Row(_scenario("vote_uptodate"), unseen=NO_SEED),
    "M15": Row(_in(DEADLINES, "test_a_forward_without_an_answer_is_in_doubt_at_its_deadline_and_stays_answered")),
    "M16": Row(
        _in(FORWARDS, "test_a_broken_link_leaves_a_forward_in_doubt_and_it_never_runs_twice"),
        instead_of="deduplicating requests with a session table",
    ),
    "M17": Row(
        _in(JOINING, "test_terms_that_it_may_have_voted_in_are_forsworn_before_it_votes"),
        unseen=NO_SEED,
        instead_of="storing the session table in checkpoints",
    ),
    "M18": Row(
        _in(FOLLOWER_READS, "test_it_is_not_enough_that_it_is_committed"),
        instead_of="persisting the applied seq",
    ),
    "M19": Row(_crash("synced")),
    "M20": Row(_crash("renames_first")),
    "M21": Row(_crash("kept"), unseen=NO_SEED),
    "M22": Row(_in(RECORD, "test_every_bit_changed_and_every_length_is_bad")),
    "M23": Row(_in("crash/test_truncation_and_bit_flips", "test_corruption_of_any_byte_is_detected")),
    "M24": Row(_crash("torn_512"), unseen=NO_SEED),
    "M25": Row(_in(CRASHES, "test_failed_fsync_is_fatal_and_the_next_start_recovers"), unseen=NO_SEED),
    "M26": Row(_in(CRASHES, "test_recovery_syncs_files_and_drops_the_cache_before_reading")),
    "M27": Row(_scenario("same_seq_other_term")),
    "M28": Row(_scenario("check_quorum")),
    "M29": Row(_in("unit/node/test_node_cluster_time", "test_time_decreases_only_once_the_cluster_reaches_version_2")),
    "M30": Row(_in(FORWARDS, "test_all_but_the_leader_of_that_very_term_refuse_a_forward")),
    "M31": Row(_crash("synced")),
    "M32": Row(_crash("kept")),
    "M33": Row(
        _in(WAL, "test_what_does_not_continue_the_log_is_not_written")
        + _in(
            "crash/test_truncation_and_bit_flips",
            "test_misplaced_valid_record_is_corruption_even_above_the_marker",
        ),
        unseen=NO_SEED,
    ),
    "M34": Row(_scenario("corruption_is_not_conflict"), unseen=NO_SEED),
    "M35": Row(
        _in("unit/node/test_node_restart", "test_it_applies_what_its_records_say_is_committed_and_nothing_more")
    ),
    "M36": Row(_in(LOST, "test_nothing_of_what_was_cut_is_seen_when_the_node_leads_again")),
    "M37": Row(_in(TRANSACTIONS, "test_a_flush_that_is_lost_is_taken_back")),
    "M38": Row(_in(LEADER_REPLIES, "test_what_was_read_from_an_uncommitted_record_is_not_told_before_it_is_committed")),
    "M39": Row(_in(NEW_LEADER, "test_a_commit_that_is_not_applied_yet_is_waited_for")),
    "M40": Row(_scenario("read_new_leader")),
    "M41": Row(_in(RECOVERY, "test_a_foreign_directory_is_not_touched"), unseen=NO_SEED),
    "M42": Row(_in(PEERS, "test_a_stranger_is_refused_with_the_reason"), unseen=NO_SEED),
    "M43": Row(_in(JOINING, "test_who_has_a_ballot_but_no_record_is_not_empty")),
    "M44": Row(
        _in(JOINING, "test_a_wiped_member_does_not_join_before_it_holds_durably_what_was_committed"), unseen=NO_SEED
    ),
    "M45": Row(
        _in(JOINING, "test_what_a_member_acknowledged_before_it_asked_to_join_commits_nothing_any_more"), unseen=NO_SEED
    ),
    "M46": Row(_in(JOINING, "test_even_with_every_member_heard_it_takes_the_true_leader_to_join")),
    "M47": Row(_in(JOINING, "test_every_member_must_have_told_its_term")),
    "M48": Row(_crash("synced"), unseen=NO_SEED),
    "M49": Row(_scenario("aba_disk"), unseen=NO_SEED),
    "M50": Row(_scenario("held_acks_die_with_their_term")),
    "M51": Row(_scenario("vote_compares_what_is_appended")),
    "M52": Row(_crash("torn_512"), unseen=NO_SEED),
    "M53": Row(_in("unit/test_runtime_disk", "test_a_cut_takes_what_it_cuts_out_of_what_is_kept"), unseen=NO_SEED),
    "M54": Row(_crash("kept"), unseen=NO_SEED),
    "M55": Row(_scenario("position_acknowledges_nothing")),
    "M56": Row(_scenario("acks_of_replaced_records"), unseen=NO_SEED),
    "M57": Row(_scenario("corruption_is_not_conflict"), unseen=NO_SEED),
    "M58": Row(_in(LOST, "test_what_was_cut_may_come_back_until_a_newer_term_has_committed"), unseen=NO_SEED),
    "M59": Row(_in(LOST, "test_what_was_cut_may_come_back_until_a_newer_term_has_committed"), unseen=NO_SEED),
    "M60": Row(_in(LOST, "test_what_was_cut_runs_again_when_a_newer_term_has_committed")),
    "M61": Row(_in(FORWARDS, "test_all_but_the_leader_of_that_very_term_refuse_a_forward")),
    "M62": Row(_in(FORWARDS, "test_nothing_later_leaves_before_a_forward_is_resolved")),
    "M63": Row(_in(LEADER_REPLIES, "test_what_was_read_from_an_uncommitted_record_is_not_told_before_it_is_committed")),
    "M64": Row(_scenario("majority_of_all_members")),
    "M65": Row(_in("unit/log/test_log_repair", "test_the_last_record_must_be_what_the_log_goes_on_from")),
    "M66": Row(
        _in("crash/test_repair_crashes", "test_node_becomes_a_non_voter_before_recovery_changes_files"), unseen=NO_SEED
    ),
    "M67": Row(_in(RECOVERY, "test_a_bad_note_takes_the_right_to_vote"), unseen=NO_SEED),
    "M68": Row(_crash("synced"), unseen=NO_SEED),
    "M69": Row(_scenario("vote_once")),
    "M70": Row(_in("crash/test_truncation_and_bit_flips", "test_torn_tail_is_saved_in_a_copy_and_reported")),
    "M71": Row(_crash("synced")),
    "M72": Row(_in(DISK_FULL, "test_what_is_in_a_record_is_in_doubt_at_its_deadline")),
    "M73": Row(_in(COMPARING, "test_a_member_that_stands_aside_takes_part_in_nothing"), unseen=NO_SEED),
    "M74": Row(_in(COMPARING, "test_nobody_is_set_aside_while_another_has_no_right"), unseen=NO_SEED),
    "M75": Row(_in(COMPARING, "test_an_order_that_is_not_meant_for_this_log_does_nothing"), unseen=NO_SEED),
    "M76": Row(_scenario("live_leader_protects"), unseen=NO_SEED),
    "M77": Row(_in("unit/node/test_node_replyseq", "test_a_read_after_a_write_in_doubt_tells_only_what_is_committed")),
    "M78": Row(_in(LOST, "test_a_pipeline_keeps_its_order_its_number_of_replies_and_its_effects")),
    "M79": Row(_in(PEERS, "test_records_that_were_asked_for_in_another_term_are_not_sent"), unseen=NO_SEED),
    "M80": Row(_in("unit/log/test_log_repair", "test_what_was_closed_is_durable"), unseen=NO_SEED),
    "M81": Row(_in(COMPARING, "test_a_leader_tells_others_only_when_it_has_committed"), unseen=NO_SEED),
    "M82": Row(_scenario("question_without_a_vote"), unseen=NO_SEED),
    "M83": Row(
        _in("unit/node/test_node_deferred_apply", "test_local_reads_at_a_follower_see_all_that_is_committed"),
        unseen=NO_SEED,
    ),
    "M84": Row(_scenario("round_needs_a_majority")),
    "M85": Row(_in(NAMES, "test_a_late_answer_is_for_the_next_who_asks"), unseen=NO_RUNTIME),
    "M86": Row(_in(NAMES, "test_a_process_ends_without_its_look_ups"), unseen=NO_RUNTIME),
    "M87": Row(_in(NAMES, "test_a_name_that_can_not_be_is_an_ordinary_failure"), unseen=NO_RUNTIME),
    "M88": Row(
        _in(
            "unit/runtime/test_runtime_exit_codes", "test_what_somebody_has_given_up_waiting_for_does_not_end_the_node"
        ),
        unseen=NO_RUNTIME,
    ),
    "M89": Row(
        _in(
            "unit/runtime/test_runtime_handshakes",
            "test_of_too_many_the_oldest_are_closed_and_it_is_told_of_now_and_then",
        ),
        unseen=NO_RUNTIME,
    ),
    "M90": Row(
        _in("unit/runtime/test_runtime_output_limits", "test_who_reads_a_large_reply_slowly_gets_it"), unseen=NO_RUNTIME
    ),
    "M91": Row(_in("cluster/test_connections", "test_a_silent_client_is_asked_whether_it_is_there"), unseen=NO_RUNTIME),
    "M92": Row(_in("cluster/test_startup_errors", "test_a_host_that_is_not_here"), unseen=NO_RUNTIME),
    "M93": Row(
        _in("unit/runtime/test_runtime_watchdog", "test_what_is_no_turn_that_never_ends_may_take_longer"),
        unseen=NO_RUNTIME,
    ),
    "M94": Row(_in("unit/runtime/test_runtime_loading", "test_what_needs_data_is_refused"), unseen=NO_RUNTIME),
    "M95": Row(
        _in("unit/client/test_kvclient_attempts", "test_a_node_that_is_not_connected_soon_gets_company"),
        unseen="the simulator does not use kvclient",
    ),
    "M96": Row(_in(SESSION_COMMANDS, "test_a_new_leader_is_no_master_before_it_has_committed"), unseen=NOT_JUDGED),
    "M97": Row(
        _in(SESSION_COMMANDS, "test_client_kill_ends_those_whom_all_options_fit_and_not_its_caller"), unseen=NOT_JUDGED
    ),
    "M98": Row(_in(SESSION_COMMANDS, "test_the_patterns_of_one_command_are_bounded_together"), unseen=NO_COSTS),
    "M99": Row(
        _in("unit/store/test_store_scan_order", "test_what_is_there_throughout_is_returned"),
        unseen="the simulator does not check SCAN results",
    ),
    "M100": Row(
        _in("unit/store/test_store_glob", "test_a_slice_of_keys_is_smaller_for_a_longer_pattern"), unseen=NO_COSTS
    ),
    "M101": Row(_in(LEADER_REPLIES, "test_an_unknown_command_like_the_one_before_is_refused_and_nothing_stands_still")),
    "M102": Row(
        _in(
            "unit/node/test_node_faulty_clients",
            "test_a_leader_logs_on_after_a_commit_a_local_read_and_a_fault_in_one_turn",
        ),
        unseen="a simulated turn rarely combines a commit, a local read and a protocol error",
    ),
    "M103": Row(_in(COSTS, "test_nobody_sees_a_part_of_a_record"), unseen="simulated records are small"),
    "M104": Row(_in(TRANSACTIONS, "test_it_is_one_entry")),
    "M105": Row(
        _in(COSTS, "test_who_holds_most_of_unfinished_requests_is_cut_off"), unseen="simulated clients send little data"
    ),
    "M106": Row(_in("unit/node/test_node_stale_directories", "test_it_serves_nothing_and_says_why"), unseen=NO_SEED),
    "M107": Row(
        _in("unit/node/test_node_group_commit", "test_a_batch_that_waits_for_a_commit_asks_for_no_turn_after_the_other")
    ),
    "M108": Row(
        _in("unit/node/test_node_faulty_clients", "test_a_fault_behind_a_command_that_runs_again_at_the_next_leader")
    ),
    "M109": Row(_in(BAD_MESSAGES, "test_a_field_of_any_other_type_costs_the_link"), unseen=GOOD_MEMBERS),
    "M110": Row(
        _in(BAD_MESSAGES, "test_a_record_with_an_entry_that_can_not_be_applied_is_refused"), unseen=GOOD_MEMBERS
    ),
    "M111": Row(_in(BAD_MESSAGES, "test_a_record_with_a_field_of_another_type_is_refused"), unseen=GOOD_MEMBERS),
    "M112": Row(
        _in(LINKS, "test_a_stranger_hears_nothing_of_the_cluster_and_the_operator_reads_what_differs"),
        unseen=GOOD_MEMBERS,
    ),
    "M113": Row(_in(LINKS, "test_long_messages_come_only_where_records_do"), unseen=GOOD_MEMBERS),
    "M114": Row(
        _in("crash/test_truncation_and_bit_flips", "test_corruption_before_a_later_segment_is_not_a_torn_write"),
        unseen=RARE_ROT,
    ),
    "M115": Row(
        _in(
            "unit/runtime/test_runtime_durable_marker",
            "test_under_load_it_is_durable_once_a_second_and_nobody_waits_for_that",
        ),
        unseen=RARE_ROT,
    ),
    "M116": Row(
        _in(CHECKPOINTS, "test_it_is_not_logged_before_all_members_know_what_it_is"),
        unseen=ONE_VERSION,
    ),
    "M117": Row(_in(CHECKPOINTS, "test_none_is_made_before_the_next_segment_is_begun")),
    "M118": Row(
        _in(CHECKPOINTS, "test_who_has_forgotten_something_does_not_say_that_its_log_ends"),
        unseen="a simulated leader rarely lacks the records needed to fill a gap",
    ),
    "M119": Row(
        _in(CHECKPOINT_CRASHES, "test_log_that_conflicts_with_a_received_checkpoint_is_reported_and_kept"),
        unseen="a lagging simulated node has no records past the checkpoint",
    ),
    "M120": Row(
        _in(CHECKPOINTS, "test_what_is_committed_here_is_not_given_up_for_a_checkpoint"),
        unseen="simulated leaders never send such a checkpoint",
    ),
    "M121": Row(
        _in(CHECKPOINTS, "test_a_damaged_piece_is_noticed_and_all_is_fetched_again"),
        unseen="the simulated network does not corrupt data",
    ),
    "M122": Row(_in(ORIGIN, "test_a_bad_checkpoint_is_passed_over")),
    "M123": Row(_in(ORIGIN, "test_the_front_goes_with_what_checkpoints_cover"), unseen=NO_SEED),
    "M124": Row(_in(CHECKPOINT_CRASHES, "test_crash_during_compaction_leaves_no_gap")),
    "M125": Row(_in(ORIGIN, "test_who_sets_itself_aside_forgets_what_checkpoints_hold_of_it"), unseen=NO_SEED),
    "M126": Row(_in(FOLDING, "test_any_steps_lead_to_the_same")),
    "M127": Row(
        _in(COPIES, "test_of_two_copies_the_later_term_counts"), unseen="the simulator does not restore backups"
    ),
    "M128": Row(
        _in(COPIES, "test_a_segment_that_was_copied_before_it_was_full"),
        unseen="the simulator does not restore backups",
    ),
    "M129": Row(
        _in("crash/test_restore_crashes", "test_restore_is_atomic_across_a_crash"),
        unseen="the simulator does not restore backups",
    ),
    "M130": Row(_in(COMPARING, "test_who_has_forgotten_a_record_holds_it_and_who_lacks_it_does_not"), unseen=NO_SEED),
    "M131": Row(_in("unit/store/test_store_scans", "test_a_long_read_shows_one_moment"), unseen=NO_SEED),
    "M132": Row(_in(TRANSACTIONS, "test_nothing_is_done_when_a_watched_key_has_changed")),
    "M133": Row(_in(TRANSACTIONS, "test_who_leads_again_does_not_know_what_was_watched")),
    "M134": Row(_in(EXPIRY, "test_a_key_goes_by_an_entry_before_anybody_sees_that")),
    "M135": Row(_in(EXPIRY, "test_no_key_goes_because_the_leaders_clock_is_ahead")),
    "M136": Row(_in(EXPIRY, "test_what_an_earlier_version_does_not_know_is_refused"), unseen=ONE_VERSION),
    "M137": Row(_in(EXPIRY, "test_a_follower_forwards_a_read_of_a_key_that_is_to_go")),
    "M138": Row(_in(EXPIRY, "test_a_read_of_all_keys_shows_what_the_log_has")),
    "M139": Row(_in(TRANSACTIONS, "test_nobody_reads_while_a_lost_leader_goes_back"), unseen=NO_SEED),
    "M140": Row(_in(TRANSACTIONS, "test_a_write_before_multi_that_is_run_again_stays_before_it")),
    "M141": Row(_in(TRANSACTIONS, "test_who_watches_a_key_has_read_it"), unseen=NO_SEED),
    "M142": Row(_in(LOST, "test_nothing_of_what_was_cut_is_seen_when_the_node_leads_again")),
    "M143": Row(_in(TRANSACTIONS, "test_a_script_that_ran_over_its_time_has_done_nothing")),
    "M144": Row(_in(TRANSACTIONS, "test_what_waits_beyond_its_time_is_queued_all_the_same"), unseen=NO_SEED),
    "M145": Row(
        _in(TRANSACTIONS, "test_what_a_transaction_or_a_script_reads_is_committed_when_it_is_told"), unseen=NO_SEED
    ),
    "M146": Row(
        _in(EXPIRY, "test_a_write_of_very_many_fields_finds_that_its_key_has_gone"),
        unseen="simulated commands are short",
    ),
    "M147": Row(
        _in(EXPIRY, "test_time_stands_still_within_a_transaction_of_many_turns"), unseen="simulated commands are short"
    ),
    "M148": Row(_in("unit/node/test_node_cluster_time", "test_a_minority_of_wrong_clocks_has_no_effect")),
    "M149": Row(
        _in(TRANSACTIONS, "test_who_watches_reads_nothing_old_though_it_has_asked_for_local_reads"),
        unseen="simulated clients do not read locally during WATCH",
    ),
    "M150": Row(_in(EXPIRY, "test_a_key_that_cannot_go_for_want_of_room_is_not_shown")),
    "M151": Row(
        _in(ORIGIN, "test_of_two_whole_ones_the_newer_is_loaded_and_a_half_written_one_goes"),
        unseen="the bug wastes disk space or time but loses no data",
    ),
    "M152": Row(_in(ORIGIN, "test_of_two_whole_ones_the_newer_is_loaded_and_a_half_written_one_goes")),
    "M153": Row(
        _in(CHECKPOINTS, "test_one_that_a_start_has_passed_over_is_made_again"),
        unseen="the bug wastes disk space or time but loses no data",
    ),
    "M154": Row(
        _in(CHECKPOINT_CRASHES, "test_crash_during_compaction_leaves_no_gap"),
        unseen="the bug wastes disk space or time but loses no data",
    ),
    "M155": Row(
        _in(CHECKPOINT_CRASHES, "test_checkpoint_transfer_completes_or_resumes_after_a_crash"),
        unseen="the bug makes a node a temporary non-voter but loses no data",
    ),
    "M156": Row(
        _in(CHECKPOINT_CRASHES, "test_checkpoint_transfer_completes_or_resumes_after_a_crash"),
        unseen="a lagging simulated node has no records past the checkpoint",
    ),
    "M157": Row(
        _in(CHECKPOINT_CRASHES, "test_checkpoint_transfer_completes_or_resumes_after_a_crash"),
        unseen="the bug makes a node a temporary non-voter but loses no data",
    ),
    "M158": Row(_in(ORIGIN, "test_a_log_that_ends_before_its_checkpoint_has_lost_something"), unseen=RARE_ROT),
    "M159": Row(_in(ORIGIN, "test_a_log_that_begins_later_than_its_checkpoint_ends_has_a_hole"), unseen=RARE_ROT),
    "M160": Row(
        _in("unit/store/test_store_keys", "test_a_dump_by_somebody_else"), unseen="simulated nodes share one process"
    ),
    "M161": Row(_in("cluster/test_backup", "test_the_last_node_that_runs_gives_what_it_has"), unseen=TESTS_ONLY),
    "M162": Row(
        _in("cluster/test_client_fork", "test_child_opens_its_own_connection_and_parent_keeps_its_own"),
        unseen=TESTS_ONLY,
    ),
    "M163": Row(_in("cluster/test_client_scripts", "test_pipeline_cannot_end_its_own_transaction"), unseen=TESTS_ONLY),
    "M164": Row(_in("cluster/test_client_scripts", "test_script_error_is_not_retried"), unseen=TESTS_ONLY),
    "M165": Row(
        _in("cluster/test_replaced_package", "test_nodes_keep_serving_after_the_package_is_removed"), unseen=TESTS_ONLY
    ),
    "M166": Row(_in("cluster/test_retention", "test_node_does_not_run_a_replaced_package[edited]"), unseen=TESTS_ONLY),
    "M167": Row(
        _in("cluster/test_script_limits", "test_a_collection_during_a_command_on_a_nearly_full_stack"),
        unseen=TESTS_ONLY,
    ),
    "M168": Row(
        _in("cluster/test_script_limits", "test_the_script_fails_and_the_node_keeps_serving[copied_arguments]"),
        unseen=TESTS_ONLY,
    ),
    "M169": Row(
        _in("cluster/test_script_limits", "test_the_script_fails_and_the_node_keeps_serving[empty_references]"),
        unseen=TESTS_ONLY,
    ),
    "M170": Row(
        _in("cluster/test_script_limits", "test_the_script_fails_and_the_node_keeps_serving[error_loops]"),
        unseen=TESTS_ONLY,
    ),
    "M171": Row(
        _in("cluster/test_script_limits", "test_the_script_fails_and_the_node_keeps_serving[native_index]"),
        unseen=TESTS_ONLY,
    ),
    "M172": Row(
        _in("cluster/test_script_limits", "test_the_script_fails_and_the_node_keeps_serving[rep_wraps]"),
        unseen=TESTS_ONLY,
    ),
    "M173": Row(
        _in("cluster/test_script_limits", "test_the_script_fails_and_the_node_keeps_serving[slow_loadstring]"),
        unseen=TESTS_ONLY,
    ),
    "M174": Row(
        _in("cluster/test_script_limits", "test_the_script_fails_and_the_node_keeps_serving[unbalanced]"),
        unseen=TESTS_ONLY,
    ),
    "M175": Row(
        _in("cluster/test_script_limits", "test_the_script_fails_and_the_node_keeps_serving[unclosed_quotes]"),
        unseen=TESTS_ONLY,
    ),
    "M176": Row(
        _in("cluster/test_script_limits", "test_the_script_fails_and_the_node_keeps_serving[unpack_wraps]"),
        unseen=TESTS_ONLY,
    ),
    "M177": Row(
        _in("unit/cli/test_cli_point_in_time", "test_a_time_that_is_crossed_more_than_once_is_refused"),
        unseen=TESTS_ONLY,
    ),
    "M178": Row(_in("unit/log/test_log_origin", "test_the_front_goes_with_what_checkpoints_cover"), unseen=TESTS_ONLY),
    "M179": Row(
        _in("unit/node/test_node_cluster_time", "test_a_fast_follower_does_not_shorten_a_lock_when_elected"),
        unseen=TESTS_ONLY,
    ),
    "M180": Row(
        _in(
            "unit/node/test_node_cluster_time",
            "test_a_leader_without_readings_neither_computes_nor_applies_expiry_times",
        ),
        unseen=TESTS_ONLY,
    ),
    "M181": Row(
        _in("unit/node/test_node_cluster_time", "test_a_minority_of_wrong_clocks_has_no_effect"), unseen=TESTS_ONLY
    ),
    "M182": Row(
        _in("unit/node/test_node_cluster_time", "test_a_new_leader_at_version_1_does_not_go_below_the_last_timestamp"),
        unseen=TESTS_ONLY,
    ),
    "M183": Row(
        _in("unit/node/test_node_cluster_time", "test_clocks_that_are_wrong_one_after_the_other_are_no_quorum"),
        unseen=TESTS_ONLY,
    ),
    "M184": Row(
        _in("unit/node/test_node_cluster_time", "test_delayed_readings_do_not_move_time_back"), unseen=TESTS_ONLY
    ),
    "M185": Row(
        _in("unit/node/test_node_cluster_time", "test_the_last_reading_of_a_stopped_member_does_not_count"),
        unseen=TESTS_ONLY,
    ),
    "M186": Row(
        _in("unit/node/test_node_cluster_time", "test_time_returns_after_all_clocks_were_ahead"), unseen=TESTS_ONLY
    ),
    "M187": Row(
        _in("unit/node/test_node_cluster_version", "test_an_older_release_is_refused_in_both_directions_at_version_2"),
        unseen=TESTS_ONLY,
    ),
    "M188": Row(
        _in("unit/node/test_node_cluster_version", "test_one_member_holds_the_whole_cluster"), unseen=TESTS_ONLY
    ),
    "M189": Row(
        _in("unit/node/test_node_cluster_version", "test_the_checkpoint_format_changes_only_at_version_2"),
        unseen=TESTS_ONLY,
    ),
    "M190": Row(
        _in("unit/node/test_node_cluster_version", "test_the_version_does_not_rise_while_a_member_is_down_or_silent"),
        unseen=TESTS_ONLY,
    ),
    "M191": Row(
        _in(
            "unit/node/test_node_cluster_version", "test_the_version_survives_expiry_flushall_checkpoints_and_restarts"
        ),
        unseen=TESTS_ONLY,
    ),
    "M192": Row(
        _in(
            "unit/node/test_node_cluster_version", "test_the_version_survives_expiry_flushall_checkpoints_and_restarts"
        ),
        unseen=TESTS_ONLY,
    ),
    "M193": Row(
        _in("unit/node/test_node_expiry", "test_listing_keys_in_a_transaction_deletes_expired_keys_first"),
        unseen=TESTS_ONLY,
    ),
    "M194": Row(
        _in("unit/node/test_node_expiry", "test_listing_keys_waits_until_expired_keys_are_deleted"), unseen=TESTS_ONLY
    ),
    "M195": Row(
        _in("unit/node/test_node_expiry", "test_the_leader_sees_an_expired_key_until_it_deletes_it"), unseen=TESTS_ONLY
    ),
    "M196": Row(
        _in("unit/node/test_node_origin", "test_a_member_restored_from_a_later_state_is_refused"), unseen=TESTS_ONLY
    ),
    "M197": Row(
        _in("unit/node/test_node_origin", "test_a_restored_member_cannot_join_a_cluster_that_started_empty"),
        unseen=TESTS_ONLY,
    ),
    "M198": Row(
        _in("unit/node/test_node_origin", "test_an_adopted_origin_protects_the_data_after_a_restart"), unseen=TESTS_ONLY
    ),
    "M199": Row(
        _in("unit/node/test_node_retention", "test_checkpoints_come_early_enough_on_small_disks"), unseen=TESTS_ONLY
    ),
    "M200": Row(
        _in("unit/node/test_node_retention", "test_corrupt_newest_checkpoint_is_rebuilt_before_history_is_deleted"),
        unseen=TESTS_ONLY,
    ),
    "M201": Row(
        _in("unit/node/test_node_retention", "test_earliest_restorable_point_matches_restore_and_survives_a_restart"),
        unseen=TESTS_ONLY,
    ),
    "M202": Row(_in("unit/node/test_node_retention", "test_scrub_rebuilds_an_older_checkpoint"), unseen=TESTS_ONLY),
    "M203": Row(
        _in("unit/node/test_node_retention", "test_verification_from_before_the_disk_filled_up_does_not_count"),
        unseen=TESTS_ONLY,
    ),
    "M204": Row(
        _in(
            "unit/node/test_node_script_sources", "test_a_leader_that_lacks_a_sent_source_runs_nothing_until_it_has_it"
        ),
        unseen=TESTS_ONLY,
    ),
    "M205": Row(
        _in("unit/node/test_node_script_sources", "test_scripts_are_not_logged_below_version_2"), unseen=TESTS_ONLY
    ),
    "M206": Row(
        _in("unit/runtime/test_backup_download", "test_uncommitted_records_are_never_saved"), unseen=TESTS_ONLY
    ),
    "M207": Row(
        _in("unit/scripting/test_scripting_limits", "test_short_coroutines_check_the_clock"), unseen=TESTS_ONLY
    ),
    "M208": Row(
        _in(
            "unit/scripting/test_scripting_limits", "test_the_clock_is_checked_more_often_as_soon_as_a_string_is_large"
        ),
        unseen=TESTS_ONLY,
    ),
    "M209": Row(
        _in("unit/scripting/test_scripting_limits", "test_the_clock_is_checked_more_often_with_large_arguments"),
        unseen=TESTS_ONLY,
    ),
    "M210": Row(
        _in("unit/scripting/test_scripting_isolation", "test_the_next_script_gets_all_its_memory"), unseen=TESTS_ONLY
    ),
    "M211": Row(
        _in("unit/node/test_node_retention", "test_fetched_checkpoint_does_not_fill_a_small_disk"), unseen=TESTS_ONLY
    ),
    "M212": Row(
        _in("unit/node/test_node_retention", "test_fetched_checkpoint_does_not_fill_a_small_disk"), unseen=TESTS_ONLY
    ),
    "M213": Row(
        _in(
            "unit/node/test_node_retention", "test_checkpoint_that_did_not_fit_is_retried_as_soon_as_history_is_deleted"
        ),
        unseen=TESTS_ONLY,
    ),
    "M214": Row(
        _in("unit/node/test_node_script_sources", "test_a_refused_script_flush_removes_nothing"), unseen=TESTS_ONLY
    ),
    "M215": Row(
        _in("unit/cli/test_cli_backup", "test_sources_from_unrelated_clusters_with_the_same_name_are_refused"),
        unseen=TESTS_ONLY,
    ),
    "M216": Row(_in("cluster/test_backup", "test_a_stale_member_does_not_supply_the_backup"), unseen=TESTS_ONLY),
    "M217": Row(
        _in("unit/node/test_node_cluster_time", "test_a_former_leader_keeps_no_gain_that_its_followers_never_saw"),
        unseen=TESTS_ONLY,
    ),
    "M218": Row(_in("unit/store/test_store_table", "test_only_commands_that_opt_in_are_split"), unseen=TESTS_ONLY),
    "M219": Row(_in("unit/node/test_node_fold_limits", "test_renames_fold_to_the_replayed_state"), unseen=TESTS_ONLY),
    "M220": Row(_in("unit/node/test_node_fold_limits", "test_renames_fold_to_the_replayed_state"), unseen=TESTS_ONLY),
    "M221": Row(_in("unit/node/test_node_fold_limits", "test_renames_fold_to_the_replayed_state"), unseen=TESTS_ONLY),
    "M222": Row(
        _in("unit/node/test_node_fold_limits", "test_a_large_record_that_changes_between_its_two_reads_is_detected"),
        unseen=TESTS_ONLY,
    ),
    "M223": Row(
        _in("unit/scripting/test_scripting_limits", "test_the_clock_is_checked_more_often_again_after_a_codec"),
        unseen=TESTS_ONLY,
    ),
    "M224": Row(
        _in("unit/scripting/test_scripting_limits", "test_converting_a_large_reply_obeys_the_limits"), unseen=TESTS_ONLY
    ),
    "M225": Row(
        _in("unit/scripting/test_scripting_sandbox", "test_cjson_options_and_the_protocol_last_for_one_script"),
        unseen=TESTS_ONLY,
    ),
    "M226": Row(
        _in("unit/node/test_node_long_turns", "test_a_heartbeat_is_not_resent_before_it_was_sent"), unseen=TESTS_ONLY
    ),
    "M227": Row(
        _in("unit/node/test_node_long_turns", "test_a_leader_that_has_stepped_down_resends_no_heartbeat"),
        unseen=TESTS_ONLY,
    ),
    "M228": Row(
        _in("unit/node/test_node_long_turns", "test_the_pulse_stops_in_a_turn_that_outlasts_any_script"),
        unseen=TESTS_ONLY,
    ),
    "M229": Row(
        _in("unit/node/test_node_long_turns", "test_a_long_turn_does_not_count_as_a_stalled_disk"), unseen=TESTS_ONLY
    ),
    "M230": Row(
        _in("unit/runtime/test_runtime_long_turns", "test_the_links_are_read_before_the_turn_that_follows_a_long_one"),
        unseen=TESTS_ONLY,
    ),
    "M231": Row(_in(ONE_VIEW, "test_a_deferred_read_is_held_until_what_it_saw_is_committed"), unseen=TESTS_ONLY),
    "M232": Row(_in(ONE_VIEW, "test_a_deferred_read_is_held_until_what_it_saw_is_committed"), unseen=TESTS_ONLY),
    "M233": Row(_in(ONE_VIEW, "test_a_deferred_read_is_held_until_what_it_saw_is_committed"), unseen=TESTS_ONLY),
    "M234": Row(_in(ONE_VIEW, "test_a_long_read_of_an_uncommitted_write_restarts_after_a_rollback"), unseen=TESTS_ONLY),
    "M235": Row(_in(ONE_VIEW, "test_a_skipped_reply_is_skipped_again_after_a_rollback"), unseen=TESTS_ONLY),
    "M236": Row(_in(ONE_VIEW, "test_a_deferred_read_reports_the_seq_of_the_state_that_it_saw"), unseen=TESTS_ONLY),
    "M237": Row(
        _in(ONE_VIEW, "test_a_read_that_is_confirmed_in_the_turn_that_ends_leadership_sees_no_lost_write"),
        unseen=TESTS_ONLY,
    ),
    "M238": Row(_in(ONE_VIEW, "test_nothing_reads_a_half_evaluated_command"), unseen=TESTS_ONLY),
    "M239": Row(_in(ONE_VIEW, "test_a_long_read_takes_no_snapshot_of_a_half_evaluated_command"), unseen=TESTS_ONLY),
    "M240": Row(_in(ONE_VIEW, "test_a_deferred_read_runs_again_when_the_disks_fill_up"), unseen=TESTS_ONLY),
    "M241": Row(
        _in(ONE_VIEW, "test_a_rewound_leader_evaluates_again_only_after_applying_its_whole_log"), unseen=TESTS_ONLY
    ),
    "M242": Row(
        _in(ONE_VIEW, "test_a_rewound_leader_evaluates_again_only_after_applying_its_whole_log"), unseen=TESTS_ONLY
    ),
    "M243": Row(_in(ONE_VIEW, "test_undo_runs_newest_first"), unseen=TESTS_ONLY),
    "M244": Row(_in(ONE_VIEW, "test_undo_runs_newest_first"), unseen=TESTS_ONLY),
    "M245": Row(_in(ONE_VIEW, "test_undo_runs_newest_first"), unseen=TESTS_ONLY),
    "M246": Row(_in(ONE_VIEW, "test_a_snapshot_copies_a_value_before_its_first_change"), unseen=TESTS_ONLY),
    "M247": Row(_in(ONE_VIEW, "test_a_reply_does_not_change_with_the_value_that_it_came_from"), unseen=TESTS_ONLY),
    "M248": Row(_in(ONE_VIEW, "test_a_large_hash_is_read_as_of_one_moment"), unseen=TESTS_ONLY),
    "M249": Row(_in(ONE_VIEW, "test_rename_is_logged_only_from_cluster_version_2"), unseen=TESTS_ONLY),
    "M250": Row(
        _in("unit/node/test_node_maxmemory", "test_reads_deletes_and_expiry_are_never_refused"), unseen=TESTS_ONLY
    ),
    "M251": Row(_in(ONCE, "test_a_request_waits_until_a_record_of_the_next_term_is_applied")),
    "M252": Row(_in(ONCE, "test_a_request_of_the_current_term_is_not_settled_with_those_of_the_previous_one")),
    "M253": Row(_in(ONCE, "test_a_write_is_applied_once_and_gets_its_reply")),
    "M254": Row(_in(ONCE, "test_below_version_2_a_write_whose_reply_is_lost_is_never_resent")),
    "M255": Row(_in(ONCE, "test_below_version_2_no_outcomes_are_requested_or_logged"), unseen=TESTS_ONLY),
    "M256": Row(_in(ONCE, "test_a_fence_waits_for_a_large_write_in_progress"), unseen=TESTS_ONLY),
    "M257": Row(_in(ONCE, "test_a_large_write_is_applied_once")),
    "M258": Row(_in(ONCE, "test_a_write_that_was_rolled_back_leaves_no_outcome"), unseen=TESTS_ONLY),
    "M259": Row(_in(ONCE, "test_a_write_that_was_rolled_back_leaves_no_outcome"), unseen=TESTS_ONLY),
    "M260": Row(_in(ONCE, "test_a_fence_discards_the_commands_that_the_leader_has_not_run"), unseen=TESTS_ONLY),
    "M261": Row(_in(ONCE, "test_a_fence_discards_a_large_write_that_has_not_started"), unseen=TESTS_ONLY),
    "M262": Row(_in(ONCE, "test_a_fence_waits_for_a_large_write_in_progress"), unseen=TESTS_ONLY),
    "M263": Row(_in(ONCE, "test_a_fence_does_not_settle_a_later_request")),
    "M264": Row(_in(ONCE, "test_only_its_own_fence_settles_a_request"), unseen=TESTS_ONLY),
    "M265": Row(_in(ONCE, "test_the_outcome_is_kept_while_later_requests_come_and_go")),
    "M266": Row(_in(ONCE, "test_a_pipeline_that_survives_in_part_continues_after_its_last_logged_write")),
    "M267": Row(
        _in("unit/node/test_node_replacement", "test_every_former_address_leads_to_the_current_one"), unseen=TESTS_ONLY
    ),
    "M268": Row(
        _in("cluster/test_replace_member", "test_a_new_address_is_used_only_after_it_is_saved"), unseen=TESTS_ONLY
    ),
    "M269": Row(
        _in("unit/node/test_node_replacement", "test_a_second_process_with_a_members_id_does_not_displace_it"),
        unseen=TESTS_ONLY,
    ),
    "M270": Row(
        _in(
            "unit/node/test_node_leader_transfer",
            "test_a_pipeline_around_the_request_runs_once_and_changes_the_leader_once",
        ),
        unseen=TESTS_ONLY,
    ),
    "M271": Row(_in(ONCE, "test_a_request_that_a_rollback_ended_does_not_resume"), unseen=TESTS_ONLY),
    "M272": Row(
        _in("unit/store/test_store_lists_and_sets", "test_rotating_one_element_keeps_the_expiry_time"),
        unseen=TESTS_ONLY,
    ),
    "M273": Row(
        _in("unit/store/test_store_lists_and_sets", "test_a_move_to_another_type_changes_nothing"), unseen=TESTS_ONLY
    ),
    "M274": Row(
        _in("unit/store/test_store_lists_and_sets", "test_a_long_search_is_not_affected_by_later_writes"),
        unseen=TESTS_ONLY,
    ),
    "M275": Row(
        _in("unit/store/test_store_lists_and_sets", "test_picks_stay_uniform_while_a_large_table_changes"),
        unseen=TESTS_ONLY,
    ),
    "M276": Row(_in("unit/node/test_node_sort", "test_an_expired_key_is_missing[SORT-A]"), unseen=TESTS_ONLY),
    "M277": Row(_in("unit/node/test_node_sort", "test_an_expired_key_is_missing[SORT_RO-B]"), unseen=TESTS_ONLY),
    "M278": Row(
        _in("unit/store/test_store_lists_and_sets", "test_a_long_read_of_several_keys_sees_one_moment"),
        unseen=TESTS_ONLY,
    ),
    "M279": Row(
        _in(
            "unit/store/test_store_lists_and_sets",
            "test_a_store_of_few_large_members_changes_nothing_before_it_runs_in_slices",
        ),
        unseen=TESTS_ONLY,
    ),
    "M280": Row(
        _in("unit/store/test_store_sorted_sets", "test_an_invalid_dump_or_entry_is_refused"), unseen=TESTS_ONLY
    ),
    "M281": Row(
        _in("unit/store/test_store_mapping", "test_the_parts_of_a_deleted_table_are_not_freed_while_a_read_uses_them"),
        unseen=TESTS_ONLY,
    ),
    "M282": Row(
        _in("unit/store/test_store_sorted_sets", "test_copies_change_and_are_freed_independently"), unseen=TESTS_ONLY
    ),
    "M283": Row(
        _in("unit/node/test_node_large_collections", "test_a_write_whose_effects_exceed_a_record_is_rolled_back"),
        unseen=TESTS_ONLY,
    ),
    "M284": Row(
        _in("unit/store/test_store_sorted_sets", "test_a_long_read_sees_the_moment_of_its_first_slice"),
        unseen=TESTS_ONLY,
    ),
    "M285": Row(
        _in("unit/store/test_store_sorted_sets", "test_limits_are_stated_and_nothing_changes"), unseen=TESTS_ONLY
    ),
    "M286": Row(
        _in("unit/store/test_store_streams", "test_generated_ids_increase_when_time_goes_back"), unseen=TESTS_ONLY
    ),
    "M287": Row(
        _in("unit/store/test_store_sorted_table", "test_a_table_and_its_copies_change_independently"), unseen=TESTS_ONLY
    ),
    "M288": Row(_in("unit/store/test_store_streams", "test_a_long_read_does_not_see_later_changes"), unseen=TESTS_ONLY),
    "M289": Row(
        _in("unit/store/test_store_streams", "test_a_request_beyond_a_limit_changes_nothing"), unseen=TESTS_ONLY
    ),
    "M290": Row(_in("unit/store/test_store_streams", "test_an_entry_is_delivered_to_one_consumer"), unseen=TESTS_ONLY),
    "M291": Row(
        _in("unit/store/test_store_streams", "test_a_claim_needs_enough_idle_time_and_takes_the_entry_from_its_owner"),
        unseen=TESTS_ONLY,
    ),
    "M292": Row(_in("unit/store/test_store_streams", "test_xread_resolves_the_last_id_once"), unseen=TESTS_ONLY),
    "M293": Row(_in("unit/store/test_store_streams", "test_restore_refuses_an_invalid_stream"), unseen=TESTS_ONLY),
    "M294": Row(
        _in("unit/node/test_node_databases", "test_a_write_that_runs_again_keeps_the_database_that_it_was_sent_for"),
        unseen=TESTS_ONLY,
    ),
    "M295": Row(
        _in("unit/node/test_node_databases", "test_below_version_2_nothing_is_forwarded_for_another_database"),
        unseen=TESTS_ONLY,
    ),
    "M296": Row(
        _in(
            "unit/node/test_node_databases",
            "test_below_version_2_move_changes_nothing_and_flushdb_is_logged_as_flushall",
        ),
        unseen=TESTS_ONLY,
    ),
    "M297": Row(
        _in("unit/node/test_node_databases", "test_below_version_2_other_databases_refuse_writes"), unseen=TESTS_ONLY
    ),
    "M298": Row(
        _in(
            "unit/node/test_node_databases",
            "test_a_follower_applies_records_to_database_0_during_a_long_read_of_another",
        ),
        unseen=TESTS_ONLY,
    ),
    "M299": Row(
        _in("unit/node/test_node_databases", "test_select_in_a_script_lasts_until_the_script_ends"), unseen=TESTS_ONLY
    ),
    "M300": Row(
        _in("unit/node/test_node_databases", "test_a_transaction_may_select_only_its_own_database"), unseen=TESTS_ONLY
    ),
    "M301": Row(
        _in("unit/store/test_store_journal", "test_a_rollback_restores_the_state_of_the_remaining_log"),
        unseen=TESTS_ONLY,
    ),
    "M302": Row(
        _in("unit/runtime/test_runtime_loading", "test_select_is_answered_even_when_other_commands_exceed_the_limit"),
        unseen=TESTS_ONLY,
    ),
    "M303": Row(
        _in("unit/node/test_node_fold_databases", "test_an_entry_that_cannot_be_applied_is_not_accepted_from_a_peer"),
        unseen=TESTS_ONLY,
    ),
    "M304": Row(
        _in("unit/node/test_node_fold_databases", "test_each_database_folds_to_its_replayed_state"), unseen=TESTS_ONLY
    ),
    "M305": Row(
        _in("unit/node/test_node_databases", "test_a_watch_belongs_to_the_database_in_which_it_began"),
        unseen=TESTS_ONLY,
    ),
    "M306": Row(
        _in("unit/client/test_kvclient_databases", "test_the_database_survives_a_reconnect_and_a_failover"),
        unseen=TESTS_ONLY,
    ),
    "M307": Row(
        _in("unit/client/test_kvclient_databases", "test_piped_input_stops_after_a_failed_select"), unseen=TESTS_ONLY
    ),
    "M308": Row(
        _in("unit/client/test_kvclient_waiting", "test_ctrl_c_in_the_shell_closes_the_waiting_connection"),
        unseen=TESTS_ONLY,
    ),
    "M309": Row(_in("unit/client/test_kvclient_waiting", "test_commands_that_are_not_resent"), unseen=TESTS_ONLY),
    "M310": Row(
        _in("unit/client/test_kvclient_waiting", "test_a_subscription_yields_messages_and_then_reports_the_loss"),
        unseen=TESTS_ONLY,
    ),
    "M311": Row(
        _in("unit/client/test_kvclient_waiting", "test_a_pooled_connection_never_changes_subscriptions"),
        unseen=TESTS_ONLY,
    ),
    "M312": Row(
        _in("unit/node/test_node_blocking", "test_a_change_during_an_empty_attempt_causes_another"), unseen=TESTS_ONLY
    ),
    "M313": Row(
        _in("unit/node/test_node_blocking", "test_a_waiter_does_not_time_out_during_an_attempt"), unseen=TESTS_ONLY
    ),
    "M314": Row(
        _in("unit/node/test_node_blocking", "test_a_waiter_that_takes_another_key_passes_its_wake_up_on"),
        unseen=TESTS_ONLY,
    ),
    "M315": Row(_in("unit/node/test_node_blocking", "test_a_disconnected_client_takes_nothing"), unseen=TESTS_ONLY),
    "M316": Row(_in("unit/node/test_node_blocking", "test_no_pop_starts_after_the_end_of_input"), unseen=TESTS_ONLY),
    "M317": Row(
        _in("unit/node/test_node_blocking", "test_an_attempt_that_waits_for_a_leader_is_dropped_with_its_client"),
        unseen=TESTS_ONLY,
    ),
    "M318": Row(
        _in(
            "unit/node/test_node_blocking",
            "test_a_waiter_and_the_commands_behind_it_survive_a_leader_change_and_a_long_wait",
        ),
        unseen=TESTS_ONLY,
    ),
    "M319": Row(
        _in("unit/node/test_node_blocking", "test_a_pop_that_is_rolled_back_wakes_the_waiter"), unseen=TESTS_ONLY
    ),
    "M320": Row(
        _in("unit/node/test_node_pubsub", "test_a_message_is_logged_although_the_leader_knows_no_subscriber"),
        unseen=TESTS_ONLY,
    ),
    "M321": Row(
        _in("unit/node/test_node_pubsub", "test_a_message_is_delivered_only_after_it_commits"), unseen=TESTS_ONLY
    ),
    "M322": Row(
        _in("unit/node/test_node_pubsub", "test_subscribers_are_disconnected_if_delivery_falls_too_far_behind"),
        unseen=TESTS_ONLY,
    ),
    "M323": Row(
        _in("unit/node/test_node_pubsub", "test_a_node_that_restarts_closes_its_subscriptions_and_waiters"),
        unseen=TESTS_ONLY,
    ),
    "M324": Row(
        _in("unit/node/test_node_pubsub", "test_a_node_that_is_catching_up_delays_a_subscription"), unseen=TESTS_ONLY
    ),
    "M325": Row(
        _in("unit/node/test_node_cluster_version", "test_collections_and_messages_wait_for_version_2"),
        unseen=TESTS_ONLY,
    ),
    "M326": Row(_in("unit/access/test_access_permissions", "test_every_key_of_a_list_is_checked"), unseen=TESTS_ONLY),
    "M327": Row(
        _in("unit/access/test_access_permissions", "test_one_pattern_must_grant_all_of_the_access"), unseen=TESTS_ONLY
    ),
    "M328": Row(
        _in("unit/access/test_access_permissions", "test_a_subscribed_pattern_must_be_granted_literally"),
        unseen=TESTS_ONLY,
    ),
    "M329": Row(
        _in("unit/access/test_access_permissions", "test_only_a_user_without_any_restriction_is_unrestricted"),
        unseen=TESTS_ONLY,
    ),
    "M330": Row(
        _in("unit/access/test_access_permissions", "test_a_command_that_names_no_key_needs_the_pattern_star"),
        unseen=TESTS_ONLY,
    ),
    "M331": Row(
        _in("unit/access/test_access_permissions", "test_the_last_rule_wins_when_a_name_is_repeated"), unseen=TESTS_ONLY
    ),
    "M332": Row(
        _in("unit/access/test_access_targets_property", "test_a_command_uses_only_the_keys_that_it_declares[SORT]"),
        unseen=TESTS_ONLY,
    ),
    "M333": Row(
        _in("unit/access/test_access_targets_property", "test_a_command_uses_only_the_keys_that_it_declares[SORT]"),
        unseen=TESTS_ONLY,
    ),
    "M334": Row(
        _in("unit/access/test_access_targets_property", "test_a_command_uses_only_the_keys_that_it_declares[SET]"),
        unseen=TESTS_ONLY,
    ),
    "M335": Row(
        _in("unit/access/test_access_targets_property", "test_a_command_uses_only_the_keys_that_it_declares[FLUSHALL]"),
        unseen=TESTS_ONLY,
    ),
    "M336": Row(
        _in("unit/access/test_access_categories", "test_an_application_may_find_the_leader_but_not_replace_it"),
        unseen=TESTS_ONLY,
    ),
    "M337": Row(_in("cluster/test_tls", "test_a_certificate_opens_only_what_it_names"), unseen=TESTS_ONLY),
    "M338": Row(_in("cluster/test_tls", "test_a_certificate_opens_only_what_it_names"), unseen=TESTS_ONLY),
    "M339": Row(_in("cluster/test_tls", "test_a_dialing_node_greets_only_the_right_certificate"), unseen=TESTS_ONLY),
    "M340": Row(
        _in("cluster/test_tls", "test_without_a_verified_certificate_the_peer_port_reveals_nothing"), unseen=TESTS_ONLY
    ),
    "M341": Row(
        _in(
            "unit/runtime/test_runtime_tls_connections",
            "test_a_renewal_closes_nothing_but_removing_a_ca_closes_its_connections",
        ),
        unseen=TESTS_ONLY,
    ),
    "M342": Row(
        _in(
            "unit/runtime/test_runtime_tls_connections",
            "test_a_renewal_closes_nothing_but_removing_a_ca_closes_its_connections",
        ),
        unseen=TESTS_ONLY,
    ),
    "M343": Row(
        _in(
            "unit/runtime/test_runtime_tls_connections",
            "test_a_resumed_session_ends_with_its_certificate_and_with_a_reload",
        ),
        unseen=TESTS_ONLY,
    ),
    "M344": Row(
        _in(
            "unit/runtime/test_runtime_tls_connections",
            "test_a_large_reply_waits_as_plaintext_counts_as_unread_and_keeps_its_order",
        ),
        unseen=TESTS_ONLY,
    ),
    "M345": Row(_in("cluster/test_tls", "test_the_records_client_greets_only_a_member"), unseen=TESTS_ONLY),
    "M346": Row(
        _in("unit/runtime/test_runtime_tls_files", "test_each_mistake_is_reported_with_its_file"), unseen=TESTS_ONLY
    ),
    "M347": Row(_in("unit/cli/test_cli_cert", "test_only_members_and_backups_have_a_uri"), unseen=TESTS_ONLY),
    "M348": Row(
        _in("unit/cli/test_cli_cert", "test_a_certificate_is_backdated_and_never_outlives_its_ca"), unseen=TESTS_ONLY
    ),
    "M349": Row(
        _in("unit/cli/test_cli_cert", "test_one_unsuitable_file_stops_the_whole_renewal[combined]"), unseen=TESTS_ONLY
    ),
    "M350": Row(_in("unit/cli/test_cli_cert", "test_a_new_ca_must_be_trusted_first"), unseen=TESTS_ONLY),
    "M351": Row(
        _in("unit/cli/test_cli_init", "test_permissions_are_private_from_creation_with_any_umask[0]"), unseen=TESTS_ONLY
    ),
    "M352": Row(_in("unit/cli/test_cli_init", "test_an_existing_folder_is_refused[operator]"), unseen=TESTS_ONLY),
    "M353": Row(_in("unit/cli/test_cli_init", "test_invalid_input_is_refused"), unseen=TESTS_ONLY),
    "M354": Row(_in("unit/cli/test_cli_init", "test_only_the_operator_gets_the_key_of_the_ca"), unseen=TESTS_ONLY),
    "M355": Row(_in("unit/node/test_node_gate", "test_every_command_is_denied"), unseen=TESTS_ONLY),
    "M356": Row(_in("cluster/test_access", "test_every_command_is_denied_during_repair"), unseen=TESTS_ONLY),
    "M357": Row(
        _in("unit/node/test_node_authentication", "test_each_command_of_a_pipeline_has_the_user_that_precedes_it"),
        unseen=TESTS_ONLY,
    ),
    "M358": Row(
        _in("unit/node/test_node_authentication", "test_input_that_arrives_while_auth_waits_is_checked_afterward"),
        unseen=TESTS_ONLY,
    ),
    "M359": Row(
        _in("unit/node/test_node_authentication", "test_a_script_that_is_retried_keeps_the_user_that_sent_it"),
        unseen=TESTS_ONLY,
    ),
    "M360": Row(
        _in("unit/node/test_node_authentication", "test_a_password_protects_the_default_user"), unseen=TESTS_ONLY
    ),
    "M361": Row(
        _in("unit/node/test_node_gate", "test_every_command_with_a_forbidden_key_is_denied_in_a_script"),
        unseen=TESTS_ONLY,
    ),
    "M362": Row(
        _in("unit/node/test_node_gate", "test_the_leader_applies_the_rules_of_the_clients_node_after_a_failover"),
        unseen=TESTS_ONLY,
    ),
    "M363": Row(
        _in("unit/node/test_node_gate", "test_a_script_keeps_its_own_user_when_it_runs_in_slices"), unseen=TESTS_ONLY
    ),
    "M364": Row(
        _in("unit/node/test_node_gate", "test_a_restricted_script_is_not_forwarded_to_a_leader_that_may_be_older"),
        unseen=TESTS_ONLY,
    ),
    "M365": Row(_in("unit/node/test_node_gate", "test_clients_cannot_send_internal_commands"), unseen=TESTS_ONLY),
    "M366": Row(_in("unit/node/test_node_gate", "test_a_denied_exec_discards_its_queue"), unseen=TESTS_ONLY),
    "M367": Row(
        _in("unit/node/test_node_authentication", "test_revoking_a_user_ends_its_blocked_reads_and_subscriptions"),
        unseen=TESTS_ONLY,
    ),
    "M368": Row(
        _in("unit/node/test_node_authentication", "test_revoking_a_user_ends_its_blocked_reads_and_subscriptions"),
        unseen=TESTS_ONLY,
    ),
    "M369": Row(
        _in("unit/node/test_node_authentication", "test_failures_slow_down_further_attempts_from_the_address"),
        unseen=TESTS_ONLY,
    ),
    "M370": Row(_in("cluster/test_access", "test_bad_credentials_refuse_a_start"), unseen=TESTS_ONLY),
    "M371": Row(_in("cluster/test_access", "test_a_bad_reload_keeps_the_old_users"), unseen=TESTS_ONLY),
    "M372": Row(
        _in("unit/runtime/test_runtime_access_files", "test_a_file_is_not_loaded_while_it_is_being_written"),
        unseen=TESTS_ONLY,
    ),
    "M373": Row(
        _in("unit/runtime/test_runtime_access_files", "test_a_reload_cannot_open_a_port_of_a_protected_node"),
        unseen=TESTS_ONLY,
    ),
    "M374": Row(
        _in("unit/node/test_node_acl_commands", "test_secrets_cannot_travel_with_a_transaction"), unseen=TESTS_ONLY
    ),
    "M375": Row(
        _in("unit/node/test_node_acl_commands", "test_genpass_does_not_repeat_on_nodes_with_the_same_seed"),
        unseen=TESTS_ONLY,
    ),
    "M376": Row(
        _in("unit/node/test_node_acl_commands", "test_changes_point_to_the_tool_and_repeat_no_argument"),
        unseen=TESTS_ONLY,
    ),
    "M377": Row(_in("unit/cli/test_cli_user", "test_an_invalid_file_is_never_written"), unseen=TESTS_ONLY),
    "M378": Row(_in("unit/cli/test_cli_user", "test_a_held_lock_is_not_waited_for_indefinitely"), unseen=TESTS_ONLY),
    "M379": Row(_in("unit/cli/test_cli_user", "test_a_change_by_an_editor_is_not_overwritten"), unseen=TESTS_ONLY),
    "M380": Row(
        _in("unit/cli/test_cli_user", "test_the_new_file_is_synced_before_the_rename_and_the_directory_after_it"),
        unseen=TESTS_ONLY,
    ),
    "M381": Row(
        _in("unit/cli/test_cli_user", "test_refusals_create_nothing_and_repeat_no_password"), unseen=TESTS_ONLY
    ),
    "M382": Row(_in("unit/cli/test_cli_user", "test_replacing_never_grants_the_defaults"), unseen=TESTS_ONLY),
    "M383": Row(_in("unit/client/test_kvclient_credentials", "test_tls_settings"), unseen=TESTS_ONLY),
    "M384": Row(
        _in("unit/client/test_kvclient_credentials", "test_an_invalid_url_is_explained_but_not_quoted"),
        unseen=TESTS_ONLY,
    ),
    "M385": Row(
        _in("unit/client/test_kvclient_credentials", "test_an_invalid_url_is_explained_but_not_quoted"),
        unseen=TESTS_ONLY,
    ),
    "M386": Row(
        _in("unit/client/test_kvclient_credentials", "test_arguments_override_urls_which_override_variables"),
        unseen=TESTS_ONLY,
    ),
    "M387": Row(_in("unit/client/test_kvclient_credentials", "test_tls_settings"), unseen=TESTS_ONLY),
    "M388": Row(
        _in("unit/client/test_kvclient_credentials", "test_a_server_that_repeats_the_password_is_not_quoted"),
        unseen=TESTS_ONLY,
    ),
    "M389": Row(
        _in("unit/client/test_kvclient_history", "test_the_history_is_private_and_holds_no_secret"), unseen=TESTS_ONLY
    ),
    "M390": Row(
        _in("cluster/test_client_security", "test_auth_applies_to_every_connection_until_reset"), unseen=TESTS_ONLY
    ),
    "M391": Row(
        _in("cluster/test_client_security", "test_a_script_without_permission_for_multi_runs_exactly_once"),
        unseen=TESTS_ONLY,
    ),
    "M392": Row(
        _in("cluster/test_client_security", "test_reset_logs_out_even_after_a_lost_transaction"), unseen=TESTS_ONLY
    ),
    "M393": Row(
        _in("cluster/test_secured_tools", "test_status_never_falls_back_to_a_plain_connection"), unseen=TESTS_ONLY
    ),
    "M394": Row(
        _in("cluster/test_secured_tools", "test_the_default_password_is_not_sent_for_another_user"), unseen=TESTS_ONLY
    ),
    "M395": Row(_in("cluster/test_secured_tools", "test_a_backup_fails_if_its_read_is_denied"), unseen=TESTS_ONLY),
    "M396": Row(
        _in("cluster/test_secured_tools", "test_status_reports_different_users_and_a_failed_reload"), unseen=TESTS_ONLY
    ),
    "M397": Row(
        _in("cluster/test_secured_tools", "test_a_local_cluster_does_not_take_another_node_for_its_own"),
        unseen=TESTS_ONLY,
    ),
    "M398": Row(
        _in("cluster/test_secured_tools", "test_a_piped_password_reaches_the_nodes_through_their_environment"),
        unseen=TESTS_ONLY,
    ),
    "M399": Row(
        _in("unit/node/test_node_gate", "test_no_connection_mode_frees_a_script_from_its_rules"), unseen=TESTS_ONLY
    ),
    "M400": Row(
        _in("unit/runtime/test_runtime_access_files", "test_a_wrong_config_file_only_fails_the_reload"),
        unseen=TESTS_ONLY,
    ),
    "M401": Row(
        _in("unit/node/test_node_authentication", "test_a_subscription_cannot_pass_to_a_user_who_may_not_have_it"),
        unseen=TESTS_ONLY,
    ),
    "M402": Row(_in("cluster/test_http_access", "test_reloaded_users_apply_to_an_open_connection"), unseen=TESTS_ONLY),
    "M403": Row(_in("cluster/test_http_access", "test_a_user_needs_permission_for_info"), unseen=TESTS_ONLY),
    "M404": Row(_in("cluster/test_http_access", "test_guessing_is_throttled"), unseen=TESTS_ONLY),
    "M405": Row(
        _in("cluster/test_http_access", "test_an_open_node_on_loopback_refuses_a_foreign_host_name"), unseen=TESTS_ONLY
    ),
    "M406": Row(
        _in("cluster/test_http_access", "test_the_port_follows_the_tls_settings_as_they_are_reloaded"),
        unseen=TESTS_ONLY,
    ),
    "M407": Row(
        _in("unit/runtime/test_runtime_access_files", "test_a_protected_node_refuses_an_open_http_port"),
        unseen=TESTS_ONLY,
    ),
    "M408": Row(
        _in("cluster/test_http", "test_a_node_without_a_vote_or_a_quorum_is_alive_and_not_ready"), unseen=TESTS_ONLY
    ),
    "M409": Row(
        _in("cluster/test_http", "test_idle_and_half_sent_connections_do_not_lock_out_a_probe"), unseen=TESTS_ONLY
    ),
    "M410": Row(
        _in("cluster/test_http", "test_clients_that_never_read_take_bounded_memory_and_block_nobody"), unseen=TESTS_ONLY
    ),
    "M411": Row(
        _in("cluster/test_metrics", "test_a_divergence_is_still_counted_after_the_log_is_reopened"), unseen=TESTS_ONLY
    ),
    "M412": Row(_in("cluster/test_metrics", "test_a_scrape_does_not_wait_for_a_stalled_disk"), unseen=TESTS_ONLY),
    "M413": Row(
        _in("unit/node/test_node_reports", "test_neither_message_is_sent_to_an_older_member"), unseen=TESTS_ONLY
    ),
    "M414": Row(_in("unit/node/test_node_reports", "test_no_sentence_quotes_a_free_text_field"), unseen=TESTS_ONLY),
    "M415": Row(_in("cluster/test_live_page", "test_text_from_the_node_is_never_markup"), unseen=TESTS_ONLY),
    "M416": Row(
        _in("cluster/test_live_page", "test_the_data_is_marked_as_stale_until_the_node_is_back"), unseen=TESTS_ONLY
    ),
    "M417": Row(_in("cluster/test_import_export", "test_a_lost_reply_duplicates_nothing"), unseen=TESTS_ONLY),
    "M418": Row(_in("cluster/test_import_export", "test_a_lost_reply_duplicates_nothing"), unseen=TESTS_ONLY),
    "M419": Row(_in("cluster/test_import_export", "test_a_key_that_comes_twice_is_written_once"), unseen=TESTS_ONLY),
    "M420": Row(_in("cluster/test_import_export", "test_each_side_gets_only_its_own_credentials"), unseen=TESTS_ONLY),
    "M421": Row(
        _in("cluster/test_import_export", "test_what_cannot_be_copied_is_named_and_the_rest_is_copied"),
        unseen=TESTS_ONLY,
    ),
    "M422": Row(
        _in("cluster/test_import_export", "test_different_keys_are_named_and_left_alone_unless_replaced"),
        unseen=TESTS_ONLY,
    ),
    "M423": Row(_in("unit/test_jsonl", "test_a_value_with_a_missing_part_is_not_imported"), unseen=TESTS_ONLY),
    "M424": Row(_in("unit/test_jsonl", "test_every_truncation_is_reported"), unseen=TESTS_ONLY),
    "M425": Row(_in("unit/test_jsonl", "test_an_existing_file_is_replaced_only_on_request"), unseen=TESTS_ONLY),
    "M426": Row(_in("cluster/test_rdb_server", "test_the_base_of_an_aof_is_refused"), unseen=TESTS_ONLY),
    "M427": Row(
        _in("cluster/test_rdb_server", "test_the_server_and_its_files_do_not_outlive_kvclient"), unseen=TESTS_ONLY
    ),
    "M428": Row(_in("unit/node/test_node_monitor", "test_it_needs_access_to_all_keys_and_channels"), unseen=TESTS_ONLY),
    "M429": Row(_in("unit/node/test_node_monitor", "test_it_needs_access_to_all_keys_and_channels"), unseen=TESTS_ONLY),
    "M430": Row(
        _in("unit/node/test_node_monitor", "test_a_monitor_ends_when_its_user_loses_the_permission"), unseen=TESTS_ONLY
    ),
    "M431": Row(
        _in("unit/node/test_node_monitor", "test_a_monitor_cannot_become_a_user_without_the_permission"),
        unseen=TESTS_ONLY,
    ),
    "M432": Row(_in("unit/node/test_node_monitor", "test_secrets_are_hidden"), unseen=TESTS_ONLY),
    "M433": Row(
        _in("unit/node/test_node_monitor", "test_denied_commands_and_those_before_login_are_not_shown"),
        unseen=TESTS_ONLY,
    ),
    "M434": Row(
        _in("cluster/test_import_hazards", "test_a_stream_that_fails_halfway_is_not_left_behind"), unseen=TESTS_ONLY
    ),
    "M435": Row(
        _in("cluster/test_import_hazards", "test_a_value_that_another_run_removes_before_the_rename_is_not_counted"),
        unseen=TESTS_ONLY,
    ),
    "M436": Row(_in("cluster/test_import_hazards", "test_a_source_that_restarts_stops_the_run"), unseen=TESTS_ONLY),
    "M437": Row(
        _in("cluster/test_import_hazards", "test_a_run_does_not_continue_in_another_cluster"), unseen=TESTS_ONLY
    ),
    "M438": Row(
        _in("cluster/test_import_files", "test_a_repeated_member_does_not_hide_an_extra_one"), unseen=TESTS_ONLY
    ),
    "M439": Row(
        _in("cluster/test_import_hazards", "test_small_streams_share_transactions_and_longer_ones_stay_whole"),
        unseen=TESTS_ONLY,
    ),
    "M440": Row(
        _in("cluster/test_import_mistakes", "test_a_list_that_rotates_while_it_is_read_is_refused"), unseen=TESTS_ONLY
    ),
    "M441": Row(
        _in("cluster/test_import_mistakes", "test_a_list_that_rotates_while_it_is_read_is_refused"), unseen=TESTS_ONLY
    ),
    "M442": Row(_in("cluster/test_import_mistakes", "test_an_empty_export_does_not_replace_a_file"), unseen=TESTS_ONLY),
    "M443": Row(
        _in("cluster/test_import_mistakes", "test_an_export_does_not_replace_a_database_file"), unseen=TESTS_ONLY
    ),
    "M444": Row(
        _in("cluster/test_http_access", "test_https_handshakes_run_only_within_the_time_share_of_the_http_port"),
        unseen=TESTS_ONLY,
    ),
    "M445": Row(
        _in("unit/node/test_node_stale_directories", "test_a_diverged_member_with_only_a_checkpoint_resyncs"),
        unseen=TESTS_ONLY,
    ),
    "M446": Row(
        _in("unit/test_runtime_disk", "test_a_checkpoint_that_is_finished_as_a_resync_begins_is_deleted"),
        unseen=NO_RUNTIME,
    ),
}
