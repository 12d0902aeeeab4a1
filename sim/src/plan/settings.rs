//! The flags and settings that a seed draws. Each keeps its default in most runs. The test at the end of this file
//! lists the flags and settings that no run uses, with the reasons.

use crate::random::Random;

/// The file for `-auth`.
pub const USERS: &str = "/users.json";

/// Flags, each with the values other than its default that a seed can draw. Raft's timeouts aren't here, because they
/// are drawn together (`Options::with_timing`).
pub const FLAGS: &[(&str, &[&str])] = &[
    ("-attest-int", &["20s", "20s", "0s"]),
    ("-auth", &[USERS]),
    ("-auto-optimize-int", &["7s"]),
    ("-auto-vacuum-int", &["9s"]),
    ("-cluster-connect-timeout", &["3s"]),
    ("-compress-snap-transport", &["true"]),
    ("-db-max-ro-conns", &["0", "16"]),
    ("-fk", &["true"]),
    ("-log-slow", &["1ms"]),
    ("-mem-limit", &["1073741824"]),
    ("-raft-cluster-remove-shutdown", &["true"]),
    ("-raft-reap-read-only-node-timeout", &["2s", "6s"]),
    ("-raft-remove-shutdown", &["true"]),
    ("-raft-shutdown-stepdown", &["false"]),
    ("-recent-past", &["0s", "3s"]),
    ("-stream-fk", &["false"]),
    ("-write-lock-idle-timeout", &["100ms", "3s"]),
    ("-write-lock-timeout", &["1s"]),
    ("-write-queue-batch-size", &["1", "3"]),
    ("-write-queue-capacity", &["8"]),
    ("-write-queue-timeout", &["5ms", "300ms"]),
    ("-write-queue-tx", &["true"]),
];

/// Flags that only read replicas get. They make a node leave the cluster when it stops, and the last voters to leave
/// could not join again.
pub const ONLY_FOR_REPLICAS: [&str; 2] = ["-raft-cluster-remove-shutdown", "-raft-remove-shutdown"];

