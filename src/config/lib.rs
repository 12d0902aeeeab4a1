//! Turns the command line of `rqlited` into a checked [`Config`], or into a message to print.
//!
//! This crate reads no files. A missing file is detected later, when the node opens it.

pub mod doors;
pub mod flags;
pub mod go_flag;
pub mod help;

mod check;

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use flags::FLAGS;
use go_flag::{Parsed, Value};

use tokio::sync::Semaphore;

use rqlite_base::go;
use rqlite_base::secret::Secret;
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
    /// Configuration file of automatic backups.
    pub auto_backup: Option<PathBuf>,
    /// Configuration file that names the backup from which a new cluster starts.
    pub auto_restore: Option<PathBuf>,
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
        return exit(1, "failed to parse command-line flags: missing required argument: DataPath\n");
    }

    let defined: Vec<_> = FLAGS.iter().map(|flag| (flag.name, flag.default)).collect();
    let args = match go_flag::parse(&defined, arguments) {
        Ok(parsed) => Arguments(parsed),
        Err(go_flag::Error::Help) => return exit(0, help::usage()),
        // The list of flags is longer than a screen and scrolls the error out of view, so the error is repeated below
        // the list.
        Err(error) => return exit(2, format!("{error}\n{}\n{}\n", help::usage(), help::explain(&error))),
    };
    if args.flag("version") {
        return exit(0, version::line() + "\n");
    }

    if let Err(error) = check::mode(&args) {
        return exit(1, format!("{error}\n"));
    }

    if args.has("auto-backup-test") {
        return Outcome::TestBackup(absolute(cwd, args.text("auto-backup-test")));
    }

    if args.has("history") {
        let config = absolute(cwd, args.text("history"));
        let prove = args.flag("prove");
        return Outcome::ShowHistory { config, prove, extensions: extensions(&args, cwd) };
    }

    if args.has("prune") {
        return Outcome::Prune { config: absolute(cwd, args.text("prune")), is_dry_run: args.flag("dry-run") };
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
        let config = absolute(cwd, args.text("restore-from"));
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
        let config = absolute(cwd, args.text("drill"));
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
    if let [first, surplus @ ..] = args.0.positionals.as_slice()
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
        http_allow_origin: args.optional("http-allow-origin"),
        http_allow_hosts: hosts.filter_map(non_empty).map(String::from).collect(),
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
        },
        skipped_entries,
        otlp: non_empty(args.text("otlp-endpoint")).map(|endpoint| otlp::Options {
            endpoint: endpoint.into(),
            interval: args.duration("otlp-interval").to_std(),
            insecure: args.flag("otlp-insecure"),
            no_verify: args.flag("otlp-no-verify"),
            authorities: args.optional("otlp-ca-cert"),
            certificate: args.optional("otlp-cert"),
            key: args.optional("otlp-key"),
        }),
        extensions: extensions(args, cwd),
        recent_past: args.duration("recent-past").to_std(),
        cdc: args.optional("cdc-config"),
        auto_backup: args.optional("auto-backup"),
        auto_restore: args.optional("auto-restore"),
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
    let (config, file) = (config.into(), Secret::new(absolute(cwd, config)));
    let port = go::split_host_port(&addresses.raft_addr).and_then(|(_, port)| port.parse().ok()).unwrap_or(0);
    Some(discovery::Options { mode, config, file, key: args.text("disco-key").to_string(), port })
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

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use super::{Config, Log, Outcome, Profiles, Snapshot, Timing, discovery, parse};

    #[test]
    fn a_bare_directory_gets_the_defaults() {
        let want = Config {
            recent_past: Duration::from_secs(3600),
            data_dir: "/home/user/node.1".into(),
            http_addr: "localhost:4001".into(),
            http_adv: "localhost:4001".into(),
            raft_addr: "localhost:4002".into(),
            raft_adv: "localhost:4002".into(),
            node_id: "localhost:4002".into(),
            http_tls: None,
            node_tls: None,
            auth: None,
            join_as: None,
            http_allow_origin: None,
            http_allow_hosts: Vec::new(),
            foreign_keys: false,
            stream_foreign_keys: None,
            takeover_from: None,
            readers_max: Some(256),
            memory: None,
            write_lock: Default::default(),
            write_queue: rqlite_cluster::queue::Options {
                capacity: 1024,
                batch_size: 128,
                timeout: Duration::from_millis(50),
                transaction: false,
            },
            snapshot: Snapshot {
                entries: 8192,
                wal_bytes: Some(4_194_304),
                interval: Duration::from_secs(10),
                away_after: Duration::from_secs(30),
            },
            optimize_interval: Duration::from_secs(24 * 3600),
            attest_interval: Duration::from_secs(24 * 3600),
            vacuum_interval: Duration::ZERO,
            raft: Timing {
                heartbeat_timeout: Duration::from_secs(1),
                election_timeout: Duration::from_secs(1),
                leader_lease_timeout: Duration::from_millis(500),
                commit_timeout: Duration::from_millis(50),
                apply_timeout: Duration::from_secs(10),
            },
            cluster: rqlite_cluster::form::Options {
                join: Vec::new(),
                join_attempts: 5,
                join_interval: Duration::from_secs(3),
                expect: 0,
                expect_timeout: Duration::from_secs(120),
                voter: true,
                discovery: None,
            },
            reap: Default::default(),
            leave: rqlite_cluster::leave::Options { remove: false, step_down: true },
            retires: false,
            compresses_snapshots: false,
            connect_timeout: Duration::from_secs(30),
            log: Log { level: tracing::Level::INFO, raft_level: "WARN".into(), is_json: false, slow: None },
            skipped_entries: Vec::new(),
            otlp: None,
            extensions: Vec::new(),
            cdc: None,
            auto_backup: None,
            auto_restore: None,
            profiles: Profiles::default(),
        };
        assert_eq!(config("node.1"), want);
    }

    #[test]
    fn the_line_that_tools_start_nodes_with_is_taken() {
        let config = config(
            "-node-id 1 -http-addr 0.0.0.0:5001 -bootstrap-expect 0 -raft-addr 0.0.0.0:5002 -raft-adv-addr localhost:5002 \
             -raft-snap 100 -raft-snap-int 100ms -raft-cluster-remove-shutdown=false -raft-non-voter=false \
             -http-adv-addr localhost:5001 -join-interval 1s -raft-log-level INFO /data",
        );
        assert_eq!((config.http_addr.as_str(), config.http_adv.as_str()), ("0.0.0.0:5001", "localhost:5001"));
        assert_eq!((config.raft_addr.as_str(), config.raft_adv.as_str()), ("0.0.0.0:5002", "localhost:5002"));
        assert_eq!((config.node_id.as_str(), config.log.raft_level.as_str()), ("1", "INFO"));
        assert_eq!(config.snapshot.entries, 100);
        assert_eq!(config.snapshot.interval, Duration::from_millis(100));
        assert_eq!(config.data_dir, Path::new("/data"));
    }

    #[test]
    fn discovery_is_by_name_or_by_service() {
        let found = |line: &str| config(line).cluster.discovery.unwrap();
        let options = found("-disco-mode dns -bootstrap-expect 3 -raft-addr h:4 d");
        assert_eq!((options.mode, options.port, options.config.is_empty()), (discovery::Mode::Dns, 4, true));
        let options = found("-disco-mode=dns-srv -raft-non-voter -disco-config f.json d");
        assert_eq!(
            (options.mode, options.file.reveal().as_path()),
            (discovery::Mode::DnsSrv, Path::new("/home/user/f.json"))
        );
    }

    #[test]
    fn zero_means_the_default_or_no_limit() {
        let config = config(
            "-raft-snap 0 -raft-snap-wal-size=0 -db-max-ro-conns 0 -skip-entry 7,9 -fk -raft-adv-addr h:1 -mem-limit 0 d",
        );
        assert_eq!(config.snapshot.entries, 8192);
        assert_eq!(config.snapshot.wal_bytes, None);
        assert_eq!((config.readers_max, config.memory), (None, None));
        assert_eq!(config.skipped_entries, [7, 9]);
        assert_eq!(config.node_id, "h:1");
        assert!(config.foreign_keys);
    }

    #[test]
    fn the_directory_is_made_absolute() {
        check("/data", "/data");
        check("data/", "/home/user/data");
        check("./a/../../b//c", "/home/b/c");
        check("../../../..", "/");

        #[track_caller]
        fn check(path: &str, want: &str) {
            assert_eq!(config(path).data_dir, Path::new(want));
        }

        let Outcome::Run(config) = parse(&[" /blank ".to_string()], Path::new("/")) else { panic!("not run") };
        assert_eq!(config.data_dir, Path::new("/blank"));
    }

    #[test]
    fn syntax_errors_print_the_usage_and_exit_with_2() {
        let Outcome::Exit { code: 2, stderr, .. } = outcome("-nosuch DIR") else { panic!("not refused") };
        assert!(stderr.starts_with("flag provided but not defined: -nosuch\nrqlite is"), "{stderr}");
        assert!(stderr.contains("\nUsage: rqlited [flags] <data directory>\n  -at string\n"), "{stderr}");

        let Outcome::Exit { code: 2, stderr, .. } = outcome("-http-adr a:1 DIR") else { panic!("not refused") };
        let want = "\n\nflag provided but not defined: -http-adr; did you mean -http-addr?\n";
        assert!(stderr.ends_with(want), "{stderr}");
    }

    #[test]
    fn help_and_version_exit_with_0() {
        let Outcome::Exit { code: 0, stderr, stdout } = outcome("--help -nosuch") else { panic!("not helped") };
        assert!(stderr.starts_with("rqlite is") && stdout.is_empty());

        let Outcome::Exit { code: 0, stderr, stdout } = outcome("-http-cert=x -version a b") else {
            panic!("no version")
        };
        assert!(stdout.is_empty());
        let stderr = stderr.replace(rusqlite::version(), "SQLITE").replace(rqlite_base::version::RUST, "RUST");
        let stderr = stderr.replace(rqlite_base::version::arch(), "ARCH").replace(rqlite_base::version::os(), "OS");
        let stderr = stderr.replace(rqlite_base::version::RELEASE, "RELEASE");
        assert_eq!(
            stderr,
            "rqlited 10 OS ARCH rustRUST sqliteSQLITE (commit unknown, compiler rustc) release RELEASE\n"
        );
    }

    #[test]
    fn what_is_refused() {
        check("", "failed to parse command-line flags: missing required argument: DataPath");
        check("-fk", "fatal: data directory path is required");
        check("-raft-reap-node-timeout 0s", "fatal: -raft-reap-node-timeout must be greater than 0");
        check(
            "-raft-reap-read-only-node-timeout=-1s d",
            "fatal: -raft-reap-read-only-node-timeout must be greater than 0",
        );
        check("d -fk e", "arguments after data directory (d) are not accepted ([-fk e])");
        check("-fk false d", "arguments after data directory (false) are not accepted ([d])");

        check("-http-cert x d", "fatal: either both -http-cert and -http-key must be set, or neither");
        check("-node-key x d", "fatal: either both -node-cert and -node-key must be set, or neither");
        check("-http-verify-common-name x d", "fatal: -http-verify-common-name requires -http-verify-client");
        check("-node-verify-common-name x d", "fatal: -node-verify-common-name requires -node-verify-client");

        check("-http-addr a:1 -raft-addr a:1 d", "fatal: HTTP and Raft addresses must differ");
        let scheme = "fatal: HTTP options should not include protocol (http:// or https://)";
        check("-http-addr http://a:1 d", scheme);
        check("-http-adv-addr HTTPS://a:1 d", scheme);
        check("-http-addr httpd:1 d", scheme);
        check("-http-addr a d", "fatal: HTTP bind address not valid");
        check("-http-adv-addr a d", "fatal: HTTP advertised HTTP address not valid");
        let via = "specify it via -http-addr or -http-adv-addr";
        check("-http-addr 0.0.0.0:1 d", &format!("fatal: advertised HTTP address is not routable (0.0.0.0), {via}"));
        check("-http-addr [::]:1 d", &format!("fatal: advertised HTTP address is not routable (::), {via}"));
        check("-raft-addr a d", "fatal: raft bind address not valid");
        check("-raft-addr a:b d", "fatal: raft bind port not valid");
        check("-raft-adv-addr a d", "fatal: raft advertised address not valid");
        check(
            "-raft-adv-addr 0.0.0.0:b d",
            "fatal: advertised Raft address is not routable (0.0.0.0), specify it via -raft-addr or -raft-adv-addr",
        );
        check("-raft-adv-addr a:b d", "fatal: raft advertised port is not valid");
        check("-http-adv-addr a:1 -raft-adv-addr a:1 d", "fatal: advertised HTTP and Raft addresses must differ");

        check("-bootstrap-expect 1 -raft-non-voter d", "fatal: bootstrapping only applicable to voting nodes");
        check("-join a:1,b d", "fatal: b is an invalid join address");
        check("-join localhost:4002 d", "fatal: node cannot join with itself unless bootstrapping");
        check("-join a:1 -auto-restore x d", "fatal: auto-restoring cannot be used when joining a cluster");
        check("-join a:1 -disco-mode x d", "fatal: disco mode cannot be used when also explicitly joining a cluster");
        check("-cdc-config x -raft-non-voter d", "fatal: CDC cannot be enabled on non-voting nodes");

        check("-otlp-key x d", "fatal: either both -otlp-cert and -otlp-key must be set, or neither");
        check("-otlp-insecure d", "fatal: OTLP options require -otlp-endpoint");
        check("-otlp-endpoint grpc://a:1 d", "fatal: -otlp-endpoint must not include a protocol scheme");
        check("-otlp-endpoint a d", "fatal: -otlp-endpoint is not a valid address");
        check("-otlp-endpoint a:1 -otlp-interval 0 d", "fatal: -otlp-interval must be greater than zero");
        check(
            "-otlp-endpoint a:1 -otlp-insecure -otlp-no-verify d",
            "fatal: -otlp-insecure cannot be used with other OTLP TLS options",
        );
        check("-disco-mode etcd-kv -bootstrap-expect 3 d", "fatal: bootstrapping not applicable when using etcd-kv");
        check("-disco-mode dns d", "fatal: bootstrap-expect value required when using dns with a voting node");
        check("-disco-mode x d", "fatal: disco mode must be one of consul-kv, etcd-kv, dns, or dns-srv");

        check("-skip-entry 7,x d", "fatal: -skip-entry: x is not the index of a log entry");

        let raft = "failed to open store: creating the raft system failed:";
        check("-raft-heartbeat-timeout 4ms d", &format!("{raft} HeartbeatTimeout is too low"));
        check("-raft-election-timeout=-1s d", &format!("{raft} ElectionTimeout is too low"));
        check("-raft-commit-timeout 0 d", &format!("{raft} CommitTimeout is too low"));
        check("-raft-snap-int 1ms d", &format!("{raft} SnapshotInterval is too low"));
        check("-raft-leader-lease-timeout 1ns d", &format!("{raft} LeaderLeaseTimeout is too low"));
        check(
            "-raft-heartbeat-timeout 200ms d",
            &format!("{raft} LeaderLeaseTimeout (500ms) cannot be larger than heartbeat timeout (200ms)"),
        );
        check(
            "-raft-election-timeout 500ms d",
            &format!("{raft} ElectionTimeout (500ms) must be equal or greater than Heartbeat Timeout (1s)"),
        );
    }

    #[test]
    fn a_recovery_point_is_restored_to_a_file() {
        let config = Path::new("/c");
        let extensions = vec!["/x".into()];
        let restore = |file: &str| Outcome::Restore {
            config: config.into(),
            at: "a/7".into(),
            file: file.into(),
            extensions: Vec::new(),
        };
        assert_eq!(outcome("-restore-from /c -at a/7 new.db"), restore("/home/user/new.db"));
        check(
            "-restore-from /c -at a/7",
            "fatal: -restore-from needs a file to write the database to, after all flags",
        );
        let error = "fatal: -restore-from needs -at; -history lists the recovery points";
        check("-restore-from /c new.db", error);
        check("-restore-from /c -query x", error);
        let query = Outcome::Query { config: "/c".into(), at: "a/7".into(), sql: "x".into(), extensions: Vec::new() };
        assert_eq!(outcome("-restore-from /c -at a/7 -query x"), query);
        check(
            "-restore-from /c -at a/7 -query SELECT 1",
            "fatal: -query prints its result, and writes no file; put the SQL in quotes",
        );
        check("-query x d", "fatal: -query needs -restore-from and -at");
        check("-recent-past -1h d", "fatal: -recent-past must not be negative");
        let show = Outcome::ShowHistory { config: config.into(), prove: true, extensions };
        assert_eq!(outcome("-history /c -prove -extensions-path /x"), show);
    }

    #[test]
    fn a_flag_that_would_have_no_effect_is_refused() {
        let error = "fatal: -at needs -restore-from; for -auto-restore, set \"at\" in its configuration file";
        check("-auto-restore c -at a/8 d", error);
        check("-auto-restore c -at= d", error);
        check("-drill c -at a/8", "fatal: -at needs -restore-from");
        check("-prove d", "fatal: -prove needs -history");
        check("-dry-run d", "fatal: -dry-run needs -prune");
        check("-prune c d -dry-run", "fatal: -dry-run comes after d, which ends the flags");
        check("-drill c -prove", "fatal: -prove needs -history");
        check("-history c -drill c", "fatal: -drill cannot be used with -history");
        check("-restore-from c -at a/8 -skip-entry 7 f", "fatal: -skip-entry cannot be used with -restore-from");
        check("-history c d -prove", "fatal: -prove comes after d, which ends the flags");
        config("-prove=false -history= d");
        // The container's entrypoint adds these flags and the data directory, so a task has to tolerate them.
        assert_eq!(outcome("-http-addr=:4001 -node-id=1 -log-format=json -hash-password d"), Outcome::HashPassword);
    }

    #[test]
    fn a_drill_writes_its_report_to_files() {
        let drill = |reports: &[&str]| Outcome::Drill {
            config: "/home/user/c".into(),
            reports: reports.iter().map(Into::into).collect(),
            extensions: Vec::new(),
        };
        assert_eq!(outcome("-drill c"), drill(&[]));
        assert_eq!(outcome("-drill c a.json /b.prom"), drill(&["/home/user/a.json", "/b.prom"]));
        let error = "fatal: the report of -drill goes to files that end with .json or .prom, not to data";
        check("-drill c data", error);
    }

    #[test]
    fn values_of_all_kinds_are_taken() {
        config("-join http://nonsense -raft-cluster-remove-shutdown=true -raft-reap-node-timeout 1h d");
        check("-log-level loud d", "fatal: -log-level loud is unknown; use error, warn, info or debug");
        check("-log-format xml d", "fatal: -log-format xml is unknown; use text or json");
        check("-mem-limit 512 d", "fatal: -mem-limit is a number of bytes, and must be at least 67108864");
        config("-auth= -write-queue-capacity 0x400 -auto-optimize-int 10m -raft-shutdown-stepdown=false d");
        config("-http-addr :4001 -raft-addr :4002 d");
    }

    #[track_caller]
    fn check(line: &str, want: &str) {
        let want = Outcome::Exit { code: 1, stdout: String::new(), stderr: format!("{want}\n") };
        assert_eq!(outcome(line), want, "{line}");
    }

    #[track_caller]
    fn config(line: &str) -> Config {
        match outcome(line) {
            Outcome::Run(config) => *config,
            other => panic!("{line}: {other:?}"),
        }
    }

    fn outcome(line: &str) -> Outcome {
        let arguments: Vec<String> = line.split_whitespace().map(str::to_string).collect();
        parse(&arguments, Path::new("/home/user"))
    }
}
