//! Backups and other requests through proxies: nginx with a plain `proxy_pass`, and nginx and HAProxy with the settings
//! in `docs/guide/proxies.md`. `cargo xtask servers` installs both.

mod proxy;
mod relay;

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use self::proxy::{Proxy, Settings};
use self::relay::Relay;
use harness::cluster::Cluster;
use harness::node::{Node, free_address};
use harness::programs;
use harness::wait::eventually;

/// The forms of a backup, and whether their length is known in advance.
const FORMS: [(&str, bool); 8] = [
    ("", true),
    ("fmt=delete", true),
    ("vacuum", true),
    ("compress", false),
    ("vacuum&compress", false),
    ("fmt=sql", false),
    ("fmt=sql&tables=t", false),
    ("fmt=sql&compress", false),
];

/// More megabytes than the buffers of a connection hold, so that a node is still sending when it is killed.
const LARGE_MB: usize = 12;

#[test]
fn with_http_10_every_backup_has_its_length() {
    let cluster = Cluster::form(2);
    fill(&cluster.nodes[0], 1);
    for (form, is_known) in FORMS {
        let path = format!("/db/backup?{form}");
        let whole = cluster.nodes[0].request("GET", &path, &[], Vec::new()).into_body();
        for (number, node) in cluster.nodes.iter().enumerate() {
            let answer = node.request("GET", &path, &[], Vec::new());
            assert_eq!(answer.headers().contains_key("content-length"), is_known, "{path} at node {number}");
            assert!(*answer.body() == whole, "{path} at node {number}");

            let mut connection = node.connect();
            write!(connection, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
            let mut answer = Vec::new();
            connection.read_to_end(&mut answer).unwrap();
            let head = answer.strip_suffix(&whole[..]).unwrap_or_else(|| panic!("{path} at node {number} differs"));
            let head = String::from_utf8_lossy(head).to_lowercase();
            assert!(
                head.contains(&format!("\r\ncontent-length: {}\r\n", whole.len())),
                "{path} at node {number}: {head}"
            );
        }
        if form.contains("compress") {
            let file = cluster.directory.path().join("backup.gz");
            fs::write(&file, whole).unwrap();
            let plain = cluster.nodes[0].request("GET", &path.replace("compress", ""), &[], Vec::new()).into_body();
            let gzip = Command::new("gzip").arg("-dc").arg(file).output().unwrap();
            assert!(gzip.status.success() && gzip.stdout == plain, "gzip doesn't restore {path}");
        }
    }
}

#[test]
#[ignore = "needs nginx: `cargo xtask ci stores` runs it"]
fn plain_nginx_passes_no_cut_backup_for_whole() {
    kill_during_backups(Settings::PlainNginx, |cluster| &cluster.nodes[cluster.leader(0)]);
}

#[test]
#[ignore = "needs nginx: `cargo xtask ci stores` runs it"]
fn plain_nginx_passes_no_cut_backup_of_a_follower_for_whole() {
    kill_during_backups(Settings::PlainNginx, Cluster::follower);
}

#[test]
#[ignore = "needs nginx: `cargo xtask ci stores` runs it"]
fn nginx_of_the_guide_passes_no_cut_backup_for_whole() {
    kill_during_backups(Settings::Nginx, Cluster::follower);
}

#[test]
#[ignore = "needs HAProxy: `cargo xtask ci stores` runs it"]
fn haproxy_of_the_guide_passes_no_cut_backup_for_whole() {
    kill_during_backups(Settings::Haproxy, Cluster::follower);
}

#[test]
#[ignore = "needs nginx: `cargo xtask ci stores` runs it"]
fn nginx_of_the_guide_serves_clients() {
    serve_clients(Settings::Nginx);
}

#[test]
#[ignore = "needs HAProxy: `cargo xtask ci stores` runs it"]
fn haproxy_of_the_guide_serves_clients() {
    serve_clients(Settings::Haproxy);
}

/// Downloads every form with curl and the shell, from the node that `choose` returns, and kills that node in the
/// middle.
fn kill_during_backups(settings: Settings, choose: fn(&Cluster) -> &Node) {
    let program = settings.program();
    let cluster = Cluster::form(2);
    let node = choose(&cluster);
    let directory = cluster.directory.path();
    fill(node, LARGE_MB);
    let relay = Relay::start(node);
    let proxy = Proxy::start(&program, settings, [&relay.address; 3]);
    relay.stall();
    let olds = ["old", "old.csv"].map(|name| directory.join(name));
    olds.iter().for_each(|old| fs::write(old, "yesterday's").unwrap());

    let mut clients = Vec::new();
    for (form, _) in FORMS {
        clients.push((form, curl(&proxy, &format!("/db/backup?{form}"), &["-o", "/dev/null"])));
    }
    for command in [".backup old", ".dump old", ".dump old t", ".export old.csv t"] {
        clients.push((command, shell(&proxy, directory, command)));
    }
    eventually("all downloads have begun", || relay.stalled() == clients.len());
    node.signal(libc::SIGKILL);
    relay.resume();

    for (what, client) in clients {
        let output = finish(client);
        assert!(!output.status.success(), "{what:?} succeeded: {output:?}");
    }
    olds.iter().for_each(|old| assert!(fs::read(old).unwrap() == b"yesterday's", "{old:?} was replaced"));
}

/// Checks that the guide's settings do what the guide says. The first of the three nodes behind the proxy is down.
fn serve_clients(settings: Settings) {
    let program = settings.program();
    let cluster = Cluster::form_with(1, &["-http-allow-hosts", "db.example.com"]);
    let node = &cluster.nodes[0];
    let directory = cluster.directory.path();
    fill(node, 3);
    let relay = Relay::start(node);
    let proxy = Proxy::start(&program, settings, [&free_address(), &relay.address, &relay.address]);

    for command in [".backup --verify copy", ".dump copy.sql", "DROP TABLE t", ".restore copy"] {
        let output = finish(shell(&proxy, directory, command));
        assert!(output.status.success(), "{command}: {output:?}");
    }
    assert_eq!(node.query("SELECT count(*) FROM t")[0][0], 3000);

    let insert = |origin: &str| {
        let origin = format!("Origin: {origin}");
        let headers = ["-H", "Host: db.example.com:8080", "-H", &origin, "-H", "Content-Type: text/plain"];
        let arguments = [&headers[..], &["-d", "INSERT INTO t VALUES(1)"]].concat();
        finish(curl(&proxy, "/db/execute", &arguments)).status.success()
    };
    assert!(insert("http://db.example.com:8080"), "the console can't write");
    assert!(!insert("http://other.example.com"), "a page of another site can write");
    relay.lose_next_write_answer();
    assert!(!insert("http://db.example.com:8080"), "the proxy has repeated a write");
    assert_eq!(node.query("SELECT count(*) FROM t WHERE a = 1")[0][0], 2);
}

/// Creates the table `t` with data that can't be compressed.
fn fill(node: &Node, megabytes: usize) {
    node.execute("CREATE TABLE t(a)");
    let rows = megabytes * 1000;
    node.execute(&format!(
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) INSERT INTO t SELECT randomblob(1000) FROM n"
    ));
}

fn curl(proxy: &Proxy, path: &str, arguments: &[&str]) -> Child {
    let url = format!("http://{}{path}", proxy.address);
    spawn(Command::new("curl").args(["--fail", "--silent", "--show-error", "--noproxy", "*", &url]).args(arguments))
}

fn shell(proxy: &Proxy, directory: &Path, command: &str) -> Child {
    let mut shell = Command::new(programs::rqlite());
    let (_, port) = proxy.address.split_once(':').unwrap();
    spawn(shell.args(["-p", port, "-t", "0", command]).current_dir(directory).env("HOME", directory))
}

fn spawn(command: &mut Command) -> Child {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn finish(child: Child) -> Output {
    child.wait_with_output().unwrap()
}
