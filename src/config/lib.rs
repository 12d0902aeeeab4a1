//! Turns the command line of `rqlited` into a checked [`Config`], or into a message to print.
//!
//! This crate reads no files. A missing file is detected later, when the node opens it.

pub mod exposure;
pub mod flags;
pub mod go_flag;
pub mod help;

mod check;

#[cfg(test)]
mod tests;

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use flags::FLAGS;
use go_flag::{Parsed, Value};

use tokio::sync::Semaphore;

use rqlite_base::go;
use rqlite_base::secret::{self, Secret};
use rqlite_base::version;
use rqlite_cluster as cluster;
use rqlite_cluster::discovery;
use rqlite_cluster::queue;
use rqlite_net::tls;
use rqlite_otlp as otlp;
use rqlite_store::{checkpoint, reap, timing::Timing, write_lock};

/// The configuration of a node. All values have been checked.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// An absolute path.
    pub data_dir: PathBuf,
    /// The address on which the HTTP API listens.
    pub http_addr: String,
    /// The advertised address, at which others reach the HTTP API.
    pub http_adv: String,
    pub raft_addr: String,
    pub raft_adv: String,
    pub node_id: String,

    /// TLS for clients; without it, they use plain HTTP.
    pub http_tls: Option<tls::Options>,
    /// TLS between nodes.
    pub node_tls: Option<tls::Options>,
    /// File of users and their permissions. Without it, everybody may do everything.
    pub auth: Option<PathBuf>,
    /// The user as whom this node joins a cluster.
    pub join_as: Option<String>,
    /// Value of the header `Access-Control-Allow-Origin` in every response.
    pub http_allow_origin: Option<String>,
    /// Additional host names by which clients may address this node. `*` allows every name.
    pub http_allow_hosts: Vec<String>,
    /// Whether `/debug/pprof` is served.
    pub serves_profiles: bool,
    /// Maximum size in bytes of a request that another node forwards; `None`: no limit of its own.
    pub forwarded_bytes_max: Option<usize>,

    /// The cluster's default for foreign key enforcement.
    pub foreign_keys: bool,
    /// Whether Hrana streams enforce foreign keys by default. `None` if `-stream-fk` wasn't given.
    pub stream_foreign_keys: Option<bool>,
    /// Which data a takeover from rqlite uses if rqlite's database file and its log differ, and nothing shows which is
    /// right.
    pub takeover_from: Option<TakeoverFrom>,
    /// How many reads may run at the same time; `None`: no limit.
    pub readers_max: Option<usize>,
    /// Bytes of memory that the node may use. With `None`, the limit of the machine or container applies.
    pub memory: Option<u64>,
    pub write_lock: write_lock::Timeouts,

    pub write_queue: queue::Options,
    pub snapshot: Snapshot,
    /// How long the node keeps the pages that its checkpoints overwrite, for time-travel queries and undo. Zero turns
    /// this off.
    pub recent_past: Duration,
    /// Time between two runs of `PRAGMA optimize`; zero: never.
    pub optimize_interval: Duration,
    pub attest_interval: Duration,
    /// Time between two runs of VACUUM; zero: never.
    pub vacuum_interval: Duration,
    pub raft: Timing,
    pub cluster: cluster::form::Options,
    pub reap: reap::Options,
    pub leave: cluster::leave::Options,
    /// Whether to stop Raft when this node is removed from its cluster.
    pub retires: bool,
    /// Whether snapshots are compressed on their way to other nodes.
    pub compresses_snapshots: bool,
    /// Timeout for connecting to another node.
    pub connect_timeout: Duration,
    pub log: Log,
    /// Indexes of log entries that are never applied.
    pub skipped_entries: Vec<u64>,
    /// The OpenTelemetry collector that gets the metrics.
    pub otlp: Option<otlp::Options>,
    /// Files, directories and archives with SQLite extensions.
    pub extensions: Vec<PathBuf>,
    /// Where change data capture delivers the changed rows: `stdout`, a URL, or the path of a configuration file.
    pub cdc: Option<Secret>,
    /// Configuration file of automatic backups, or the URL or the directory of their store.
    pub auto_backup: Option<PathBuf>,
    /// The same for the backup from which a new cluster starts.
    pub auto_restore: Option<PathBuf>,
    /// Which state of `auto_restore` the cluster starts with.
    pub restore_at: Option<String>,
    /// Whether both come from `-backup`, so that a new cluster starts empty if the store is.
    pub has_backup_flag: bool,
    /// The store that a standby follows, and how far it stays behind.
    pub follow: Option<PathBuf>,
    pub follow_delay: std::time::Duration,
    pub profiles: Profiles,
}

