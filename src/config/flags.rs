//! The table of all flags of `rqlited`: name, default and help text.

use super::go_flag::Default::{self, Bool, Duration, Int, Text, Uint64};
use rqlite_base::go;

pub struct Flag {
    pub name: &'static str,
    pub default: Default,
    pub help: &'static str,
}

#[rustfmt::skip]
pub const FLAGS: &[Flag] = &[
    flag("version", Bool(false), "Show version information and exit"),
    flag("extensions-path", Text(""), "Comma-delimited list of paths to directories, zipfiles, or tar.gz files containing SQLite extensions"),
    flag("cdc-config", Text(""), "Set CDC HTTP endpoint, \"stdout\", or path to CDC config file"),
    flag("otlp-endpoint", Text(""), "OTLP/gRPC collector address, host:port. Metrics export is off if not set"),
    flag("otlp-interval", Duration(secs(30)), "Time between metrics exports"),
    flag("otlp-insecure", Bool(false), "Connect to the OTLP collector without TLS"),
    flag("otlp-no-verify", Bool(false), "Skip verification of the OTLP collector's certificate"),
    flag("otlp-ca-cert", Text(""), "Path to X.509 CA certificate for the OTLP collector"),
    flag("otlp-cert", Text(""), "Path to X.509 client certificate for the OTLP collector"),
    flag("otlp-key", Text(""), "Path to X.509 client key for the OTLP collector"),
    flag("http-addr", Text("localhost:4001"), "HTTP server bind address. To enable HTTPS, set X.509 certificate and key"),
    flag("http-adv-addr", Text(""), "Advertised HTTP address. If not set, same as HTTP server bind address"),
    flag("http-allow-origin", Text(""), "Value to set for Access-Control-Allow-Origin HTTP header"),
    flag("http-allow-hosts", Text(""), "Comma-delimited list of additional host names that clients may use for this node, or *. Without -auth, only IP addresses, local names and the node's own names work. Not in rqlite"),
    flag("auth", Text(""), "Path to authentication and authorization file. If not set, not enabled"),
    flag("auto-backup", Text(""), "Path to automatic backup configuration file. If not set, not enabled"),
    flag("auto-restore", Text(""), "Path to automatic restore configuration file. If not set, not enabled"),
    flag("http-ca-cert", Text(""), "Path to X.509 CA certificate for HTTPS"),
    flag("http-cert", Text(""), "Path to HTTPS X.509 certificate"),
    flag("http-key", Text(""), "Path to HTTPS X.509 private key"),
    flag("http-verify-client", Bool(false), "Enable mutual TLS for HTTPS"),
    flag("http-verify-common-name", Text(""), "Required common name of HTTPS client certificates"),
    flag("node-ca-cert", Text(""), "Path to X.509 CA certificate for node-to-node encryption"),
    flag("node-cert", Text(""), "Path to X.509 certificate for node-to-node mutual authentication and encryption"),
    flag("node-key", Text(""), "Path to X.509 private key for node-to-node mutual authentication and encryption"),
    flag("node-no-verify", Bool(false), "Skip verification of any node-node certificate"),
    flag("node-verify-client", Bool(false), "Enable mutual TLS for node-to-node communication"),
    flag("node-verify-server-name", Text(""), "Hostname to verify on certificate returned by a node"),
    flag("node-verify-common-name", Text(""), "Required common name of node-to-node client certificates"),
    flag("node-id", Text(""), "Unique ID for node. If not set, set to advertised Raft address"),
    flag("compress-snap-transport", Bool(false), "Compress snapshots sent between nodes"),
    flag("raft-addr", Text("localhost:4002"), "Raft communication bind address"),
    flag("raft-adv-addr", Text(""), "Advertised Raft communication address. If not set, same as Raft bind address"),
    flag("join", Text(""), "Comma-delimited list of nodes, in host:port form, through which a cluster can be joined"),
    flag("join-attempts", Int(5), "Number of join attempts to make"),
    flag("join-interval", Duration(secs(3)), "Period between join attempts"),
    flag("join-as", Text(""), "Username in authentication file to join as. If not set, joins anonymously"),
    flag("bootstrap-expect", Int(0), "Minimum number of nodes required for a bootstrap"),
    flag("bootstrap-expect-timeout", Duration(secs(120)), "Maximum time for bootstrap process"),
    flag("disco-mode", Text(""), "Choose clustering discovery mode (consul-kv, etcd-kv, dns, dns-srv)"),
    flag("disco-key", Text("rqlite"), "Key prefix for cluster discovery service"),
    flag("disco-config", Text(""), "Set discovery config, or path to cluster discovery config file"),
    flag("fk", Bool(false), "Enable SQLite foreign key constraints"),
    flag("stream-fk", Bool(true), "Hrana streams enforce foreign keys by default, as in libSQL. With false, they follow -fk. If not set, a cluster that exists keeps what it has. Not in rqlite"),
    flag("db-max-ro-conns", Int(256), "Maximum number of concurrent read-only connections, 0 for no limit"),
    flag("auto-vacuum-int", Duration(secs(0)), "Period between automatic VACUUMs. If not set, not enabled"),
    flag("auto-optimize-int", Duration(secs(24 * 3600)), "Period between automatic 'PRAGMA optimize'"),
    flag("attest-int", Duration(secs(24 * 3600)), "Period between attestations, which compare the databases of all nodes to find corruption, 0 to disable. Not in rqlite"),
    flag("raft-log-level", Text("WARN"), "Minimum log level for Raft module"),
    flag("raft-non-voter", Bool(false), "Configure as non-voting node"),
    flag("raft-snap", Uint64(8192), "Number of outstanding log entries which triggers Raft snapshot"),
    flag("raft-snap-wal-size", Uint64(4 << 20), "SQLite WAL file size in bytes which triggers Raft snapshot, 0 to disable"),
    flag("raft-snap-int", Duration(secs(10)), "Snapshot threshold check interval"),
    flag("raft-leader-lease-timeout", Duration(secs(0)), "Raft leader lease timeout, 0s for the default of 500ms"),
    flag("raft-heartbeat-timeout", Duration(secs(1)), "Raft heartbeat timeout"),
    flag("raft-election-timeout", Duration(secs(1)), "Raft election timeout"),
    flag("raft-commit-timeout", Duration(go::Duration::from_millis(50)), "Raft commit timeout"),
    flag("raft-apply-timeout", Duration(secs(10)), "Raft apply timeout"),
    flag("raft-remove-shutdown", Bool(false), "Shutdown Raft if node removed from cluster"),
    flag("raft-cluster-remove-shutdown", Bool(false), "Node removes itself from cluster on graceful shutdown"),
    flag("raft-shutdown-stepdown", Bool(true), "If leader, stepdown before shutting down"),
    flag("raft-reap-node-timeout", Duration(secs(0)), "Time after which a non-reachable voting node will be reaped. If not set, no reaping takes place"),
    flag("raft-reap-read-only-node-timeout", Duration(secs(0)), "Time after which a non-reachable non-voting node will be reaped. If not set, no reaping takes place"),
    flag("cluster-connect-timeout", Duration(secs(30)), "Timeout for initial connection to other nodes"),
    flag("write-lock-idle-timeout", Duration(secs(1)), "How long a transaction may pause while other writes wait, before it loses the write lock. Not in rqlite"),
    flag("write-lock-timeout", Duration(secs(10)), "How long a transaction may keep other writes waiting, before it loses the write lock. Not in rqlite"),
    flag("write-queue-capacity", Int(1024), "QueuedWrites queue capacity"),
    flag("write-queue-batch-size", Int(128), "QueuedWrites queue batch size"),
    flag("write-queue-timeout", Duration(go::Duration::from_millis(50)), "QueuedWrites queue timeout"),
    flag("write-queue-tx", Bool(false), "Use a transaction when processing a queued write"),
    flag("cpu-profile", Text(""), "Path to file for CPU profiling information"),
    flag("mem-limit", Uint64(0), "Memory limit of the node in bytes. If not set, the limit of the machine or container. Not in rqlite"),
    flag("mem-profile", Text(""), "Path to file for memory profiling information"),
    flag("trace-profile", Text(""), "Path to file for trace profiling information"),
    flag("auto-backup-test", Text(""), "Test the store and the settings in this automatic backup configuration file, and exit. Not in rqlite"),
    flag("history", Text(""), "List the recovery points in the log archive that this automatic backup configuration file names, and exit. Not in rqlite"),
    flag("prove", Bool(false), "With -history: also replay the log archive between the two newest base backups, and compare the result. Not in rqlite"),
    flag("prune", Text(""), "Remove the timelines that ended more than history.keep ago from the store that this automatic backup configuration file names, and exit. Not in rqlite"),
    flag("dry-run", Bool(false), "With -prune: only list what would be removed. Not in rqlite"),
    flag("restore-from", Text(""), "Point-in-time recovery: restore the database from the store that this automatic backup configuration file names to the file given in place of the data directory, and exit. Not in rqlite"),
    flag("at", Text(""), "Recovery point for -restore-from: latest, backup for the newest full backup, a time such as 2026-12-21T14:03:00Z, the name of a recovery point, or TIMELINE/INDEX as -history lists it. Not in rqlite"),
    flag("query", Text(""), "With -restore-from and -at: print the result of this SQL query as of the recovery point, as CSV, instead of restoring a file. Pages are downloaded as they are needed. Not in rqlite"),
    flag("recent-past", Duration(secs(3600)), "How long a node keeps overwritten pages and its log on its own disk, for time-travel queries and undo without a log archive. 0s: not at all. Not in rqlite"),
    flag("drill", Text(""), "Disaster recovery drill: restore temporary nodes from the store that this automatic backup configuration file names, report the recovery time and the data loss, and exit. The report also goes to the files given in place of the data directory, NAME.json or NAME.prom. Not in rqlite"),
    flag("check-takeover", Bool(false), "Check the data directory of a stopped rqlite without changing it, say what a start would do, and exit. Not in rqlite"),
    flag("takeover-from", Text(""), "What a takeover goes on with if rqlite's db.sqlite differs from its log, and nothing shows which is right: file or log. Not in rqlite"),
    flag("undo-takeover", Bool(false), "Put rqlite's files back into the data directory as they were before the takeover, and exit. Not in rqlite"),
    flag("hash-password", Bool(false), "Read a password, print its hash for the authentication file, and exit. Not in rqlite"),
    flag("log-level", Text("info"), "Minimum log level: error, warn, info, or debug, which logs each request. Not in rqlite"),
    flag("log-format", Text("text"), "Format of log lines: text, or json with an object for each line. Not in rqlite"),
    flag("log-slow", Duration(secs(0)), "Log statements that take at least this long, with their query plan. If not set, not enabled. Not in rqlite"),
    flag("skip-entry", Text(""), "Comma-delimited list of indexes of log entries to skip without applying them. Set it on all nodes. Not in rqlite"),
];

const fn flag(name: &'static str, default: Default, help: &'static str) -> Flag {
    Flag { name, default, help }
}

const fn secs(secs: i64) -> go::Duration {
    go::Duration::from_secs(secs)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::FLAGS;

    #[test]
    fn names_are_unique() {
        assert_eq!(FLAGS.iter().map(|flag| flag.name).collect::<BTreeSet<_>>().len(), FLAGS.len());
    }
}