/// The keys in the file of `-cdc-config`, each with the values other than its default that a seed can draw, as JSON.
pub const DELIVERY: &[(&str, &[&str])] = &[
    ("high_watermark_interval", &[r#""100ms""#, r#""10s""#]),
    ("max_batch_delay", &[r#""10ms""#, r#""2s""#]),
    ("max_batch_size", &["1", "100"]),
    ("service_id", &[r#""shop""#]),
    ("transmit_max_backoff", &[r#""2s""#]),
    ("transmit_min_backoff", &[r#""100ms""#]),
    ("transmit_retry_policy", &["1"]),
    ("transmit_timeout", &[r#""1s""#]),
];

/// Returns a third of the settings in `table`, each with one of its values.
pub fn draw(table: &[(&'static str, &[&'static str])], random: &Random) -> Vec<(&'static str, &'static str)> {
    let draw = |(name, values): &(&'static str, &[&'static str])| {
        let mut random = random.fork(name);
        random.chance(1, 3).then(|| (*name, values[random.below(values.len() as u64) as usize]))
    };
    table.iter().filter_map(draw).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The flags and settings that runs use, but that don't come from the tables above.
    const DRAWN_ELSEWHERE: &str = "
        -auto-backup -auto-restore -bootstrap-expect -cdc-config -disco-mode -http-addr -http-adv-addr -join -join-as -join-attempts
        -follow -follow-delay -join-interval -node-ca-cert -node-cert -node-id -node-key -node-verify-client -node-verify-server-name -raft-addr
        -raft-adv-addr -raft-apply-timeout -raft-commit-timeout -raft-election-timeout -raft-heartbeat-timeout
        -raft-leader-lease-timeout -raft-non-voter -raft-snap -raft-snap-int -raft-snap-wal-size
        version type sub interval history history.every history.base_every history.keep history.keep_hourly history.renew_after
        no_compress vacuum timestamp keep verify adopt encrypt_to decrypt_with at latest timeout endpoint";

    /// The flags and settings that no run uses, with the reasons.
    const NOT_DRAWN: &[(&str, &str)] = &[
        (
            "-at -auto-backup-test -check-takeover -drill -dry-run -hash-password -history -prove -prune -query -restore-from \
             -undo-takeover -version",
            "commands that start no node; the final checks call the code of -history, -prove and -restore-from",
        ),
        (
            "-cpu-profile -mem-profile -trace-profile -log-format -log-level -raft-log-level -extensions-path",
            "they belong to the process, which all simulated nodes share",
        ),
        (
            "-otlp-ca-cert -otlp-cert -otlp-endpoint -otlp-insecure -otlp-interval -otlp-key -otlp-metrics-interval \
             -otlp-no-verify",
            "they only export metrics",
        ),
        (
            "-http-allow-hosts -http-allow-origin -http-ca-cert -http-cert -http-key -http-verify-client -http-verify-common-name \
             -node-no-verify -node-verify-common-name tls",
            "they decide who may connect, and nothing after that",
        ),
        ("-http-pprof -query-log", "they only show what a node does"),
        ("-cdc-as", "it has no effect"),
        ("-node-max-request-size", "it only refuses requests, before anything is done"),
        ("-backup", "it stands for -auto-backup and -auto-restore with if_exists"),
        ("-takeover-from", "it gives up a guarantee that every run checks"),
        ("-disco-config -disco-key", "there is no simulated Consul or etcd"),
        ("-bootstrap-expect-timeout", "a node that reaches it only ends"),
        (
            "-raft-reap-node-timeout",
            "a cluster that has reaped all but one voter refuses to be joined by that one's flags",
        ),
        (
            "-skip-entry -write-queue-retry continue_on_failure transmit_max_retries max_disk_bytes",
            "they give up data, so no model applies",
        ),
        ("row_ids_only table_filter", "the model needs all rows to check the changes"),
        (
            "history.keep_daily history.keep_weekly history.keep_monthly history.keep_yearly",
            "like keep_hourly, for periods that no run lasts",
        ),
        ("bandwidth", "a run uploads too little to reach a useful limit; `sim/tests/it/bandwidth.rs` tests it"),
        ("if_exists", "it matters only if the store is empty, and a run recovers only from a store that has a backup"),
        ("copy", "no run copies its store; `tests/it/disaster_recovery/manifest.rs` does"),
        ("cluster", "no disaster hits a cluster that has a neighbour"),
    ];

    /// Returns the names in the first column of the tables between two headings of a page.
    fn documented(page: &'static str, from: &str, to: &str) -> impl Iterator<Item = &'static str> {
        let section = page.split_once(from).unwrap().1.split_once(to).unwrap().0;
        let cells =
            section.lines().filter(|line| line.starts_with("| `")).map(|line| line.split(" | ").next().unwrap());
        cells.flat_map(|cell| cell.split('`').skip(1).step_by(2))
    }

    #[test]
    fn every_flag_and_setting_is_drawn_or_has_a_reason() {
        let flags = documented(include_str!("../../../docs/reference/flags.md"), "# Flags", "\n## ");
        let backups =
            documented(include_str!("../../../docs/reference/backup-settings.md"), "## Settings", "## Stores");
        let changes = documented(include_str!("../../../docs/reference/server.md"), "## Change data", "\n## ");
        let others = NOT_DRAWN.iter().map(|(names, _)| *names).chain([DRAWN_ELSEWHERE]).flat_map(str::split_whitespace);
        let known: BTreeSet<&str> = FLAGS.iter().chain(DELIVERY).map(|(name, _)| *name).chain(others).collect();
        let all: BTreeSet<&str> = flags.chain(backups).chain(changes).collect();
        assert_eq!(all.symmetric_difference(&known).collect::<Vec<_>>(), Vec::<&&str>::new());
    }

    /// With `-write-queue-tx`, a failing statement also rolls back the queued writes of other clients. The clients have
    /// to know of the flag, so that they queue only statements that succeed.
    #[test]
    fn the_clients_of_every_cluster_know_whether_its_queue_has_transactions() {
        let drawn = (0..200).map(crate::plan::options::Options::draw);
        for options in drawn.flat_map(|options| [options.neighbour(), Some(options.successor())]).flatten() {
            assert_eq!(options.workload.queue_is_transaction, options.has_flag("-write-queue-tx"), "{}", options.seed);
        }
    }
}
