//! A fault or a damaged page in the middle of an entry leaves half a request in the database. No read may show it,
//! until the process has ended or the database is replaced.

use std::path::Path;

use rqlite::db::backup::Format;
use rqlite::db::command::{Execute, Statement};
use sim::world::disk::{Counted, Error, Failure};

use crate::single_store::{DATA, SingleStore, all, rest, serve, take};

fn request(statements: &[&str]) -> Execute {
    let statements: Vec<_> = statements.iter().map(|&sql| Statement { sql: sql.into(), parameters: vec![] }).collect();
    Execute { statements: statements.into(), transaction: false }
}

#[test]
fn no_read_shows_half_a_request() {
    serve(1 << 20, |served| async move {
        served.insert(20).await;
        let before = served.query(&["SELECT id FROM t"]).await.unwrap();
        let taken = take(&before, 1).await;
        // Writes that follow a read in a request don't share a transaction. The first INSERT is therefore already
        // committed when the second one fails.
        let statements = ["SELECT 1", "INSERT INTO t(b) VALUES(1)", "INSERT INTO t(b) VALUES(2)"];
        // The first INSERT writes one frame to the WAL, which takes two disk writes. The third disk write, which fails,
        // belongs to the second INSERT.
        let path = ".sqlite-wal".into();
        let error = Error::Io;
        served.disk.arm(Failure { counted: Counted::Writes, path, after: 2, error });
        let failed = served.store.execute(request(&statements), None).await;
        assert!(failed.is_err(), "{failed:?}");
        assert!(served.store.failed().await.contains("cannot apply log entry"), "the node reports no fault");

        let after = served.query(&["SELECT count(*) FROM t"]).await.unwrap();
        for rows in [rest(after, Default::default()).await, rest(before, taken).await] {
            assert_eq!((rows.ended, rows.errors), (0, vec!["the node is stopping".to_string()]));
        }
    });
}

/// Fills `t` with more than the writer's cache holds, and damages one of its first pages. The table `sound` is empty.
async fn damage_a_table(served: &SingleStore) {
    served.execute("CREATE TABLE sound(a)").await;
    served.insert(20_000).await;
    served.checkpoint().await;
    assert!(served.disk.flip_bit(&Path::new(DATA).join("db/1.sqlite"), 8 * 100_000));
}

#[test]
fn no_read_shows_half_a_request_that_met_damage() {
    serve(1 << 20, |served| async move {
        let backup = all(served.backup(Format::Binary).await).await.unwrap();
        damage_a_table(&served).await;
        let admitted = served.query(&["SELECT count(*) FROM sound"]).await.unwrap();
        let statements = ["SELECT 1", "INSERT INTO sound VALUES(1)", "UPDATE t SET b = 1"];
        served.store.execute(request(&statements), None).await.unwrap_err();

        assert_eq!(rest(admitted, Default::default()).await.errors, ["the database is damaged"]);
        assert!(served.query(&["SELECT count(*) FROM sound"]).await.is_err());
        served.load(backup).await;
        assert_eq!(served.read("SELECT count(*) FROM t").await.first, Some(0));
    });
}

#[test]
fn intact_pages_are_read_if_damage_has_undone_the_whole_request() {
    serve(1 << 20, |served| async move {
        damage_a_table(&served).await;
        served.store.execute(request(&["INSERT INTO sound VALUES(1)", "UPDATE t SET b = 1"]), None).await.unwrap_err();
        assert_eq!(served.read("SELECT count(*) FROM sound").await.first, Some(0));
    });
}