/// Files for profiles, which are written when the process ends.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Profiles {
    pub cpu: Option<PathBuf>,
    pub memory: Option<PathBuf>,
    /// A trace of the node's activity.
    pub trace: Option<PathBuf>,
}

/// The values of `-takeover-from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeoverFrom {
    File,
    Log,
}

/// What is logged, and how.
#[derive(Clone, Debug, PartialEq)]
pub struct Log {
    pub level: tracing::Level,
    /// Log level of Raft, exactly as the user gave it. An unknown level isn't an error.
    pub raft_level: String,
    /// Whether each line is a JSON object.
    pub is_json: bool,
    /// Statements that take at least this long are logged. `None` turns this logging off.
    pub slow: Option<Duration>,
    /// The value of `-query-log`.
    pub queries: Option<String>,
}

/// When a snapshot is due.
#[derive(Clone, Debug, PartialEq)]
pub struct Snapshot {
    /// A snapshot is due when the log has this many entries since the last snapshot.
    pub entries: u64,
    /// A snapshot is also due when the WAL has this many bytes. With `None`, the size of the WAL doesn't matter.
    pub wal_bytes: Option<u64>,
    /// How often both conditions are checked.
    pub interval: Duration,
    /// See [`checkpoint::Options::away_after`].
    pub away_after: Duration,
}

/// What the command line asks the process to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Run(Box<Config>),
    /// Test the automatic backups that this configuration file describes, then exit.
    TestBackup(PathBuf),
    /// List the recovery points in the log archive, then exit. `config` is the configuration file of the automatic
    /// backups.
    ShowHistory {
        config: PathBuf,
        /// Whether to verify first that replaying the log archive reproduces the newest base backup.
        prove: bool,
        extensions: Vec<PathBuf>,
    },
    /// Remove the old timelines from the log archive, then exit. `config` is the configuration file of the automatic
    /// backups.
    Prune {
        config: PathBuf,
        /// Whether to only list what would be removed.
        is_dry_run: bool,
    },
    /// Point-in-time recovery: restore the database as of the recovery point `at` to `file`, then exit.
    Restore {
        config: PathBuf,
        at: String,
        file: PathBuf,
        extensions: Vec<PathBuf>,
    },
    /// Print the result of `sql` as of the recovery point `at`, then exit.
    Query {
        config: PathBuf,
        at: String,
        sql: String,
        extensions: Vec<PathBuf>,
    },
    /// Run a disaster recovery drill: recover the database from the object store, report the result, then exit.
    /// `config` is the configuration file of the automatic backups.
    Drill {
        config: PathBuf,
        /// Files for the report. Their extensions select the format.
        reports: Vec<PathBuf>,
        extensions: Vec<PathBuf>,
    },
    /// Say what a node with this configuration would do with the data directory of rqlite, then exit.
    CheckTakeover(Box<Config>),
    /// Put rqlite's files back into this data directory, then exit.
    UndoTakeover(PathBuf),
    /// Read a password and print its hash, then exit.
    HashPassword,
    /// Print `stdout` and `stderr`, and exit with `code`. Each string is either empty or ends with a line break.
    Exit {
        code: u8,
        stdout: String,
        stderr: String,
    },
}

