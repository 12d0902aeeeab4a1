//! Objects of the log archive are damaged or disappear. A restore must use what is left, or say what is missing.

use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use bucket::server::S3;
use bucket::{Faults, Outcome};
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use harness::node::{Node, get, write_config};
use parking_lot::Mutex;
use serde_json::json;
use tempfile::TempDir;

use super::{
    begin, config_file, configure, ends, now, objects, refused, restored, restored_ends, rqlited, wait_for_archive,
};

#[test]
fn another_timeline_begins_if_a_base_backup_is_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    node.kill();
    let [base] = &objects(&directory, "*/base/*.gz")[..] else { panic!("there is one base backup") };
    std::fs::write(base, "nonsense").unwrap();
    node.start();
    node.execute("INSERT INTO t VALUES(1)");
    wait_for_archive(&node);
    let time = now();
    node.execute("INSERT INTO t VALUES(2)");
    wait_for_archive(&node);
    assert_eq!(restored_ends(&directory), [[1, 2]]);

    // The old timeline can't be read, so it may cover any time until it was last written.
    let said = refused(&directory, &time);
    assert!(said.contains("It may have this time too"), "{said}");
    let old = Path::new(base).parent().unwrap().parent().unwrap();
    let age = ["-type", "f", "-exec", "touch", "-d", "2 days ago", "{}", ";"];
    assert!(Command::new("find").arg(old).args(age).status().unwrap().success());
    assert_eq!(restored(&directory, &time, "now.db"), [1]);
}

#[test]
fn a_damaged_base_backup_is_passed_over() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    node.execute("INSERT INTO t VALUES(1)");
    wait_for_archive(&node);
    node.kill();
    let [end] = &ends(&directory)[..] else { panic!("there are several timelines") };
    let index: u64 = end.split('/').next_back().unwrap().parse().unwrap();
    let [base] = &objects(&directory, "*/base/*.gz")[..] else { panic!("there is one base backup") };
    std::fs::write(Path::new(base).with_file_name(format!("{index:020}.sqlite.gz")), "nonsense").unwrap();
    assert_eq!(restored(&directory, end, "end.db"), [1]);
}

/// An object store in which the object with this key disappears after this number of reads.
#[derive(Default)]
struct Expiring(Mutex<(String, u32)>);

impl Faults for Expiring {
    fn fate(&self, what: &'static str, key: &str) -> Outcome {
        let (expiring, reads) = &mut *self.0.lock();
        match reads.checked_sub(1) {
            _ if what != "GetObject" || key != expiring => {}
            Some(left) => *reads = left,
            None => return Outcome::Refused(404),
        }
        Outcome::Done
    }
}

#[test]
fn a_restore_goes_on_while_old_base_backups_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let expiring = Arc::new(Expiring::default());
    let store = S3::start_with(expiring.clone());
    let config = store.config("db.gz", json!({"interval": "1h", "history": {"every": "50ms"}}));
    let config = write_config(directory.path(), "backup.json", &config);
    let mut node = Node::new(directory.path(), &["-auto-backup", &config]);
    node.start();
    node.execute("CREATE TABLE t AS SELECT 1 AS a");
    wait_for_archive(&node);
    node.kill();
    let [end] = &ends(&directory)[..] else { panic!("there are several timelines") };
    let (bucket, newest) = store.objects.names().into_iter().rfind(|(_, key)| key.contains("/base/")).unwrap();
    // If a timeline's only base backup can't be read, the error must say so, instead of treating the timeline as
    // absent.
    *expiring.0.lock() = (newest.clone(), 0);
    let said = refused(&directory, end);
    assert!(said.contains("404"), "{said}");

    let old = format!("{}/{:020}.sqlite.gz", newest.rsplit_once('/').unwrap().0, 0);
    store.objects.put(&bucket, &old, store.objects.get(&bucket, &newest).unwrap().body, Default::default());

    // The old base backup is read twice: to find the first recovery point, and to choose a base backup. It may
    // disappear before either read.
    for reads in 0..2 {
        *expiring.0.lock() = (old.clone(), reads);
        assert_eq!(restored(&directory, end, &format!("{reads}.db")), [1]);
    }
    store.objects.remove(&bucket, &old);
    *expiring.0.lock() = (newest, 1);
    let said = refused(&directory, end);
    assert!(said.contains("this recovery point has just been removed from the log archive"), "{said}");
}

