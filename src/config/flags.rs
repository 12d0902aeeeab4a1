//! The table of all flags of `rqlited`: name, default and help text.

use super::go_flag::Default::{self, Bool, Duration, Int, Text, Uint64};
use rqlite_base::go;

pub struct Flag {
    /// The heading in the help text.
    pub group: &'static str,
    pub name: &'static str,
    pub default: Default,
    pub help: &'static str,
}

const NODE: &str = "Run a node";
const BACKUPS: &str = "Back up and restore";
const CLUSTER: &str = "Form a cluster";
const SECURITY: &str = "Users and TLS";
const WATCHING: &str = "Logs, metrics and changed rows";
const TAKEOVER: &str = "Move from rqlite";
const RARE: &str = "Rarely needed";

/// In the order of the help text.
#[rustfmt::skip]
pub const FLAGS: &[Flag] = &[
    flag(NODE, "http-addr", Text("localhost:4001"), "HTTP server bind address. To enable HTTPS, set X.509 certificate and key"),
    flag(NODE, "http-adv-addr", Text(""), "Advertised HTTP address. If not set, same as HTTP server bind address"),
    flag(NODE, "fk", Bool(false), "Enable SQLite foreign key constraints"),
    flag(NODE, "extensions-path", Text(""), "Comma-delimited list of paths to directories, zipfiles, or tar.gz files containing SQLite extensions"),
    flag(NODE, "mem-limit", Uint64(0), "Memory limit of the node in bytes. If not set, the limit of the machine or container"),
    flag(NODE, "version", Bool(false), "Show version information and exit"),

    flag(BACKUPS, "backup", Text(""), "Back up every write to this STORE, and recover from it if this cluster is new. Give it to all nodes, at every start"),
    flag(BACKUPS, "auto-backup", Text(""), "Only back up to this STORE, and never recover from it"),
    flag(BACKUPS, "auto-restore", Text(""), "Start a new cluster with the database in this STORE, which is only read"),
    flag(BACKUPS, "follow", Text(""), "Run a standby: keep a read-only copy of the database in this STORE up to date, until .promote makes it production"),
    flag(BACKUPS, "follow-delay", Duration(secs(0)), "With -follow: apply each write only when it is this old"),
    flag(BACKUPS, "at", Text(""), "Recovery point for -auto-restore or -restore-from: latest, a time such as 10m (ago), 14:03 or 2026-12-21T14:03:00+01:00 (with a zone, unless this machine is in UTC), a name, TIMELINE/INDEX, or backup for the newest full backup"),
    flag(BACKUPS, "restore-from", Text(""), "Restore the database as of -at from this STORE to the file given in place of the data directory, and exit"),
    flag(BACKUPS, "query", Text(""), "With -restore-from and -at: print the result of this SQL query as of the recovery point, as CSV, instead of restoring a file. Pages are downloaded as they are needed"),
    flag(BACKUPS, "history", Text(""), "List the recovery points in this STORE, and exit"),
    flag(BACKUPS, "prove", Bool(false), "With -history: also replay the log archive between the two newest base backups, and compare the result"),
    flag(BACKUPS, "drill", Text(""), "Rehearse a recovery from this STORE, report its time and the data loss, and exit. The report also goes to the files given in place of the data directory, NAME.json or NAME.prom"),
    flag(BACKUPS, "auto-backup-test", Text(""), "Test whether backups to this STORE work, and exit"),
    flag(BACKUPS, "prune", Text(""), "Remove the timelines that are past their retention from this STORE, and exit"),
    flag(BACKUPS, "dry-run", Bool(false), "With -prune: only list what would be removed"),
    flag(BACKUPS, "recent-past", Duration(secs(3600)), "How long a node keeps overwritten pages and its log on its own disk, for time-travel queries and undo without a log archive. 0s: not at all"),

    flag(CLUSTER, "node-id", Text(""), "Unique ID for node. If not set, set to advertised Raft address"),
    flag(CLUSTER, "raft-addr", Text("localhost:4002"), "Raft communication bind address"),
    flag(CLUSTER, "raft-adv-addr", Text(""), "Advertised Raft communication address. If not set, same as Raft bind address"),
    flag(CLUSTER, "bootstrap-expect", Int(0), "Minimum number of nodes required for a bootstrap"),
    flag(CLUSTER, "join", Text(""), "Comma-delimited list of the Raft addresses of nodes, in host:port form, through which a cluster can be joined"),
    flag(CLUSTER, "join-as", Text(""), "Username in authentication file to join as. If not set, joins anonymously"),
    flag(CLUSTER, "raft-non-voter", Bool(false), "Join as a read replica, which has all data but no vote. A member keeps its role until .promote or .demote changes it"),
    flag(CLUSTER, "disco-mode", Text(""), "Choose clustering discovery mode (consul-kv, etcd-kv, dns, dns-srv)"),
    flag(CLUSTER, "disco-config", Text(""), "Set discovery config, or path to cluster discovery config file"),
    flag(CLUSTER, "disco-key", Text("rqlite"), "Key prefix for cluster discovery service"),

    flag(SECURITY, "auth", Text(""), "Path to the file of users, such as [{\"username\": \"ada\", \"password\": \"secret\", \"perms\": [\"all\"]}]. If not set, no password is needed"),
    flag(SECURITY, "hash-password", Bool(false), "Read a password, print its hash for the authentication file, and exit"),
    flag(SECURITY, "http-cert", Text(""), "Path to HTTPS X.509 certificate"),
    flag(SECURITY, "http-key", Text(""), "Path to HTTPS X.509 private key"),
    flag(SECURITY, "http-ca-cert", Text(""), "Path to X.509 CA certificate for HTTPS"),
    flag(SECURITY, "http-verify-client", Bool(false), "Enable mutual TLS for HTTPS"),
    flag(SECURITY, "http-verify-common-name", Text(""), "Required common name of HTTPS client certificates"),
    flag(SECURITY, "http-allow-origin", Text(""), "Value to set for Access-Control-Allow-Origin HTTP header: an origin such as https://app.example, or *"),
    flag(SECURITY, "http-allow-hosts", Text(""), "Comma-delimited list of additional host names that clients may use for this node, or *. Without -auth, only IP addresses, local names and the node's own names work"),
    flag(SECURITY, "node-cert", Text(""), "Path to X.509 certificate for node-to-node mutual authentication and encryption"),
    flag(SECURITY, "node-key", Text(""), "Path to X.509 private key for node-to-node mutual authentication and encryption"),
    flag(SECURITY, "node-ca-cert", Text(""), "Path to X.509 CA certificate for node-to-node encryption"),
    flag(SECURITY, "node-verify-client", Bool(false), "Enable mutual TLS for node-to-node communication"),
    flag(SECURITY, "node-verify-server-name", Text(""), "Hostname to verify on certificate returned by a node"),
    flag(SECURITY, "node-verify-common-name", Text(""), "Required common name of node-to-node client certificates"),
    flag(SECURITY, "node-no-verify", Bool(false), "Skip verification of any node-node certificate"),

    flag(WATCHING, "log-level", Text("info"), "Minimum log level: error, warn, info, or debug, which logs each request"),
    flag(WATCHING, "log-format", Text("text"), "Format of log lines: text, or json with an object for each line"),
    flag(WATCHING, "log-slow", Duration(secs(0)), "Log statements that take at least this long, with their query plan. If not set, not enabled"),
    flag(WATCHING, "query-log", Text(""), "Log the statements of clients with their arguments: stderr for all of them, or path to a file of settings"),
    flag(WATCHING, "http-pprof", Bool(false), "Serve profiles at /debug/pprof"),
    flag(WATCHING, "cdc-config", Text(""), "Set CDC HTTP endpoint, \"stdout\", or path to CDC config file"),
    flag(WATCHING, "otlp-endpoint", Text(""), "OTLP/gRPC collector address, host:port. Metrics export is off if not set"),
    flag(WATCHING, "otlp-metrics-interval", Duration(secs(30)), "Time between metrics exports"),
    flag(WATCHING, "otlp-insecure", Bool(false), "Connect to the OTLP collector without TLS"),
    flag(WATCHING, "otlp-no-verify", Bool(false), "Skip verification of the OTLP collector's certificate"),
    flag(WATCHING, "otlp-ca-cert", Text(""), "Path to X.509 CA certificate for the OTLP collector"),
    flag(WATCHING, "otlp-cert", Text(""), "Path to X.509 client certificate for the OTLP collector"),
    flag(WATCHING, "otlp-key", Text(""), "Path to X.509 client key for the OTLP collector"),

    flag(TAKEOVER, "check-takeover", Bool(false), "Check the data directory of a stopped rqlite without changing it, say what a start would do, and exit"),
    flag(TAKEOVER, "takeover-from", Text(""), "What a takeover goes on with if rqlite's db.sqlite differs from its log, and nothing shows which is right: file or log"),
    flag(TAKEOVER, "undo-takeover", Bool(false), "Put rqlite's files back into the data directory as they were before the takeover, and exit"),

    flag(RARE, "attest-int", Duration(secs(24 * 3600)), "Period between attestations, which compare the databases of all nodes to find corruption, 0 to disable"),
    flag(RARE, "auto-optimize-int", Duration(secs(24 * 3600)), "Period between automatic 'PRAGMA optimize'"),
    flag(RARE, "auto-vacuum-int", Duration(secs(0)), "Period between automatic VACUUMs. If not set, not enabled"),
    flag(RARE, "bootstrap-expect-timeout", Duration(secs(120)), "Maximum time for bootstrap process"),
    flag(RARE, "cdc-as", Text(""), "Accepted for compatibility with rqlite. Nodes need no user to tell each other which changed rows are delivered"),
    flag(RARE, "cluster-connect-timeout", Duration(secs(30)), "Timeout for initial connection to other nodes"),
    flag(RARE, "compress-snap-transport", Bool(false), "Compress snapshots sent between nodes"),
    flag(RARE, "cpu-profile", Text(""), "Path to file for CPU profiling information"),
    flag(RARE, "db-max-ro-conns", Int(256), "Maximum number of concurrent read-only connections, 0 for no limit"),
    flag(RARE, "join-attempts", Int(5), "Number of join attempts to make"),
    flag(RARE, "join-interval", Duration(secs(3)), "Period between join attempts"),
    flag(RARE, "mem-profile", Text(""), "Path to file for memory profiling information"),
    flag(RARE, "node-max-request-size", Int(0), "Maximum size in bytes of a request that another node forwards to this one. If not set, or below 1, only the limits for clients apply"),
    flag(RARE, "otlp-interval", Duration(secs(0)), "Another name for -otlp-metrics-interval"),
    flag(RARE, "raft-apply-timeout", Duration(secs(10)), "Raft apply timeout"),
    flag(RARE, "raft-cluster-remove-shutdown", Bool(false), "Node removes itself from cluster on graceful shutdown"),
    flag(RARE, "raft-commit-timeout", Duration(go::Duration::from_millis(50)), "Raft commit timeout"),
    flag(RARE, "raft-election-timeout", Duration(secs(1)), "Raft election timeout"),
    flag(RARE, "raft-heartbeat-timeout", Duration(secs(1)), "Raft heartbeat timeout"),
    flag(RARE, "raft-leader-lease-timeout", Duration(secs(0)), "Raft leader lease timeout, 0s for the default of 500ms"),
    flag(RARE, "raft-log-level", Text("WARN"), "Minimum log level for Raft module"),
    flag(RARE, "raft-reap-node-timeout", Duration(secs(0)), "Time after which an unreachable voter will be reaped. If not set, no reaping takes place"),
    flag(RARE, "raft-reap-read-only-node-timeout", Duration(secs(0)), "Time after which an unreachable read replica will be reaped. If not set, no reaping takes place"),
    flag(RARE, "raft-remove-shutdown", Bool(false), "Shutdown Raft if node removed from cluster"),
    flag(RARE, "raft-shutdown-stepdown", Bool(true), "If leader, stepdown before shutting down"),
    flag(RARE, "raft-snap", Uint64(8192), "Number of outstanding log entries which triggers Raft snapshot"),
    flag(RARE, "raft-snap-int", Duration(secs(5)), "Snapshot threshold check interval"),
    flag(RARE, "raft-snap-wal-size", Uint64(4 << 20), "SQLite WAL file size in bytes which triggers Raft snapshot, 0 to disable"),
    flag(RARE, "skip-entry", Text(""), "Comma-delimited list of indexes of log entries to skip without applying them. Set it on all nodes"),
    flag(RARE, "stream-fk", Bool(true), "Hrana streams enforce foreign keys by default, as in libSQL. With false, they follow -fk. If not set, a cluster that exists keeps what it has"),
    flag(RARE, "trace-profile", Text(""), "Path to file for trace profiling information"),
    flag(RARE, "write-lock-idle-timeout", Duration(secs(1)), "How long a transaction may pause while other writes wait, before it loses the write lock"),
    flag(RARE, "write-lock-timeout", Duration(secs(10)), "How long a transaction may keep other writes waiting, before it loses the write lock"),
    flag(RARE, "write-queue-batch-size", Int(128), "QueuedWrites queue batch size"),
    flag(RARE, "write-queue-capacity", Int(1024), "QueuedWrites queue capacity"),
    flag(RARE, "write-queue-retry", Int(-1), "How often a batch of queued writes that was refused is sent again, before it is dropped. Below 0: until it is written"),
    flag(RARE, "write-queue-timeout", Duration(go::Duration::from_millis(50)), "QueuedWrites queue timeout"),
    flag(RARE, "write-queue-tx", Bool(false), "Use a transaction when processing a queued write"),
];

const fn flag(group: &'static str, name: &'static str, default: Default, help: &'static str) -> Flag {
    Flag { group, name, default, help }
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