/// Parses the arguments that follow the program's name. Relative paths are resolved against `cwd`.
///
/// Source: `docs/reference/server.md`; rqlite `cmd/rqlited/flags.go` `Config.Validate`; v10, df4edc42.
pub fn parse(arguments: &[String], cwd: &Path) -> Outcome {
    if arguments.is_empty() {
        let error = "failed to parse command-line flags: missing required argument: DataPath";
        return exit(1, format!("{error}\n{}", help::SHORT_USAGE));
    }

    let defined: Vec<_> = FLAGS.iter().map(|flag| (flag.name, flag.default)).collect();
    let args = match go_flag::parse(&defined, arguments) {
        Ok(parsed) => Arguments(parsed),
        Err(go_flag::Error::Help) => return exit(0, help::usage()),
        Err(error) => return exit(2, help::explain(&error)),
    };
    if args.flag("version") {
        return exit(0, version::line() + "\n");
    }

    if let Err(error) = check::mode(&args) {
        return exit(1, format!("{error}\n"));
    }

    if args.has("auto-backup-test") {
        return Outcome::TestBackup(store(cwd, args.text("auto-backup-test")));
    }

    if args.has("history") {
        let config = store(cwd, args.text("history"));
        let prove = args.flag("prove");
        return Outcome::ShowHistory { config, prove, extensions: extensions(&args, cwd) };
    }

    if args.has("prune") {
        return Outcome::Prune { config: store(cwd, args.text("prune")), is_dry_run: args.flag("dry-run") };
    }

    if args.has("restore-from") {
        let is_query = args.0.given("query").is_some();
        let file = match (args.0.positionals.as_slice(), is_query) {
            ([file], false) => Some(absolute(cwd, file)),
            ([], true) => None,
            (_, true) => {
                return exit(1, "fatal: -query prints its result, and writes no file; put the SQL in quotes\n");
            }
            _ => return exit(1, "fatal: -restore-from needs a file to write the database to, after all flags\n"),
        };
        if !args.has("at") {
            return exit(1, "fatal: -restore-from needs -at; -history lists the recovery points\n");
        }
        let config = store(cwd, args.text("restore-from"));
        let at = args.text("at").into();
        let extensions = extensions(&args, cwd);
        return match file {
            Some(file) => Outcome::Restore { config, at, file, extensions },
            None => Outcome::Query { config, at, sql: args.text("query").into(), extensions },
        };
    }

    if args.has("drill") {
        let files = &args.0.positionals;
        if let Some(file) = files.iter().find(|file| !file.ends_with(".json") && !file.ends_with(".prom")) {
            return exit(
                1,
                format!("fatal: the report of -drill goes to files that end with .json or .prom, not to {file}\n"),
            );
        }
        let reports = files.iter().map(|file| absolute(cwd, file)).collect();
        let config = store(cwd, args.text("drill"));
        let extensions = extensions(&args, cwd);
        return Outcome::Drill { config, reports, extensions };
    }

    if args.flag("hash-password") {
        return Outcome::HashPassword;
    }

    match config(&args, cwd) {
        Ok(config) if args.flag("check-takeover") => Outcome::CheckTakeover(Box::new(config)),
        Ok(config) if args.flag("undo-takeover") => Outcome::UndoTakeover(config.data_dir),
        Ok(config) => Outcome::Run(Box::new(config)),
        Err(error) => exit(1, format!("{error}\n")),
    }
}

fn extensions(args: &Arguments, cwd: &Path) -> Vec<PathBuf> {
    args.text("extensions-path").split(',').filter_map(non_empty).map(|path| absolute(cwd, path)).collect()
}

/// An error that ends the process with exit code 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Error {
    #[error("fatal: {0}")]
    Fatal(String),
    #[error("arguments after data directory ({0}) are not accepted ([{1}])")]
    Surplus(String, String),
    /// Invalid Raft timeouts. rqlite detects them only when it opens the store, and the message is rqlite's.
    #[error("failed to open store: creating the raft system failed: {0}")]
    Raft(String),
}

fn exit(code: u8, stderr: impl Into<String>) -> Outcome {
    Outcome::Exit { code, stdout: String::new(), stderr: stderr.into() }
}