#[test]
fn a_checksum_that_is_wrong_is_found_at_every_recovery_point() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    let before = get(&node, "/status?key=auto_backups.history.index").text();
    node.kill();
    configure(&directory, "1h");
    node.start();
    // A new leader archives at once. Wait for that, so that both rows end up in the same log segment. Otherwise the
    // second row could get a segment of its own, which the recovery point between the rows doesn't need.
    wait_for_archive(&node);
    node.execute("INSERT INTO t VALUES(1)");
    let index = node.status("store.db_applied_index").to_string();
    node.execute("INSERT INTO t VALUES(2)");
    node.kill();
    configure(&directory, "50ms");
    node.start();
    wait_for_archive(&node);
    let [end] = &ends(&directory)[..] else { panic!("there are several timelines") };
    let timeline = end.split('/').next().unwrap();
    let at = format!("{timeline}/{index}");
    assert_eq!(restored(&directory, &at, "sound.db"), [1]);
    let segment = objects(&directory, "*/log/*").pop().unwrap();
    node.execute("INSERT INTO t VALUES(3)");
    wait_for_archive(&node);
    let mut bytes = std::fs::read(&segment).unwrap();
    let checksum = bytes.len() - 8;
    bytes[checksum] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    let file = directory.path().join("damaged.db").display().to_string();
    assert!(!rqlited(&["-restore-from", &config_file(&directory), "-at", &at, &file]).status.success());
    assert!(restored(&directory, &format!("{timeline}/{before}"), "before.db").is_empty());
}

/// Inserts the values 1 and 2, and returns the paths of their two log segments.
fn archive_two_rows(node: &Node, directory: &TempDir) -> [String; 2] {
    let segments = [1, 2].map(|value| {
        node.execute(&format!("INSERT INTO t VALUES({value})"));
        wait_for_archive(node);
        objects(directory, "*/log/*").pop().unwrap()
    });
    assert_ne!(segments[0], segments[1]);
    segments
}

/// Flips a bit in each byte of a segment's entries, one after the other, and calls `check` with the byte's offset. The
/// segment keeps its old checksum.
fn damage_each_byte(segment: &str, bytes_max: usize, check: impl Fn(usize)) {
    let sound = std::fs::read(segment).unwrap();
    let old_checksum = &sound[sound.len() - 8..];
    let mut entries = Vec::new();
    MultiGzDecoder::new(&*sound).read_to_end(&mut entries).unwrap();
    for at in 0..entries.len().min(bytes_max) {
        // A small segment would be decompressed in one step, which includes the checksum.
        let mut changed = entries.repeat(2000);
        changed[at] ^= 0x40;
        let mut damaged = GzEncoder::new(Vec::new(), Compression::fast());
        damaged.write_all(&changed).unwrap();
        let damaged = damaged.finish().unwrap();
        std::fs::write(segment, [&damaged[..damaged.len() - 8], old_checksum].concat()).unwrap();
        check(at);
    }
}

/// The checksum comes last, so the restore sees the damaged entry first. Its index may look like a gap in the log.
#[test]
fn a_segment_with_a_damaged_entry_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let node = begin(&directory);
    let [segment, _] = &archive_two_rows(&node, &directory);
    let [end] = &ends(&directory)[..] else { panic!("there are several timelines") };
    let name = segment.rsplit('/').next().unwrap();
    // These bytes have the length of the first entry's head, its term and its index.
    damage_each_byte(segment, 12, |at| {
        let why = refused(&directory, end);
        assert!(why.contains(&format!("{name} is damaged: ")), "byte {at}: {why}");
    });
}

/// A damaged index or time may look as if the rest of the segment weren't asked for.
#[test]
fn a_list_of_writes_does_not_skip_a_damaged_segment() {
    let directory = tempfile::tempdir().unwrap();
    let mut old = begin(&directory);
    let [segment, _] = &archive_two_rows(&old, &directory);
    let list = format!("/db/log?text=VALUES(1)&until={}", now());
    old.kill();
    // The old cluster's writes aren't in this node's own log.
    let node = Node::started(&["-auto-restore", &config_file(&directory), "-auto-backup", &config_file(&directory)]);
    wait_for_archive(&node);
    assert_eq!(get(&node, &list).json()["writes"].as_array().unwrap().len(), 1);
    let name = segment.rsplit('/').next().unwrap();
    damage_each_byte(segment, usize::MAX, |at| {
        let answer = get(&node, &list).text();
        assert!(answer.contains(&format!("{name} is damaged: ")), "byte {at}: {answer}");
    });
}

#[test]
fn a_damaged_end_leaves_the_rest() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    let segments = archive_two_rows(&node, &directory);
    // A leader would heal the damage with a base backup.
    node.kill();
    std::fs::write(&segments[1], "nonsense").unwrap();
    assert_eq!(restored_ends(&directory), [[1]]);
    let why = refused(&directory, &now());
    assert!(why.contains("what follows is lost: ") && why.contains(" is damaged: "), "{why}");
}

#[test]
fn a_log_archive_that_can_not_be_read_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let _node = begin(&directory);
    let [end] = &ends(&directory)[..] else { panic!("there are several timelines") };
    let [base] = &objects(&directory, "*/base/*.gz")[..] else { panic!("there is one base backup") };
    std::fs::write(base, "nonsense").unwrap();
    let why = refused(&directory, end);
    assert!(
        why.starts_with("there is no log archive that can be read\ntimeline ") && why.contains(" is damaged: "),
        "{why}"
    );
}
