//! Tests of [`parse`]: which configuration, or which message, a command line gives.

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
        serves_profiles: false,
        forwarded_bytes_max: None,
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
            retries: None,
        },
        snapshot: Snapshot {
            entries: 8192,
            wal_bytes: Some(4_194_304),
            interval: Duration::from_secs(5),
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
        log: Log { level: tracing::Level::INFO, raft_level: "WARN".into(), is_json: false, slow: None, queries: None },
        skipped_entries: Vec::new(),
        otlp: None,
        extensions: Vec::new(),
        cdc: None,
        auto_backup: None,
        auto_restore: None,
        restore_at: None,
        has_backup_flag: false,
        follow: None,
        follow_delay: std::time::Duration::ZERO,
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
fn the_flags_of_rqlite_10_11_are_taken() {
    let given = config("-http-pprof -node-max-request-size=2000 -query-log=stderr -write-queue-retry=0 -cdc-as=cdc d");
    assert!(given.serves_profiles);
    assert_eq!((given.forwarded_bytes_max, given.write_queue.retries), (Some(2000), Some(0)));
    assert_eq!(given.log.queries.as_deref(), Some("stderr"));
    assert_eq!(config("-node-max-request-size=-1 d").forwarded_bytes_max, None);
    for (flag, seconds) in [("", 30), ("-otlp-metrics-interval=15s", 15), ("-otlp-interval=7s", 7)] {
        let otlp = config(&format!("-otlp-endpoint a:1 {flag} d")).otlp.unwrap();
        assert_eq!(otlp.interval, Duration::from_secs(seconds), "{flag}");
    }
    let why = "must be *, or an origin with a scheme and without a path, such as https://app.example";
    for origin in ["app.example", "https://app.example/shop", "https://", "null"] {
        check(&format!("-http-allow-origin {origin} d"), &format!("fatal: -http-allow-origin {why}"));
    }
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
fn syntax_errors_are_explained_briefly_and_exit_with_2() {
    let Outcome::Exit { code: 2, stderr, .. } = outcome("-http-adr a:1 DIR") else { panic!("not refused") };
    assert!(
        stderr.starts_with("flag provided but not defined: -http-adr\ndid you mean -http-addr?\nUsage: "),
        "{stderr}"
    );
    assert_eq!(stderr.lines().count(), 3);
}

#[test]
fn help_and_version_exit_with_0() {
    let Outcome::Exit { code: 0, stderr, stdout } = outcome("--help -nosuch") else { panic!("not helped") };
    assert!(stderr.starts_with("rqlite is") && stdout.is_empty());

    let Outcome::Exit { code: 0, stderr, stdout } = outcome("-http-cert=x -version a b") else { panic!("no version") };
    assert!(stdout.is_empty());
    let stderr = stderr.replace(rusqlite::version(), "SQLITE").replace(rqlite_base::version::RUST, "RUST");
    let stderr = stderr.replace(rqlite_base::version::arch(), "ARCH").replace(rqlite_base::version::os(), "OS");
    let stderr = stderr.replace(rqlite_base::version::RELEASE, "RELEASE");
    assert_eq!(stderr, "rqlited 10 OS ARCH rustRUST sqliteSQLITE (commit unknown, compiler rustc) release RELEASE\n");
}

#[test]
fn what_is_refused() {
    check("-fk", "fatal: data directory path is required");
    check("-raft-reap-node-timeout 0s", "fatal: -raft-reap-node-timeout must be greater than 0");
    check("-raft-reap-read-only-node-timeout=-1s d", "fatal: -raft-reap-read-only-node-timeout must be greater than 0");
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
fn an_empty_value_switches_no_safeguard_off() {
    let advice = "is empty; give it a value, or remove the flag to run without";
    check("-auth= d", &format!("fatal: -auth {advice} passwords"));
    check("-auth users.json -auth= d", &format!("fatal: -auth {advice} passwords"));
    check("-backup= d", &format!("fatal: -backup {advice} backups"));
    check("-auto-backup= d", &format!("fatal: -auto-backup {advice} backups"));
    check("-cdc-config= d", &format!("fatal: -cdc-config {advice} change data capture"));
}

#[test]
fn a_misplaced_flag_is_repeated_without_its_secret() {
    let error = "arguments after data directory (d) are not accepted ([-cdc-config http://h/***])";
    check("d -cdc-config http://h/secret", error);
    let error = "fatal: -cdc-config=http://h/*** comes after d, which ends the flags";
    check("-history c d -cdc-config=http://h/secret", error);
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
    check("-restore-from /c -at a/7", "fatal: -restore-from needs a file to write the database to, after all flags");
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
    let error = "fatal: -at needs -restore-from or -auto-restore";
    check("-backup c -at a/8 d", error);
    check("-drill c -at a/8", error);
    check("-auto-restore c -at= d", "fatal: -at is empty");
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
    config("-join= -write-queue-capacity 0x400 -auto-optimize-int 10m -raft-shutdown-stepdown=false d");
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