fn config(args: &Arguments, cwd: &Path) -> Result<Config, Error> {
    check::reaping(args)?;
    if let [first, surplus @ ..] = secret::command_line(&args.0.positionals).as_slice()
        && !surplus.is_empty()
    {
        return Err(Error::Surplus(first.clone(), surplus.join(" ")));
    }
    let data_dir = args.0.positionals.first().map_or("", |path| path.trim());
    if data_dir.is_empty() {
        return Err(Error::Fatal("data directory path is required".to_string()));
    }

    check::certificates(args)?;
    let addresses = check::addresses(args)?;
    check::clustering(args, &addresses)?;
    check::telemetry(args)?;
    check::discovery(args)?;
    let raft = check::raft_timing(args)?;
    let skipped_entries = check::skipped_entries(args)?;

    let backup = args.has("backup").then(|| store(cwd, args.text("backup")));
    check::empty_values(args)?;
    check::backup(args)?;
    check::follow(args)?;
    if data_dir.contains("://") {
        return Err(Error::Fatal("the last argument is the data directory; a URL goes after -backup".into()));
    }

    let cluster = cluster::form::Options {
        join: non_empty(args.text("join")).map_or_else(Vec::new, |join| join.split(',').map(str::to_string).collect()),
        join_attempts: u64::try_from(args.int("join-attempts")).unwrap_or(0),
        join_interval: args.duration("join-interval").to_std(),
        expect: usize::try_from(args.int("bootstrap-expect")).unwrap_or(0),
        expect_timeout: args.duration("bootstrap-expect-timeout").to_std(),
        voter: !args.flag("raft-non-voter"),
        discovery: discovery(args, &addresses, cwd),
    };
    let check::Addresses { http_addr, http_adv, raft_addr, raft_adv } = addresses;
    let node_id = non_empty(args.text("node-id")).unwrap_or(&raft_adv).to_string();
    let hosts = args.text("http-allow-hosts").split(',').map(str::trim);
    Ok(Config {
        data_dir: absolute(cwd, data_dir),
        http_addr,
        http_adv,
        raft_addr,
        raft_adv,
        node_id,
        http_tls: tls(args, "http"),
        node_tls: tls(args, "node").map(|tls| tls::Options {
            no_verify: args.flag("node-no-verify"),
            server_name: args.optional("node-verify-server-name"),
            ..tls
        }),
        auth: args.optional("auth"),
        join_as: args.optional("join-as"),
        http_allow_origin: check::allowed_origin(args)?,
        http_allow_hosts: hosts.filter_map(non_empty).map(String::from).collect(),
        serves_profiles: args.flag("http-pprof"),
        forwarded_bytes_max: usize::try_from(args.int("node-max-request-size")).ok().filter(|max| *max > 0),
        foreign_keys: args.flag("fk"),
        stream_foreign_keys: args.given_flag("stream-fk"),
        takeover_from: check::takeover_source(args)?,
        readers_max: usize::try_from(args.int("db-max-ro-conns")).ok().filter(|max| *max > 0),
        memory: check::memory(args)?,
        write_lock: write_lock::Timeouts {
            idle: args.duration("write-lock-idle-timeout").to_std(),
            hold: args.duration("write-lock-timeout").to_std(),
        },
        write_queue: queue::Options {
            capacity: at_least_one(args.int("write-queue-capacity")).min(Semaphore::MAX_PERMITS),
            batch_size: at_least_one(args.int("write-queue-batch-size")),
            timeout: args.duration("write-queue-timeout").to_std(),
            transaction: args.flag("write-queue-tx"),
            retries: u64::try_from(args.int("write-queue-retry")).ok(),
        },
        snapshot: Snapshot {
            entries: Some(args.uint("raft-snap")).filter(|entries| *entries > 0).unwrap_or(8192),
            wal_bytes: Some(args.uint("raft-snap-wal-size")).filter(|bytes| *bytes > 0),
            interval: args.duration("raft-snap-int").to_std(),
            away_after: checkpoint::AWAY_AFTER,
        },
        optimize_interval: args.duration("auto-optimize-int").to_std(),
        attest_interval: args.duration("attest-int").to_std(),
        vacuum_interval: args.duration("auto-vacuum-int").to_std(),
        raft,
        cluster,
        reap: reap::Options {
            voters: args.duration("raft-reap-node-timeout").to_std(),
            others: args.duration("raft-reap-read-only-node-timeout").to_std(),
        },
        leave: cluster::leave::Options {
            remove: args.flag("raft-cluster-remove-shutdown"),
            step_down: args.flag("raft-shutdown-stepdown"),
        },
        retires: args.flag("raft-remove-shutdown"),
        compresses_snapshots: args.flag("compress-snap-transport"),
        connect_timeout: args.duration("cluster-connect-timeout").to_std(),
        log: Log {
            level: check::log_level(args)?,
            raft_level: args.text("raft-log-level").to_string(),
            is_json: args.text("log-format") == "json",
            slow: args.duration("log-slow").positive(),
            queries: args.optional("query-log"),
        },
        skipped_entries,
        otlp: non_empty(args.text("otlp-endpoint")).map(|endpoint| otlp::Options {
            endpoint: endpoint.into(),
            interval: args.duration(check::export_interval_flag(args)).to_std(),
            insecure: args.flag("otlp-insecure"),
            no_verify: args.flag("otlp-no-verify"),
            authorities: args.optional("otlp-ca-cert"),
            certificate: args.optional("otlp-cert"),
            key: args.optional("otlp-key"),
        }),
        extensions: extensions(args, cwd),
        recent_past: args.duration("recent-past").to_std(),
        cdc: args.optional("cdc-config"),
        auto_backup: backup.clone().or(args.optional("auto-backup")),
        // Only a leader restores, and a read replica never leads.
        auto_restore: backup.filter(|_| !args.flag("raft-non-voter")).or(args.optional("auto-restore")),
        restore_at: args.optional("at"),
        has_backup_flag: args.has("backup"),
        follow: args.has("follow").then(|| store(cwd, args.text("follow"))),
        follow_delay: args.duration("follow-delay").to_std(),
        profiles: Profiles {
            cpu: args.optional("cpu-profile"),
            memory: args.optional("mem-profile"),
            trace: args.optional("trace-profile"),
        },
    })
}

