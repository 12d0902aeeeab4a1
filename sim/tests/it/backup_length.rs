//! A client with HTTP/1.0 needs the length of a backup before its first byte is sent. These tests check that the length
//! can be measured, and that a backup never ends successfully with fewer bytes.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use rqlite::db::backup::Format;
use rqlite::store::backup::Options;
use sim::world::disk::{Counted, Error, Failure};

use crate::single_store::{PLENTY, all, serve};

#[test]
fn a_backup_is_measured_on_a_full_disk_and_stays_the_same_after_a_checkpoint() {
    let dump = Format::Sql { tables: Vec::new() };
    for (format, compress) in [(Format::Binary, true), (dump.clone(), false), (dump, true)] {
        let options = Options { format, compress, noleader: false, timeout: Duration::from_secs(30) };
        serve(PLENTY, move |served| async move {
            served.insert(300).await;
            let want = all(served.store.backups().backup(options.clone()).await.unwrap()).await.unwrap();
            let mut backup = served.store.backups().backup(options.clone()).await.unwrap();
            served.disk.set_capacity(Some(served.disk.used()));
            backup.measure().await.unwrap();
            served.disk.set_capacity(None);
            assert_eq!(backup.size, Some(want.len() as u64), "{options:?}");

            let written = served.execute("DELETE FROM t").await;
            assert!(served.checkpoint().await >= written);
            assert!(all(backup).await.unwrap() == want, "{options:?}");
        });
    }
}

#[test]
fn a_spool_is_stored_whole_or_not_at_all() {
    serve(PLENTY, |served| async move {
        let piece = || Ok(Bytes::from(vec![7; 200_000]));
        let spool = |last| served.store.backups().spool(stream::iter([piece(), last]));
        let backup = spool(piece()).await.unwrap();
        assert_eq!(backup.size, Some(400_000));
        assert!(all(backup).await.unwrap() == [7; 400_000]);

        assert!(spool(Err(io::Error::other("the read has failed"))).await.is_err());
        served.disk.set_capacity(Some(served.disk.used() + (8 << 20)));
        assert_eq!(spool(piece()).await.err().map(|error| error.kind()), Some(io::ErrorKind::StorageFull));
        served.disk.set_capacity(None);
        served.wait_for("the files to be removed", || served.temporary_files().is_empty()).await;
    });
}

/// The backup must end with an error. If the server just finished the gzip stream, the client would get a valid gzip
/// file with half a database in it, and could not notice.
#[test]
fn a_compressed_backup_that_loses_its_file_fails() {
    serve(PLENTY, |served| async move {
        served.insert(1000).await;
        let options =
            Options { format: Format::Binary, compress: true, noleader: false, timeout: Duration::from_secs(30) };
        let backup = served.store.backups().backup(options).await.unwrap();
        let written = served.insert(50).await;
        // Before the checkpoint can overwrite the main file, it has to save the old pages for the backup. Make that
        // fail.
        let path = "tmp/lease-0".into();
        served.disk.arm(Failure { counted: Counted::Writes, path, after: 0, error: Error::NoSpace });
        assert!(served.checkpoint().await >= written);
        assert!(all(backup).await.is_err());
    });
}
