//! A takeover of a large database.

use std::fs;
use std::time::Instant;

use generator::rqlite::{self as theirs, Entry};
use harness::node::Node;

const ROWS: u64 = 1_000_000;
const MEMORY_MAX: u64 = 96 << 20;

/// Also prints how long the takeover takes and, for comparison, how long a durable copy of the file takes.
#[test]
#[ignore = "slow: `cargo xtask ci limits` runs it"]
fn a_gigabyte_is_taken_over_in_constant_memory() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("db");
    let copy = directory.path().join("copy");
    let fill = format!(
        "PRAGMA journal_mode=off; CREATE TABLE t(a INTEGER PRIMARY KEY, b); CREATE INDEX i ON t(a DESC);
         WITH n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < {ROWS}) INSERT INTO t SELECT n, randomblob(1000) FROM n"
    );
    rusqlite::Connection::open(&file).unwrap().execute_batch(&fill).unwrap();
    for source in ["a snapshot of v10", "a snapshot of v8", "a load in the log"] {
        let mut node = Node::temporary(&[]);
        let members = vec![("1".to_string(), node.raft(), true)];
        let database = fs::read(&file).unwrap();
        let mut log = vec![(2, Entry::Members(members.clone())), (2, Entry::Blank)];
        let mut files = Vec::new();
        match source {
            "a load in the log" => log[1].1 = Entry::Load(database),
            _ => files = theirs::snapshot(2, 2, &members, database, source.ends_with("v10")),
        }
        log.extend(vec![(2, Entry::sql(&["INSERT INTO t(b) VALUES(1)"])); 8000]);
        files.push(theirs::log(1, &log));
        for (name, bytes) in files {
            let path = node.data_dir.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, bytes).unwrap();
            fs::File::open(path).unwrap().sync_all().unwrap();
        }
        let began = Instant::now();
        fs::copy(&file, &copy).and_then(|_| fs::File::open(&copy)?.sync_all()).unwrap();
        let copied = began.elapsed();
        let began = Instant::now();
        node.start();
        let took = began.elapsed();
        let memory = node.peak_memory();
        println!("{source}: ready after {took:.1?} with {} MiB; a copy takes {copied:.1?}", memory >> 20);
        assert!(memory < MEMORY_MAX, "{source}: {memory} bytes");
        assert_eq!(node.query("SELECT max(a) FROM t")[0][0], ROWS + 8000);
        fs::remove_file(&copy).unwrap();
    }
}