/// Returns the TLS options of a port. `port` is the prefix of the flags' names: `http` or `node`.
fn tls(args: &Arguments, port: &str) -> Option<tls::Options> {
    let text = |name: &str| non_empty(args.text(&format!("{port}-{name}")));
    Some(tls::Options {
        certificate: text("cert")?.into(),
        key: text("key")?.into(),
        authorities: text("ca-cert").map(PathBuf::from),
        verify_client: args.flag(&format!("{port}-verify-client")),
        common_name: text("verify-common-name").map(String::from),
        no_verify: false,
        server_name: None,
    })
}

fn discovery(args: &Arguments, addresses: &check::Addresses, cwd: &Path) -> Option<discovery::Options> {
    let mode = match args.text("disco-mode") {
        "dns" => discovery::Mode::Dns,
        "dns-srv" => discovery::Mode::DnsSrv,
        "consul-kv" => discovery::Mode::Consul,
        "etcd-kv" => discovery::Mode::Etcd,
        _ => return None,
    };
    let config = args.text("disco-config");
    let file = Secret::new(absolute(cwd, config));
    let port = go::split_host_port(&addresses.raft_addr).and_then(|(_, port)| port.parse().ok()).unwrap_or(0);
    Some(discovery::Options { mode, config: config.into(), file, key: args.text("disco-key").to_string(), port })
}

/// Returns the value of a flag that names a store: a URL as it is, or an absolute path.
fn store(cwd: &Path, given: &str) -> PathBuf {
    if given.contains("://") { given.into() } else { absolute(cwd, given) }
}

/// Returns the absolute path, without `.` and `..`. As in Go's `filepath.Abs`, the processing is purely lexical:
/// symbolic links aren't resolved.
fn absolute(cwd: &Path, path: &str) -> PathBuf {
    let mut absolute = PathBuf::new();
    for component in cwd.join(path).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => drop(absolute.pop()),
            other => absolute.push(other),
        }
    }
    absolute
}

fn at_least_one(count: i64) -> usize {
    usize::try_from(count).unwrap_or(0).max(1)
}

fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

/// Looks up flags by name. A flag that wasn't given has its default value.
struct Arguments(Parsed);

impl Arguments {
    fn value(&self, name: &str) -> Value {
        let flag = FLAGS.iter().find(|flag| flag.name == name).unwrap_or_else(|| panic!("no flag is called -{name}"));
        self.0.given(name).cloned().unwrap_or_else(|| flag.default.value())
    }

    fn flag(&self, name: &str) -> bool {
        match self.value(name) {
            Value::Bool(bool) => bool,
            other => panic!("flag -{name} has another type: {other:?}"),
        }
    }

    /// Returns the value of a boolean flag, or `None` if the flag wasn't given.
    fn given_flag(&self, name: &str) -> Option<bool> {
        self.0.given(name).map(|_| self.flag(name))
    }

    fn int(&self, name: &str) -> i64 {
        match self.value(name) {
            Value::Int(int) => int,
            other => panic!("flag -{name} has another type: {other:?}"),
        }
    }

    fn uint(&self, name: &str) -> u64 {
        match self.value(name) {
            Value::Uint64(uint) => uint,
            other => panic!("flag -{name} has another type: {other:?}"),
        }
    }

    fn duration(&self, name: &str) -> go::Duration {
        match self.value(name) {
            Value::Duration(duration) => duration,
            other => panic!("flag -{name} has another type: {other:?}"),
        }
    }

    /// Returns the value of a string flag, or its default if the flag wasn't given.
    fn text(&self, name: &str) -> &str {
        match self.0.given(name) {
            Some(Value::Text(text)) => text,
            Some(other) => panic!("flag -{name} has another type: {other:?}"),
            None => match FLAGS.iter().find(|flag| flag.name == name).map(|flag| flag.default) {
                Some(go_flag::Default::Text(text)) => text,
                other => panic!("flag -{name} has another type: {other:?}"),
            },
        }
    }

    /// Returns the value of a string flag as a `T`, or `None` if the value is empty.
    fn optional<T: for<'a> From<&'a str>>(&self, name: &str) -> Option<T> {
        non_empty(self.text(name)).map(T::from)
    }

    fn has(&self, name: &str) -> bool {
        !self.text(name).is_empty()
    }
}
