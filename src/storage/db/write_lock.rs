//! Write locks for transactions that insert into the same table. SQLite gives a new row the next rowid, and the client learns it at
//! once. So of two transactions that insert at the same time, only one could be committed. Instead, the second one waits until the
//! first has ended, and gets the following rowid.
//!
//! The locks only avoid conflicts: a transaction is validated at its commit. So a lock may expire, and an idle client doesn't block
//! others for long. Some clients can't even continue before the waiting one has its response, such as threads in Python.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use rqlite_base::sql::{Class, Verb, classify};
use rqlite_base::world::spawn;

/// A lock expires if the client is idle for this long between two requests.
const IDLE_TIMEOUT: Duration = Duration::from_millis(50);

/// A lock expires after this time, even if the transaction goes on.
const HOLD_MAX: Duration = Duration::from_millis(500);

/// A transaction that has waited for this long goes on without the lock.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The locks, by table. Cloning is cheap.
#[derive(Clone, Default)]
pub(super) struct WriteLocks(Arc<Mutex<BTreeMap<String, Arc<Semaphore>>>>);

/// What a transaction's client is doing. Its locks are released when this is dropped.
pub(super) struct ClientActivity(watch::Sender<Activity>);

#[derive(Clone, Copy, PartialEq)]
enum Activity {
    Waiting,
    Idle,
}

impl Default for ClientActivity {
    fn default() -> Self {
        Self(watch::Sender::new(Activity::Waiting))
    }
}

impl ClientActivity {
    /// Notes that the client waits for an answer.
    pub(crate) fn begin_request(&self) {
        self.0.send_replace(Activity::Waiting);
    }

    /// Notes that the client has its answer.
    pub(crate) fn end_request(&self) {
        self.0.send_replace(Activity::Idle);
    }
}

impl WriteLocks {
    /// Waits until no other transaction inserts into `table`, or until that has taken too long. Calls `must_wait` before it waits.
    /// The lock is held while `client` is active.
    pub(crate) async fn acquire(&self, table: String, client: &ClientActivity, must_wait: impl FnOnce()) {
        let table = {
            let mut tables = self.0.lock();
            tables.retain(|_, table| Arc::strong_count(table) > 1);
            tables.entry(table).or_insert_with(|| Arc::new(Semaphore::new(1))).clone()
        };
        let permit = match table.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                must_wait();
                let Ok(Ok(permit)) = timeout(WAIT_TIMEOUT, table.acquire_owned()).await else { return };
                permit
            }
        };
        let mut activity = client.0.subscribe();
        spawn(async move {
            let _permit = permit;
            let stays_active = async {
                while activity.wait_for(|activity| *activity == Activity::Idle).await.is_ok() {
                    let resumed =
                        timeout(IDLE_TIMEOUT, activity.wait_for(|activity| *activity == Activity::Waiting)).await;
                    if !resumed.is_ok_and(|resumed| resumed.is_ok()) {
                        return;
                    }
                }
            };
            // Either way, the lock is released.
            let _ = timeout(HOLD_MAX, stays_active).await;
        });
    }
}

/// Returns the table into which a statement inserts rows that may get their rowids from SQLite. `REPLACE` isn't one of them: it
/// needs to know which row it replaces.
pub(super) fn target(sql: &str) -> Option<String> {
    let Class::Write(Verb::Insert, table) = classify(sql) else { return None };
    Some(table?.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_an_insert() {
        check("INSERT INTO t(v) VALUES (1)", Some("t"));
        check("insert or ignore into main.\"Order Line\" DEFAULT VALUES", Some("order line"));
        check("WITH n AS (SELECT 1) INSERT INTO [t] SELECT * FROM n", Some("t"));
        check("INSERT OR REPLACE INTO t VALUES (1)", None);
        check("REPLACE INTO t VALUES (1)", None);
        check("WITH n AS (SELECT 1) SELECT * FROM n", None);
        check("UPDATE t SET v = 1", None);
        check("", None);

        #[track_caller]
        fn check(sql: &str, want: Option<&str>) {
            assert_eq!(target(sql).as_deref(), want, "{sql}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lock_ends_with_its_transaction_or_after_a_while() {
        rqlite_base::world::runtime::scope(1, async {
            let (locks, first, other) = (WriteLocks::default(), ClientActivity::default(), ClientActivity::default());
            let began = tokio::time::Instant::now();
            let take = async |table: &str, client: &ClientActivity| locks.acquire(table.into(), client, || ()).await;
            take("a", &first).await;
            take("b", &first).await;
            assert_eq!(locks.0.lock().len(), 2);
            let second = ClientActivity::default();
            tokio::join!(take("a", &second), async { drop(first) });
            assert_eq!(began.elapsed(), Duration::ZERO);
            // The client pauses for long.
            second.end_request();
            take("a", &other).await;
            assert!((IDLE_TIMEOUT..HOLD_MAX).contains(&began.elapsed()), "{:?}", began.elapsed());
            // This one doesn't, but its transaction is long.
            let began = tokio::time::Instant::now();
            take("a", &second).await;
            assert!((HOLD_MAX..WAIT_TIMEOUT).contains(&began.elapsed()), "{:?}", began.elapsed());
        })
        .await;
    }
}
