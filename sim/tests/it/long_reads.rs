//! Readers and checkpoints. A checkpoint must finish even if reads overlap all the time, and even if clients stop
//! reading their results. It must not block writes. If the disk has no space for the old pages that a slow client
//! needs, only that client loses its result. (`docs/design/hazards.md#h15`, `docs/design/hazards.md#s7`,
//! `docs/design/hazards.md#s31`)

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rqlite::db::backup::Format;
use rqlite::db::readers::Reading;
use rqlite::world::spawn;
use sim::database::scratch::Scratch;
use sim::world::disk::{Counted, Error, Failure};
use tokio::time::Instant;

use crate::harness::database_file;
use crate::single_store::{PLENTY, Rows, SingleStore, all, rest, serve, take};

/// A query with more rows than a client takes at once.
const ROWS: &str = "SELECT id, b FROM t ORDER BY id";

/// Reads again and again without a pause. Each result is read to its end only when the next read has begun, so that
/// there is always an open read.
async fn read_without_a_gap(served: Arc<SingleStore>, is_over: Arc<AtomicBool>, reads: Arc<AtomicU64>) {
    let mut last = None;
    while !is_over.load(Ordering::Relaxed) {
        let reading = served.query(&[ROWS]).await.expect("a reader is free");
        let begun = take(&reading, 1).await;
        if let Some((reading, rows)) = last.replace((reading, begun)) {
            let rows: Rows = rest(reading, rows).await;
            assert!(rows.rows >= 20 && rows.ended == 1 && rows.errors.is_empty(), "{rows:?}");
            reads.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[test]
fn s07_overlapping_short_reads_cannot_starve_a_checkpoint() {
    serve(PLENTY, |served| async move {
        served.insert(20).await;
        // Each job takes a while, so that there is always a reader that holds an older state.
        served.disk.set_slowness(Duration::from_millis(3));
        // Slow the writer's lane down, so that new reads begin between any two steps of the checkpoint.
        served.disk.slow_down("writer", Duration::from_millis(12));
        let is_over = Arc::new(AtomicBool::new(false));
        let reads = Arc::new(AtomicU64::new(0));
        let readers: Vec<_> =
            (0..8).map(|_| spawn(read_without_a_gap(served.clone(), is_over.clone(), reads.clone()))).collect();
        let writer = {
            let served = served.clone();
            let is_over = is_over.clone();
            spawn(async move {
                let mut longest = Duration::ZERO;
                while !is_over.load(Ordering::Relaxed) {
                    let began = Instant::now();
                    served.execute("INSERT INTO t(b) VALUES(1)").await;
                    longest = longest.max(began.elapsed());
                }
                longest
            })
        };
        for _ in 0..5 {
            let written = served.execute("INSERT INTO t(b) VALUES(2)").await;
            let before = reads.load(Ordering::Relaxed);
            let began = Instant::now();
            assert!(served.checkpoint().await >= written, "the checkpoint was starved");
            assert!(began.elapsed() < Duration::from_secs(1), "it took {:?}", began.elapsed());
            let more = || reads.load(Ordering::Relaxed) > before + 20;
            served.wait_for("reads to go on", more).await;
        }
        is_over.store(true, Ordering::Relaxed);
        let longest = writer.await.unwrap();
        assert!(longest < Duration::from_millis(60), "a write took {longest:?}");
        for reader in readers {
            reader.await.unwrap();
        }
    });
}

#[test]
fn a_client_that_stops_reading_a_query_stops_nobody() {
    serve(PLENTY, |served| async move {
        served.insert(200).await;
        let stalled = served.query(&[ROWS, "SELECT count(*) FROM t", "nonsense"]).await.unwrap();
        let taken = take(&stalled, 5).await;
        let written = served.insert(50).await;
        assert!(served.checkpoint().await >= written, "the client held up the checkpoint");

        assert_eq!(served.read("SELECT count(*) FROM t").await.first, Some(250));
        let written = served.insert(50).await;
        let backup = served.backup(Format::Binary).await;
        assert!(backup.index >= written, "a backup misses a write");
        assert_eq!(count(&all(backup).await.unwrap()), 300);

        // The first statement had already begun, so it returns the rows from that time. The other two statements run
        // only now.
        let all = rest(stalled, taken).await;
        assert_eq!((all.rows, all.first, all.ended), (201, Some(1), 2));
        assert_eq!(all.errors, [r#"near "nonsense": syntax error"#]);
    });
}

#[test]
fn a_stalled_query_doesnt_stop_a_backup() {
    serve(PLENTY, |served| async move {
        served.insert(200).await;
        let (stalled, taken) = stalled_query(&served).await;
        let written = served.insert(50).await;
        let began = Instant::now();
        let backup = served.backup(Format::Binary).await;
        assert!(backup.index >= written && began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
        assert_eq!(count(&all(backup).await.unwrap()), 250);
        assert_eq!(rest(stalled, taken).await.rows, 200);
    });
}

/// A number of rows whose pages don't fit into the 4 MiB of memory for old pages.
const MANY: u64 = 6000;

/// Changes every page of the table, and checks that a checkpoint succeeds.
async fn overwrite(served: &SingleStore) {
    let written = served.execute("UPDATE t SET b = hex(randomblob(500))").await;
    assert!(served.checkpoint().await >= written, "a slow client held up the checkpoint");
}

/// Checks that a read has ended early, with an error that contains `why`.
async fn assert_lost((reading, taken): (Reading, Rows), why: &str) {
    let all = rest(reading, taken).await;
    assert!(all.ended == 0 && matches!(&all.errors[..], [error] if error.contains(why)), "{all:?}");
}

#[test]
fn a_client_that_goes_leaves_nothing() {
    serve(PLENTY, |served| async move {
        served.insert(MANY).await;
        let (stalled, _) = stalled_query(&served).await;
        overwrite(&served).await;
        assert_eq!(served.temporary_files().len(), 1);
        drop(stalled);
        // `serve` checks that no temporary file is left.
    });
}

#[test]
fn a_state_that_cant_be_kept_costs_only_its_read() {
    for fails in [Error::NoSpace, Error::Io] {
        serve(PLENTY, move |served| async move {
            served.insert(MANY).await;
            let unlucky = stalled_query(&served).await;
            let written = served.execute("UPDATE t SET b = hex(randomblob(500))").await;
            let (lucky, taken) = stalled_query(&served).await;
            served.disk.arm(Failure { counted: Counted::Writes, path: "tmp/kept-".into(), after: 0, error: fails });
            assert!(served.checkpoint().await >= written, "a failed copy held up the checkpoint");
            assert!(!served.disk.is_armed(), "nothing failed");

            assert_lost(unlucky, "can't be kept any longer").await;
            assert_eq!(rest(lucky, taken).await.rows as u64, MANY);
        });
    }
}

#[test]
fn slow_clients_share_their_old_pages_up_to_a_limit() {
    // This limit on disk space, together with the memory for old pages, is enough for one copy of the table, but not
    // for two.
    serve(4 << 20, |served| async move {
        served.insert(MANY).await;
        let oldest = stalled_query(&served).await;
        let shared = stalled_query(&served).await;
        let shared_too = stalled_query(&served).await;
        overwrite(&served).await;
        for (reading, taken) in [shared, shared_too] {
            assert_eq!(rest(reading, taken).await.rows as u64, MANY);
        }
        let (younger, taken) = stalled_query(&served).await;
        // To make room, the read that has kept the most old pages is ended.
        overwrite(&served).await;
        assert_lost(oldest, "more than 4 MiB have changed").await;
        assert_eq!(rest(younger, taken).await.rows as u64, MANY);
    });
}

#[test]
fn a_disk_that_fills_up_ends_the_slow_first() {
    serve(PLENTY, |served| async move {
        served.insert(MANY).await;
        let stalled = stalled_query(&served).await;
        let written = served.execute("UPDATE t SET b = hex(randomblob(500))").await;
        // This much space is enough for a checkpoint, but too little to keep old pages.
        served.disk.set_capacity(Some(served.disk.used() + (24 << 20)));
        assert!(served.checkpoint().await >= written, "a slow client held up the checkpoint");
        assert_lost(stalled, "the disk is nearly full").await;
        assert_eq!(served.read("SELECT count(*) FROM t").await.first, Some(MANY as i64));
        served.disk.set_capacity(None);
    });
}

/// Starts a query and reads only its first rows. Returns both.
async fn stalled_query(served: &SingleStore) -> (Reading, Rows) {
    let reading = served.query(&[ROWS]).await.unwrap();
    let taken = take(&reading, 5).await;
    (reading, taken)
}

/// Starts a backup and reads only its first piece. Returns both.
async fn stalled_backup(served: &SingleStore, format: Format) -> (rqlite::store::backup::Backup, Vec<u8>) {
    let mut backup = served.backup(format).await;
    let first = backup.next().await.unwrap().unwrap();
    (backup, first)
}

#[test]
fn a_client_that_stops_reading_a_backup_stops_nobody() {
    for format in [Format::Binary, Format::Delete, Format::Vacuumed, Format::Sql { tables: Vec::new() }] {
        let reads_a_copy = format == Format::Vacuumed;
        serve(PLENTY, move |served| async move {
            served.insert(1000).await;
            let (stalled, mut bytes) = stalled_backup(&served, format.clone()).await;
            let written = write_ahead(&served).await;
            let began = Instant::now();
            assert!(served.checkpoint().await >= written, "{format:?} held up the checkpoint");
            assert!(began.elapsed() < Duration::from_millis(100), "{format:?}: {:?}", began.elapsed());
            let is_spooled = served.temporary_files().iter().any(|name| name.starts_with("lease-"));
            assert_eq!(is_spooled, !reads_a_copy, "{format:?}: {:?}", served.temporary_files());
            let other = served.backup(format.clone()).await;
            assert!(other.index >= written);
            drop(other);

            bytes.extend(all(stalled).await.unwrap());
            assert_eq!(count(&bytes), 1000, "{format:?}");
        });
    }
}

/// Changes a page that a stalled backup has yet to read, and adds 50 rows. Returns the index of that write.
async fn write_ahead(served: &SingleStore) -> u64 {
    served.execute("UPDATE t SET b = lower(b) WHERE id = 990").await;
    served.insert(50).await
}

fn copies(served: &SingleStore) -> usize {
    served.temporary_files().iter().filter(|name| name.starts_with("lease-")).count()
}

#[test]
fn backups_share_a_copy_and_idle_ones_end_when_space_is_short() {
    serve(PLENTY, |served| async move {
        served.insert(1000).await;
        let (idle, _) = stalled_backup(&served, Format::Binary).await;
        let (also_idle, _) = stalled_backup(&served, Format::Binary).await;
        let (mut slow, mut slow_bytes) = stalled_backup(&served, Format::Binary).await;
        write_ahead(&served).await;
        served.checkpoint().await;
        assert_eq!(copies(&served), 1, "{:?}", served.temporary_files());

        tokio::time::sleep(Duration::from_secs(61)).await;
        slow_bytes.extend(slow.next().await.unwrap().unwrap());
        let (new, mut new_bytes) = stalled_backup(&served, Format::Binary).await;
        served.disk.set_capacity(Some(served.disk.used() + (60 << 20)));
        let written = served.insert(1).await;
        assert!(served.checkpoint().await >= written, "{:?}", served.temporary_files());
        served.disk.set_capacity(None);

        for ended in [idle, also_idle] {
            assert!(all(ended).await.unwrap_err().to_string().contains("stopped reading"));
        }
        slow_bytes.extend(all(slow).await.unwrap());
        new_bytes.extend(all(new).await.unwrap());
        assert_eq!((count(&slow_bytes), count(&new_bytes)), (1000, 1050));
    });
}

/// If a stop didn't end running backups, the node's last checkpoint would first have to save old pages for them.
#[test]
fn a_stop_ends_backups_and_leaves_no_copies() {
    serve(PLENTY, |served| async move {
        served.insert(1000).await;
        let (mut stalled, _) = stalled_backup(&served, Format::Binary).await;
        let (_vacuumed, _) = stalled_backup(&served, Format::Vacuumed).await;
        write_ahead(&served).await;
        let began = Instant::now();
        served.store.close().await;
        assert!(began.elapsed() < Duration::from_secs(4), "{:?}", began.elapsed());
        assert_eq!(stalled.next().await.unwrap_err().to_string(), "the node is stopping");
        assert!(served.temporary_files().is_empty(), "{:?}", served.temporary_files());
    });
}

#[test]
fn a_backup_takes_space_only_for_the_pages_that_change() {
    serve(PLENTY, |served| async move {
        served.insert(1000).await;
        let whole = all(served.backup(Format::Binary).await).await.unwrap();
        let (stalled, mut bytes) = stalled_backup(&served, Format::Binary).await;
        served.execute("DELETE FROM t WHERE id = 700").await;
        served.checkpoint().await;
        let kept = served.disk.content("/data/tmp/lease-0".as_ref()).unwrap();
        assert!(kept.len() < whole.len() / 20, "{} of {} bytes", kept.len(), whole.len());
        // The next checkpoint also cuts the file short.
        served.execute("DELETE FROM t").await;
        served.execute("VACUUM").await;
        served.checkpoint().await;
        bytes.extend(all(stalled).await.unwrap());
        assert!(bytes == whole);
    });
}

#[test]
fn a_backup_that_cant_be_kept_is_lost_alone() {
    serve(PLENTY, |served| async move {
        served.insert(1000).await;
        let (unlucky, _) = stalled_backup(&served, Format::Binary).await;
        let (lucky, mut bytes) = stalled_backup(&served, Format::Binary).await;
        let written = write_ahead(&served).await;
        let path = "tmp/lease-0".into();
        let error = Error::NoSpace;
        served.disk.arm(Failure { counted: Counted::Writes, path, after: 0, error });
        assert!(served.checkpoint().await >= written);
        assert!(all(unlucky).await.is_err(), "a backup that lost its file was complete");
        bytes.extend(all(lucky).await.unwrap());
        assert_eq!(count(&bytes), 1000);
        assert_eq!(count(&all(served.backup(Format::Binary).await).await.unwrap()), 1050);
    });
}

/// Vacuumed backups are made from a copy of the database. If a disk error left this copy in WAL mode, the pages that
/// VACUUM writes would go to the WAL, and be missing from the backup.
#[test]
fn a_copy_that_the_disk_fails_is_no_backup() {
    serve(PLENTY, |served| async move {
        served.insert(300).await;
        served.execute("DELETE FROM t WHERE id > 100").await;
        let mut all_broken = 0;
        // Let all kinds of changes to the journal fail, and not only writes, because removing the journal is a change
        // too.
        let counted = [Counted::Writes, Counted::Syncs, Counted::Reads].map(|counted| (counted, "tmp/"));
        for (counted, path) in counted.into_iter().chain([(Counted::Changes, "-journal")]) {
            let mut broken = 0;
            let mut whole = 0;
            for after in 0.. {
                served.disk.arm(Failure { counted, path: path.into(), after, error: Error::Io });
                let bytes = match served.try_backup(Format::Vacuumed).await {
                    Ok(backup) => all(backup).await.ok(),
                    Err(_) => None,
                };
                let has_failed = served.disk.disarm() == 0;
                match bytes {
                    None => broken += 1,
                    Some(bytes) => {
                        whole += 1;
                        assert_eq!(count(&bytes), 100, "{counted:?} {after}");
                        let is_vacuumed = bytes.get(18) == Some(&1) && bytes.len() < 200 << 10;
                        assert!(is_vacuumed, "{path} {counted:?} {after} did no VACUUM");
                    }
                }
                if !has_failed {
                    break;
                }
            }
            assert!(whole > 0, "{counted:?}");
            all_broken += broken;
        }
        assert!(all_broken > 2, "only {all_broken} backups failed");
    });
}

/// A load replaces the database file. No checkpoint writes to the old file any more, so a backup that still reads it
/// needs no copy.
#[test]
fn a_pin_on_a_replaced_database_is_not_spooled() {
    serve(PLENTY, |served| async move {
        served.insert(1000).await;
        let (stalled, mut bytes) = stalled_backup(&served, Format::Binary).await;
        served
            .load(database_file("CREATE TABLE t(id INTEGER PRIMARY KEY, b); INSERT INTO t(b) VALUES(1), (1), (1)"))
            .await;
        served.insert(4).await;
        served.checkpoint().await;
        assert_eq!(served.temporary_files(), [""; 0]);
        bytes.extend(all(stalled).await.unwrap());
        assert_eq!(count(&bytes), 1000);
        assert_eq!(served.read("SELECT count(*) FROM t").await.first, Some(7));
    });
}

/// Counts the rows of `t` in a backup of any format.
fn count(bytes: &[u8]) -> i64 {
    let scratch = Scratch::new();
    let database = match std::str::from_utf8(bytes) {
        Ok(text) if text.starts_with("PRAGMA") => {
            let database = scratch.open(b"").unwrap();
            database.connection.execute_batch(text).unwrap();
            database
        }
        _ => scratch.open(bytes).unwrap(),
    };
    database.connection.query_row("SELECT count(*) FROM t", [], |row| row.get(0)).unwrap()
}
