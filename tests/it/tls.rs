//! TLS for clients and between nodes, with certificates that `rcgen` makes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use harness::cluster::{Cluster, node};
use harness::node::{Node, free_address};
use harness::programs;
use harness::wait::eventually;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
use serde_json::json;
use tempfile::TempDir;

/// A certificate authority for the tests.
struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    directory: TempDir,
}

/// A certificate and its key, as files.
struct Pair {
    certificate: PathBuf,
    key: PathBuf,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let directory = tempfile::tempdir().unwrap();
        params.distinguished_name.push(DnType::CommonName, directory.path().display().to_string());
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        fs::write(directory.path().join("ca.crt"), issuer.pem()).unwrap();
        Self { issuer, directory }
    }

    fn file(&self) -> String {
        self.directory.path().join("ca.crt").display().to_string()
    }

    /// Makes a certificate for this machine.
    fn issue(&self, common_name: &str) -> Pair {
        self.issue_until(common_name, 2100)
    }

    fn issue_until(&self, common_name: &str, year: i32) -> Pair {
        let mut params = CertificateParams::new(vec!["localhost".into(), "127.0.0.1".into()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let path = |ending: &str| self.directory.path().join(format!("{common_name}.{ending}"));
        let pair = Pair { certificate: path("crt"), key: path("key") };
        fs::write(&pair.certificate, certificate.pem()).unwrap();
        fs::write(&pair.key, key.serialize_pem()).unwrap();
        pair
    }
}

impl Pair {
    /// The flags for a port: `http` or `node`.
    fn flags(&self, port: &str) -> [String; 4] {
        let [certificate, key] = [&self.certificate, &self.key].map(|path| path.display().to_string());
        [format!("-{port}-cert"), certificate, format!("-{port}-key"), key]
    }
}

/// Starts a node whose clients use HTTPS.
fn start(directory: &Path, pair: &Pair, flags: &[&str]) -> Node {
    let mut node = Node::new(directory, flags);
    node.add_flags(&pair.flags("http").each_ref().map(String::as_str));
    node.spawn();
    eventually("the node serves HTTPS", || node.log().contains("node HTTP API available at https://"));
    // The line above is logged before the election has ended.
    eventually("the node leads", || node.log().contains("is now Leader"));
    node
}

fn curl(node: &Node, path: &str, arguments: &[&str]) -> Output {
    let url = node.url(path).replace("http://", "https://");
    Command::new("curl").args(["-sS", "--max-time", "60"]).args(arguments).arg(url).output().unwrap()
}

#[track_caller]
fn text(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl: `cargo xtask test` runs it")]
fn clients_use_http_1_and_http_2() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let node = start(directory.path(), &authority.issue("server"), &[]);
    let ca = authority.file();
    for (version, shown) in [("--http1.1", "1.1"), ("--http2", "2")] {
        let arguments = ["--cacert", &ca, version, "-w", " %{http_version}"];
        let answer = text(&curl(&node, "/db/query?q=SELECT+1", &arguments));
        assert_eq!(
            answer,
            format!(r#"{{"results":[{{"columns":["1"],"types":["integer"],"values":[[1]]}}]}} {shown}"#)
        );
        let write = ["-d", r#"["CREATE TABLE IF NOT EXISTS t (a)", "INSERT INTO t VALUES (1)"]"#];
        let answer = text(&curl(&node, "/db/execute", &[&arguments[..3], &write].concat()));
        assert!(answer.contains(r#""rows_affected":1"#), "{answer}");
    }
    // The node refuses these requests without reading their bodies. The client must still get the response.
    for _ in 0..20 {
        let arguments = ["--cacert", &ca, "--http2", "-d", "[]", "-w", "%{http_code}"];
        assert_eq!(text(&curl(&node, "/nope", &arguments)), "404");
    }
    // A large answer, over HTTP/2.
    let answer = text(&curl(&node, "/db/query?q=SELECT+hex(zeroblob(1000000))", &["--cacert", &ca]));
    assert!(answer.len() > 2_000_000);

    // Python's standard library knows HTTP/1.1 only.
    let script = "import ssl, sys, urllib.request as r\n\
                  print(r.urlopen(sys.argv[1], context=ssl.create_default_context(cafile=sys.argv[2])).status)";
    let url = node.url("/readyz").replace("http://", "https://");
    assert_eq!(text(&Command::new("python3").args(["-c", script, &url, &ca]).output().unwrap()), "200\n");

    let shell = |arguments: &[&str]| {
        let mut command = Command::new(programs::rqlite());
        command.args(["-s", "https", "-p", node.port()]).args(arguments).args([".mode csv", "SELECT 'here' AS it"]);
        let output = command.env_remove("RQLITE_HOST").output().unwrap();
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
    };
    assert_eq!(shell(&["-c", &ca]), "it\nhere\n");
    assert_eq!(shell(&["-i"]), "it\nhere\n");
    assert!(shell(&[]).contains("invalid peer certificate: UnknownIssuer"), "{}", shell(&[]));
    assert_eq!(shell(&["-c", "/nonexistent"]), "ERR! open /nonexistent: no such file or directory\n");
}

/// Returns the path of a file in `fixtures/tls/unusual`.
fn unusual(name: &str) -> String {
    format!("{}/fixtures/tls/unusual/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// ring doesn't support the curve P-521, and webpki doesn't support X.509 version 1 certificates. rqlite supports both,
/// so we have to as well.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl: `cargo xtask test` runs it")]
fn keys_on_p521_and_certificates_of_version_1_work() {
    let directory = tempfile::tempdir().unwrap();
    let ca = unusual("ca.crt");
    let pair = |name: &str| Pair {
        certificate: unusual(&format!("{name}.crt")).into(),
        key: unusual(&format!("{name}.key")).into(),
    };
    let mut node = start(directory.path(), &pair("p521"), &["-http-ca-cert", &ca, "-http-verify-client"]);
    let ask = |node: &Node, certificate: &str, key: &str, more: &[&str]| {
        curl(
            node,
            "/readyz",
            &[&["--cacert", &ca, "--cert", &unusual(certificate), "--key", &unusual(key)], more].concat(),
        )
    };
    for version in [&["--tlsv1.3"][..], &["--tls-max", "1.2"]] {
        assert!(text(&ask(&node, "v1.crt", "v1.key", version)).contains("node ok"));
        assert!(text(&ask(&node, "sha512-chain.crt", "v1.key", version)).contains("node ok"));
        assert!(text(&ask(&node, "p521.crt", "p521.key", version)).contains("node ok"));
    }
    for (certificate, why) in [
        ("v1-expired.crt", "certificate expired"),
        ("v1-forged.crt", "it isn't signed by a trusted authority"),
        ("v1-as-authority.crt", "invalid peer certificate"),
    ] {
        let before = node.log().len();
        assert!(!ask(&node, certificate, "v1.key", &[]).status.success(), "{certificate}");
        node.wait_until(|node| node.log()[before..].contains(why));
    }
    node.kill();

    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path(), &pair("v1"), &[]);
    assert!(text(&curl(&node, "/readyz", &["--insecure"])).contains("node ok"));
    let short = Node::temporary(&["-http-cert", &unusual("v1.crt"), "-http-key", &unusual("rsa1024.key")]);
    let said = String::from_utf8(short.command().output().unwrap().stderr).unwrap();
    assert!(["RSA with 2048", "openssl req -newkey", "rsa1024.key"].iter().all(|text| said.contains(text)), "{said}");
    let old =
        Node::started(&["-node-cert", &unusual("sha1.crt"), "-node-key", &unusual("v1.key"), "-node-ca-cert", &ca]);
    let warning = "will refuse this node's certificate (-node-cert): the certificate is signed with SHA-1";
    old.expect_log(warning);
    old.expect_log("openssl x509 -req -sha256");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl: `cargo xtask test` runs it")]
fn plain_http_gets_a_400() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let node = start(directory.path(), &authority.issue("server"), &[]);
    let arguments = ["-sS", "-w", "%{http_code}", &node.url("/status")];
    let answer = text(&Command::new("curl").args(arguments).output().unwrap());
    assert_eq!(answer, "Client sent an HTTP request to an HTTPS server.\n400");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl: `cargo xtask test` runs it")]
fn clients_have_to_show_a_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let ca = authority.file();
    let flags = ["-http-ca-cert", &ca, "-http-verify-client", "-http-verify-common-name", "app"];
    let node = start(directory.path(), &authority.issue("server"), &flags);
    let ask = |pair: Option<&Pair>| {
        let files = pair.map(|pair| [&pair.certificate, &pair.key].map(|path| path.display().to_string()));
        let shown = files.iter().flat_map(|[certificate, key]| ["--cert", certificate, "--key", key]);
        curl(&node, "/status", &["--cacert", &ca].into_iter().chain(shown).collect::<Vec<_>>()).status.success()
    };
    assert!(ask(Some(&authority.issue("app"))));
    assert!(!ask(Some(&authority.issue("other"))), "another common name");
    assert!(!ask(Some(&Authority::new().issue("app"))), "another authority");
    assert!(!ask(Some(&authority.issue_until("app", 2021))), "expired");
    assert!(!ask(None), "no certificate");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl: `cargo xtask test` runs it")]
fn a_renewed_certificate_is_used_without_a_failed_request() {
    let directory = tempfile::tempdir().unwrap();
    let [old, new] = [Authority::new(), Authority::new()];
    let pair = old.issue("server");
    let node = start(directory.path(), &pair, &[]);
    let both = directory.path().join("both.crt");
    fs::write(&both, [old.file(), new.file()].map(|file| fs::read_to_string(file).unwrap()).concat()).unwrap();
    let is_renewed = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_renewed.load(Ordering::Relaxed) {
                text(&curl(&node, "/db/query?q=SELECT+1", &["--cacert", both.to_str().unwrap()]));
            }
        });
        let renewed = new.issue("server");
        // The certificate is replaced before the key, so for a moment the two don't match.
        fs::copy(&renewed.certificate, &pair.certificate).unwrap();
        eventually("the node notices that", || node.log().contains("private key does not match public key"));
        fs::copy(&renewed.key, &pair.key).unwrap();
        eventually("the new certificate is used", || {
            curl(&node, "/status", &["--cacert", &new.file()]).status.success()
        });
        is_renewed.store(true, Ordering::Relaxed);
    });
}

#[test]
fn nodes_talk_only_to_those_with_the_right_certificate() {
    let authority = Authority::new();
    let ca = authority.file();
    let flags = |pair: &Pair, ca: &str| {
        let more = ["-node-ca-cert", ca, "-node-verify-client", "-node-verify-common-name", "node"].map(String::from);
        [&pair.flags("node")[..], &more].concat()
    };
    let own = flags(&authority.issue("node"), &ca);
    let own: Vec<&str> = own.iter().map(String::as_str).collect();
    let mut cluster = Cluster::form_with(2, &own);
    cluster.join(&own);
    cluster.follower().execute("CREATE TABLE t (a)");
    assert_eq!(cluster.follower().query("SELECT count(*) FROM t"), [json!([0])]);

    let directory = tempfile::tempdir().unwrap();
    let member = cluster.nodes[0].raft();
    let refused = |number: usize, flags: &[String]| {
        let mut node = node(directory.path(), number);
        node.add_flags(&["-join", &member, "-join-attempts", "1"]);
        node.add_flags(&flags.iter().map(String::as_str).collect::<Vec<_>>());
        node.spawn();
        assert!(!node.wait().success());
        let log = node.log();
        let line = log.lines().find(|line| line.contains("failed to join via node at")).map(String::from);
        line.unwrap_or_else(|| panic!("{log}"))
    };
    let why = refused(4, &[]);
    assert!(why.contains("this node uses TLS; set -node-cert and -node-key"), "{why}");
    let other = Authority::new();
    let why = refused(5, &flags(&other.issue("node"), &other.file()));
    assert!(why.contains("invalid peer certificate: UnknownIssuer"), "{why}");
    let why = refused(6, &flags(&authority.issue("stranger"), &ca));
    assert!(why.contains("received fatal alert"), "{why}");
    let reason = "client did not provide any valid certificate that matches CN \"node\"";
    eventually("the refusal is in the log", || cluster.nodes[0].log().contains(reason));
}

/// `openssl req -x509` makes self-signed certificates like this one.
#[test]
fn nodes_can_share_a_certificate_that_signs_itself() {
    let authority = Authority::new();
    let key = authority.directory.path().join("ca.key");
    fs::write(&key, authority.issuer.key().serialize_pem()).unwrap();
    let pair = Pair { certificate: authority.file().into(), key };
    let flags = pair.flags("node");
    let ca = authority.file();
    let more = ["-node-no-verify", "-node-ca-cert", &ca, "-node-verify-client"];
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain(more).collect();
    let cluster = Cluster::form_with(2, &flags);
    cluster.follower().execute("CREATE TABLE t (a)");
}

/// The member's certificate is like those of `openssl req -x509`: self-signed, and allowed to sign other certificates.
#[test]
fn a_failed_join_names_an_untrusted_certificate() {
    let authority = Authority::new();
    let directory = tempfile::tempdir().unwrap();
    let own = Pair { certificate: authority.file().into(), key: directory.path().join("ca.key") };
    fs::write(&own.key, authority.issuer.key().serialize_pem()).unwrap();
    let member = Node::started(&own.flags("node").each_ref().map(String::as_str));
    let other = Authority::new();
    let mut node = node(directory.path(), 2);
    node.add_flags(&other.issue("node").flags("node").each_ref().map(String::as_str));
    node.add_flags(&["-node-ca-cert", &other.file(), "-join", &member.raft(), "-join-attempts", "1"]);
    node.spawn();
    assert_eq!(node.wait().code(), Some(1));
    let log = node.log();
    let warning = log.lines().find(|line| line.contains("failed to join via node at")).expect(&log);
    assert!(warning.ends_with("(it isn't signed by a trusted authority)"), "{log}");
}

#[test]
fn the_shell_names_a_port_without_tls() {
    let node = Node::started(&[]);
    let mut command = Command::new(programs::rqlite());
    let output =
        command.args(["-s", "https", "-p", node.port(), "SELECT 1"]).env_remove("RQLITE_HOST").output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("the other side doesn't use TLS; try -s http"), "{said}");
}

#[test]
fn a_node_with_unusable_certificates_does_not_start() {
    let authority = Authority::new();
    let one = authority.issue("one");
    let other = authority.issue("other");
    let mixed = Pair { certificate: one.certificate.clone(), key: other.key };
    let junk = authority.directory.path().join("junk");
    fs::write(&junk, "junk").unwrap();
    let no_pem = |part: &str| format!("tls: failed to find any PEM data in {part} input ({})", junk.display());
    check(&Pair { certificate: junk.clone(), key: one.key.clone() }, "http", &no_pem("certificate"));
    check(&Pair { certificate: one.certificate.clone(), key: junk.clone() }, "node", &no_pem("key"));
    let mut node = Node::temporary(&one.flags("node").each_ref().map(String::as_str));
    node.add_flags(&["-node-ca-cert", junk.to_str().unwrap()]);
    node.spawn();
    assert_eq!(node.wait().code(), Some(1));
    node.expect_log(&no_pem("certificate"));

    let missing = Pair { certificate: "/nonexistent".into(), key: one.key };
    let mismatch = format!(
        "tls: private key does not match public key ({}, {})",
        mixed.certificate.display(),
        mixed.key.display()
    );
    check(&mixed, "http", &format!("failed to start HTTP server: {mismatch}"));
    check(&mixed, "node", &mismatch);
    check(&missing, "http", "failed to start HTTP server: open /nonexistent: no such file or directory");
    check(&missing, "node", "open /nonexistent: no such file or directory");

    #[track_caller]
    fn check(pair: &Pair, port: &str, want: &str) {
        let directory = tempfile::tempdir().unwrap();
        let mut node = Node::new(directory.path(), &pair.flags(port).each_ref().map(String::as_str));
        node.spawn();
        assert_eq!(node.wait().code(), Some(1));
        node.expect_log(&format!("{want}\n"));
    }
}

/// The collector requires a client certificate. The node verifies the collector's certificate, unless `-otlp-no-verify`
/// is set.
#[test]
#[ignore = "needs an OTLP collector: `cargo xtask ci stores` runs it"]
fn counters_are_reported_over_tls() {
    let authority = Authority::new();
    let ours = authority.issue("node");
    let theirs = authority.issue("collector");
    let path = |path: &Path| path.to_str().unwrap().to_string();
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/");
    for trust in [["-otlp-ca-cert", &authority.file()], ["-otlp-no-verify", "-otlp-interval=500ms"]] {
        let address = free_address();
        let mut collector = Command::new(format!("{root}target/emulators/bin/python"));
        collector.args([&format!("{root}fixtures/clients/collector.py"), address.rsplit_once(':').unwrap().1]);
        collector.args([&theirs.key, &theirs.certificate, Path::new(&authority.file())]).stdout(Stdio::piped());
        let collector = collector.spawn().expect("`cargo xtask servers` installs Python's packages");
        let directory = tempfile::tempdir().unwrap();
        let mut node = Node::new(directory.path(), &["-otlp-endpoint", &address, "-otlp-interval=500ms"]);
        node.add_flags(&["-otlp-cert", &path(&ours.certificate), "-otlp-key", &path(&ours.key)]);
        node.add_flags(&trust);
        node.start();
        let output = collector.wait_with_output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("rqlite.http.num_readyz"), "{}", node.log());
    }
}
