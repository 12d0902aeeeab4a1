//! Profiles, by flags and by `/debug/pprof`.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::path::Path;

use flate2::read::GzDecoder;
use harness::node::{Node, get};
use prost::Message;
use rustfs_mimalloc_profiling::pprof::Profile;
use serde_json::Value;

/// SQL that keeps a processor busy for a second or so.
const WORK: &str = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000000) SELECT count(*) FROM n";

/// The kinds of values in a profile, and the functions that it names.
fn read(compressed: &[u8]) -> (Vec<String>, BTreeSet<String>) {
    let mut bytes = Vec::new();
    GzDecoder::new(compressed).read_to_end(&mut bytes).unwrap();
    let profile = Profile::decode(&bytes[..]).unwrap();
    assert!(!profile.sample.is_empty(), "there are no samples");
    let text = |at: i64| profile.string_table[at as usize].clone();
    let kinds = profile.sample_type.iter().map(|kind| text(kind.r#type)).collect();
    (kinds, profile.function.iter().map(|function| text(function.name)).collect())
}

fn check(cpu: &[u8], memory: &[u8]) {
    let (kinds, functions) = read(cpu);
    assert!(kinds.contains(&"cpu".to_string()), "{kinds:?}");
    assert!(functions.contains("sqlite3VdbeExec"), "{functions:#?}");
    let (kinds, functions) = read(memory);
    assert_eq!(kinds, ["alloc_objects", "alloc_space", "inuse_objects", "inuse_space"]);
    // The server's crates are `rqlite` and `rqlite_NAME`.
    let ours = regex_lite::Regex::new(r"\brqlite(_[a-z]+)?::").unwrap();
    assert!(functions.iter().any(|name| ours.is_match(name)), "{functions:#?}");
}

#[test]
fn flags_write_profiles_of_the_whole_run() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let flags = ["-cpu-profile", &path("cpu"), "-mem-profile", &path("memory"), "-trace-profile", &path("trace")];
    let mut node = Node::new(directory.path(), &flags);
    node.add_flags(&["-http-pprof"]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.query(WORK);
    assert!(get(&node, "/debug/pprof/profile").text().starts_with("cannot record a profile: "));
    node.stop();

    let file = |name: &str| fs::read(Path::new(&path(name))).unwrap();
    check(&file("cpu"), &file("memory"));
    let events: Vec<Value> = serde_json::from_slice(&file("trace")).unwrap();
    for name in ["/db/execute", "/db/query", "log sync", "apply"] {
        let ends = |phase: &str| events.iter().filter(|event| event["name"] == name && event["ph"] == phase).count();
        assert!(ends("b") > 0 && ends("b") == ends("e"), "{name}: {events:?}");
    }
}

#[test]
fn a_running_node_can_be_profiled() {
    let node = Node::started(&["-http-pprof"]);
    let profile = |name: &str| get(&node, &format!("/debug/pprof/{name}?seconds=2")).body;
    let (cpu, memory) = std::thread::scope(|scope| {
        // Each profile is taken under its own load, because on a busy machine one `WORK` can take longer than a whole
        // profile.
        let under = |name: &'static str, sql: &str| {
            let taken = scope.spawn(move || profile(name));
            while !taken.is_finished() {
                node.query(sql);
            }
            taken.join().unwrap()
        };
        // For the heap profile, a long statement makes the node allocate memory. SQLite's own allocations aren't in the
        // profile.
        (under("profile", WORK), under("heap", &format!("SELECT length('{}')", "x".repeat(4_000_000))))
    });
    check(&cpu, &memory);
    assert!(get(&node, "/debug/pprof/").text().contains("/debug/pprof/profile"));
    assert!(get(&node, "/debug/pprof/cmdline").text().contains("-node-id\0"));
    assert_eq!(get(&node, "/debug/pprof/trace").status, 404);
}
