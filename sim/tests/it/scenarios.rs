//! Plays known bugs of similar systems on a whole simulated cluster. `sim::plan::scenarios` tells the story of each.

use sim::plan::scenarios;

use crate::harness::run_sim;

/// Makes a test of each scenario, with the same name. The seed decides everything that the scenario leaves open. The
/// seed is 1, unless the list gives another seed because the scenario reaches its situation only with that one.
macro_rules! scenarios {
    ($($name:ident $(: $seed:literal)?)*) => {
        $(#[test]
        fn $name() {
            run_sim(&["--seed", [$(stringify!($seed),)? "1"][0], "--scenario", stringify!($name)]);
        })*

        #[test]
        fn every_scenario_is_played() {
            let played = [$(stringify!($name)),*];
            assert_eq!(scenarios::all().map(|scenario| scenario.name).collect::<Vec<_>>(), played);
        }
    };
}

scenarios! {
    s10_restarts_in_the_middle_of_loads
    s15_backups_and_loads_through_followers
    s36_a_deposed_leader_serves_no_backup
    s40_loads_whose_leader_is_gone
    s40_loads_that_the_next_leader_commits
    f76_leaders_end_during_forwarded_backups

    s30_a_follower_whose_disk_is_full_during_a_load
    s30_a_node_that_starts_on_a_full_disk
    s30_a_follower_whose_disk_is_full_during_an_installation
    s30_a_follower_whose_disk_fails
    f81_a_power_failure_that_ends_the_process_is_counted
    f29_a_database_that_differs_is_found
    f29_another_result_is_found
    f29_a_lost_bit_is_found
    f93_a_damaged_leader_gives_way

    h16_another_engine_is_refused
    h16_the_engine_changes_node_by_node
    h16_forwarded_reads_never_go_back
    h16_the_old_engine_fails_right_after_the_change
    h16_no_crash_needs_the_old_engine
    h16_a_lost_member_only_delays_an_upgrade
    h16_a_single_node_needs_no_old_engine

    f80_a_node_that_is_removed_while_it_is_down_joins_again
    s28_all_addresses_change_at_once
    s28_one_of_two_voters_moves
    s53_members_that_changed_before_a_snapshot
    h12_nodes_join_after_a_boot
    h19_nodes_join_after_a_recovery
    f30_an_older_disk_is_kept_out
    f30_a_copied_id_is_refused
    f50_no_recovery_beside_a_running_cluster
    f30_a_replaced_leader_lets_nobody_join
    f30_a_copied_directory_is_refused
    f30_an_empty_disk_is_another_node
    f72_names_fail_and_then_the_leader
    f75_a_recovery_keeps_what_only_a_replica_has

    s05_reads_that_wait_for_a_quorum_hold_up_nothing
    s20_lost_replies_of_forwarded_writes
    s21_fresh_reads_of_nodes_that_hear_nobody
    s21_a_leader_that_hands_over_is_not_fresh
    f12_a_leader_that_stood_still_shows_nothing_old
    f28_a_lease_that_runs_out_during_a_read
    f33_queued_writes_with_an_unknown_outcome
    h22_reads_right_after_a_restart
    f70_a_stop_doesnt_wait_for_a_long_statement
    f71_vacuums_in_parts_beside_everything_else
    f74_a_leader_of_before_catches_up_first

    s01_a_snapshot_that_is_received_and_not_applied
    s02_what_follows_the_swap_of_a_snapshot_fails
    s04_kills_during_a_snapshot
    s08_another_leader_sends_another_snapshot
    s23_a_read_replica_starts_with_a_purged_log
    s25_a_snapshot_that_stalls_holds_up_no_stop
    s54_purges_race_with_applying
    s55_a_conflicting_tail_under_a_snapshot
    s56_one_snapshot_is_enough
    s58_entries_of_earlier_terms

    f32_the_history_outlives_its_leaders
    f32_the_history_outlives_many_snapshots
    f32_the_history_outlives_a_snapshot_and_a_voter
    f32_a_line_that_begins_twice_follows_the_old_one
    f32_a_dead_store_holds_up_nothing
    f32_the_history_knows_both_engines
    f32_a_base_backup_meets_the_switch_of_engines: 2
    f32_the_history_survives_a_wrong_clock
    s34_a_deposed_leader_uploads_nothing
    f32_lost_answers_of_uploads
    s35_a_recovered_cluster_is_backed_up
    f73_changes_outlive_a_snapshot: 4
    f78_changes_before_a_snapshot_outlive_the_power
    f79_the_history_outlives_lost_answers: 2
    f77_checkpoints_overtake_automatic_backups
    f82_a_full_disk_gives_up_the_log_for_the_archive
}
