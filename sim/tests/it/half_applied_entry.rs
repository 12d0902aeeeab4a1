//! A fault in the middle of an entry leaves half a request in the database. The process then ends, and until it has
//! ended, no read may show the half-applied request.

use rqlite::command::{Execute, Statement};
use sim::world::disk::{Counted, Error, Failure};

use crate::single_store::{rest, serve, take};

#[test]
fn no_read_shows_half_a_request() {
    serve(1 << 20, |served| async move {
        served.insert(20).await;
        let before = served.query(&["SELECT id FROM t"]).await.unwrap();
        let taken = take(&before, 1).await;
        // Writes that follow a read in a request don't share a transaction. The first INSERT is therefore already
        // committed when the second one fails.
        let statements = ["SELECT 1", "INSERT INTO t(b) VALUES(1)", "INSERT INTO t(b) VALUES(2)"];
        let statements = statements.map(|sql| Statement { sql: sql.into(), parameters: Vec::new() }).into();
        // The first INSERT writes one frame to the WAL, which takes two disk writes. The third disk write, which fails,
        // belongs to the second INSERT.
        let path = ".sqlite-wal".into();
        let error = Error::Io;
        served.disk.arm(Failure { counted: Counted::Writes, path, after: 2, error });
        let failed = served.store.execute(Execute { statements, transaction: false }, None).await;
        assert!(failed.is_err(), "{failed:?}");
        assert!(served.store.failed().await.contains("cannot apply log entry"), "the node reports no fault");

        let after = served.query(&["SELECT count(*) FROM t"]).await.unwrap();
        for rows in [rest(after, Default::default()).await, rest(before, taken).await] {
            assert_eq!((rows.ended, rows.errors), (0, vec!["the node is stopping".to_string()]));
        }
    });
}
