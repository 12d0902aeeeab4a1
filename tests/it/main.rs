//! Black-box tests: the real binaries, real processes, real disk and network. What can be simulated is tested in `sim`.
//!
//! rqlite's tools rely on how its clusters behave (`docs/reference/server.md`). The following list names each
//! behaviour, and the tests that show that our clusters have it too:
//!
//! - `-join` accepts a list that names the node itself: [`cluster`], every test that forms one
//! - `-join http://nonsense` starts, and serves HTTP meanwhile: [`membership`],
//!   `a_node_that_tries_to_join_answers_meanwhile`
//! - nodes find each other by `RQLITE_DISCO_DNS_HOSTS`, one without a vote too: [`membership`],
//!   `nodes_find_each_other_by_dns`
//! - killed nodes restart without `-join`, even all of them at once: [`membership`], `a_cluster_knows_its_members`
//! - a node that is stopped by SIGTERM exits by itself: [`rolling_restart`]
//! - a single node that is restarted with `-join other` exits: [`cluster`], `a_join_that_is_wrong_is_refused`
//! - `raft/peers.json` gives a cluster new addresses: [`recovery`],
//!   `s27_all_addresses_of_a_cluster_change_at_once_and_settings_stay`
//! - `store.leader` is the same on all nodes, and then /readyz is 200: [`membership`], `a_cluster_knows_its_members`
//! - `store.raft` has state, voter and indexes: [`diagnostics`], `values_are_true`; [`forwarding`], `auto_is_none_...`
//! - `num_join_req`, `num_ignored_joins`, `num_removed_before_joins` count: [`membership`],
//!   `who_joins_again_is_ignored_or_moved`
//! - `num_client_force_new_conn` is 1 after a stale connection: [`forwarding`], `a_stale_connection_is_seen_by_nobody`
//! - `num_restores` counts snapshots that were installed: [`membership`],
//!   `a_late_node_gets_a_snapshot_once_the_log_is_gone`
//! - /nodes shows a dead node; /remove works through any node: [`membership`], `a_node_is_removed_through_any_other`
//! - `redirect` names the leader, also when it has changed: [`forwarding`], `a_redirect_follows_the_leader`;
//!   [`http_cases`], those of the cluster
//! - nodes that join after a /boot get the booted database: [`cluster`], `a_booted_database_reaches_who_joins`
//! - /db/load and /db/backup work through a follower: [`cluster_backups`]
//! - after /snapshot?trailing_logs=1 a new node gets a snapshot: [`membership`], `a_late_node_gets_...`
//! - followers answer reads of each level; without a quorum it is 503, promptly: [`cluster`], `any_node_can_be_asked`,
//!   `the_others_go_on_...`
//! - `freshness` is respected: [`http_cases`], those of the cluster
//! - queued writes work through a follower: [`forwarding`], `queued_writes_...`
//! - nodes join through a follower, join again, and join at another address: [`membership`], `who_joins_again_...`
//! - `-bootstrap-expect` 3 or 5, a fourth node, a full restart, a node that comes back: [`membership`],
//!   `a_cluster_comes_back_...`; [`recovery`], `survivors_...`
//! - `-raft-cluster-remove-shutdown` works on the leader and on a follower: [`membership`],
//!   `a_node_that_leaves_takes_its_vote_along`
//! - a leader checks the credentials of forwarded requests, and of nodes that join: [`auth`]
//! - nodes with TLS talk only to those with the right certificate: [`tls`]
//! - wrong joins are refused: [`cluster`], `a_join_that_is_wrong_...`; [`membership`], `an_address_that_...`,
//!   `a_new_node_without_...`
//! - dead nodes are reaped: [`membership`], `dead_nodes_are_reaped`
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod ailments;
mod database_content;
mod mock_server;
mod prometheus;
mod system_sqlite;
mod tls;

mod alerts;
mod ancestry;
mod api_description;
mod archive;
mod auth;
mod auto_backups;
mod azure_identities;
mod backup_formats;
mod backups;
mod boot;
mod cdc;
mod chinook;
mod client_limits;
mod clients;
mod cluster;
mod cluster_backups;
mod command_line;
#[cfg(target_os = "linux")]
mod containers;
mod damage;
mod data_directory;
#[cfg(target_os = "linux")]
mod deployments;
mod diagnostics;
mod disaster_recovery;
mod drill;
mod dump_cases;
mod dumps;
mod emulated_stores;
mod encryption;
mod extensions;
mod failed_writes;
mod first_day;
mod flags;
mod forwarding;
mod frameworks;
mod google_uploads;
mod health;
mod http_cases;
mod identity;
mod image_extensions;
mod killed_node;
mod libsql;
mod load_text;
mod loads;
mod log;
mod log_names;
mod membership;
mod monitoring;
mod named_points;
mod narrowed_undo;
mod old_data;
mod opened_files;
mod other_sqlite;
mod overload;
mod overview;
mod packaging;
mod paged_bases;
mod parameters;
mod profiles;
mod proxies;
mod queue;
mod random_dumps;
mod random_undo;
mod real_stores;
mod recent_past;
mod recovery;
mod registries;
mod repeated_reads;
mod restore;
mod roles;
mod rolling_restart;
mod rqlite_examples;
mod schedule;
mod shared_stores;
mod slips;
mod standby;
mod store_differences;
mod streams;
mod takeover;
mod takeover_comparison;
mod time_travel;
mod transactions;
mod undo;
mod unequal_flags;
mod unequal_machines;
mod untrusted_input;
mod upgrade;
mod websocket;
mod workbook;
