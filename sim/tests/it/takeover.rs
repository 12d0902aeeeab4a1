//! Takeovers from rqlite that need one specific fault. Random runs cover the other faults (`sim/src/run/takeover.rs`).

use std::path::Path;
use std::time::Duration;

use generator::rqlite::{self as theirs, Entry, Files};
use hyper::Method;
use rqlite::takeover::files;
use rqlite::takeover::survey::Survey;
use rqlite::world::disk::replace_small;
use rqlite::world::{Disk, Open};
use sim::world::disk::{Counted, Error, Failure, SimDisk};
use tokio::time::sleep;

use crate::harness::database_file;
use crate::script;

const DATA: &str = "/data";

const CREATE: &str = "CREATE TABLE t(v INTEGER PRIMARY KEY)";

/// A statement whose result reveals if an entry is lost, or applied twice.
const COUNT: &str = "INSERT INTO t SELECT count(*) + 1 FROM t";

/// The first value that is written after the takeover.
const LATER: u64 = 1000;

fn put(disk: &SimDisk, files: &Files) {
    for (name, bytes) in files {
        let path = Path::new(DATA).join(name);
        disk.create_dir(path.parent().unwrap()).unwrap();
        replace_small(disk, &path, bytes).unwrap();
        path.ancestors().skip(1).for_each(|directory| disk.sync_dir(directory).unwrap());
    }
}

fn has_all(disk: &SimDisk, directory: &Path, files: &Files) -> bool {
    files.iter().all(|(name, bytes)| disk.content(&directory.join(name)).as_ref() == Some(bytes))
}

/// The sender retries while the receiver's Raft still considers the first copy of the snapshot installed, although that
/// installation has failed.
#[test]
fn a_snapshot_whose_installation_fails_is_not_confirmed() {
    script::machines(["n1", "n2", "n3"], |mut nodes| async move {
        let members = nodes.iter().map(|node| (node.name().into(), node.raft_addr(), true)).collect();
        let log = vec![theirs::log(1, &[(1, Entry::Members(members)), (2, Entry::sql(&[CREATE, COUNT]))])];
        nodes.iter().for_each(|node| put(&node.disk, &log));
        nodes[2].disk.arm(Failure {
            counted: Counted::Changes,
            path: "2.sqlite".into(),
            after: 0,
            error: Error::PowerCut,
        });
        for node in &nodes {
            node.start().await;
        }
        nodes[0].insert(LATER).await;
        sleep(Duration::from_secs(2)).await;
        assert!(!nodes[2].disk.is_powered());
        ["n1", "n2"].into_iter().for_each(|other| turmoil::partition(other, "n3"));
        nodes[2].start().await;
        sleep(Duration::from_secs(2)).await;
        let early = nodes[2].call(Method::GET, "/db/query?level=none&q=SELECT+count(*)+FROM+sqlite_schema", "").await;
        assert!(early.is_err(), "the node answers without the data: {early:?}");
        ["n1", "n2"].into_iter().for_each(|other| turmoil::repair(other, "n3"));
        nodes[2].wait_for_values(&[1, LATER]).await;
    });
}

/// Returns the files of a single rqlite node, with a snapshot and a log.
fn single(address: String) -> Files {
    let members = [("n1".to_string(), address, true)];
    let mut files = theirs::snapshot(2, 3, &members, database_file(&format!("{CREATE}; {COUNT}")), true);
    files.push(theirs::log(4, &vec![(2, Entry::sql(&[COUNT])); 6]));
    files
}

#[test]
fn an_undo_that_is_interrupted_can_be_repeated() {
    script::machines(["n1"], |[mut node]| async move {
        let files = single(node.raft_addr());
        put(&node.disk, &files);
        node.start().await;
        node.insert(LATER).await;
        node.kill().await;
        node.disk.keep();
        for after in 0.. {
            node.disk.restore();
            node.disk.arm(Failure { counted: Counted::Changes, path: String::new(), after, error: Error::Io });
            let first = files::undo(&node.disk, Path::new(DATA));
            if node.disk.disarm() > 0 {
                assert!(after > 20, "an undo has only {after} changes");
                break;
            }
            let is_whole = has_all(&node.disk, Path::new(DATA), &files);
            assert!(is_whole || node.disk.content(Path::new("/data/raft.db")).unwrap().starts_with(b"This is"));
            let second = files::undo(&node.disk, Path::new(DATA));
            assert!(has_all(&node.disk, Path::new(DATA), &files), "change {after}: {first:?}, then {second:?}");
            assert!(node.disk.exists(Path::new("/data/rqlited.1/db.state")).unwrap(), "change {after}");
            assert_eq!(files::owner(&node.disk, Path::new(DATA)).unwrap(), files::Owner::Rqlite, "change {after}");
        }
    });
}

/// BoltDB has no checksums, so a changed byte in an entry's SQL can't be detected. But no corruption may make an entry
/// disappear unnoticed.
#[test]
fn a_file_that_is_cut_or_damaged_is_refused_or_has_all_entries() {
    script::machines(["n1"], |[node]| async move {
        let files = single(node.raft_addr());
        put(&node.disk, &files);
        let read = || Survey::read(&node.disk, Path::new(DATA)).map(|survey| (survey.position, survey.writes));
        let whole = read().unwrap();
        for (name, bytes) in &files {
            let path = Path::new(DATA).join(name);
            let file = node.disk.open(&path, Open::Write).unwrap();
            for length in (0..bytes.len()).step_by(bytes.len() / 40 + 1) {
                file.set_len(length as u64).unwrap();
                assert!(read().is_err(), "{name} is cut at {length}");
                file.write_at(bytes, 0).unwrap();
            }
            let is_used = |at: &usize| bytes[at.saturating_sub(16)..=*at].iter().any(|byte| *byte != 0);
            for at in (0..bytes.len()).filter(is_used) {
                for changed in [bytes[at] ^ 1, bytes[at] ^ 0x80, 0] {
                    file.write_at(&[changed], at as u64).unwrap();
                    // Some changes can't be detected, and are tolerated: the term of the last entry can rise, and one
                    // write can turn into a query.
                    let is_sound =
                        |(position, writes): &(rqlite::takeover::Position, u64)| position.index == 9 && *writes >= 5;
                    assert!(read().iter().all(is_sound), "byte {at} of {name} is {changed}: {:?}", read());
                    assert!(
                        !name.ends_with("data.db") || changed == bytes[at] || read().is_err(),
                        "byte {at} of {name}"
                    );
                }
                file.write_at(&bytes[at..=at], at as u64).unwrap();
            }
            assert_eq!(read().unwrap(), whole);
        }
    });
}
