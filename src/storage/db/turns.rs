//! Transactions that insert into the same table take turns. SQLite gives a new row the next number, and the client learns it at once.
//! So of two transactions that insert at the same time, only one could be committed. Instead, the second one waits until the first has
//! ended, and gets the number after.
//!
//! This only avoids conflicts. Whether a transaction is valid is decided at its commit, so a turn may end early: nobody waits for long
//! because a client thinks. Some clients can't even go on before the other one has its answer, such as threads in Python.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use rqlite_base::sql::{Class, Verb, classify};
use rqlite_base::world::spawn;

/// A turn ends if the client pauses for this long between two requests.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// A turn ends after this time, even if the transaction goes on.
const TURN_MAX: Duration = Duration::from_millis(500);

/// A transaction that has waited for this long goes on without a turn.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The tables into which transactions insert now. Cloning is cheap.
#[derive(Clone, Default)]
pub(super) struct Turns(Arc<Mutex<BTreeMap<String, Arc<Semaphore>>>>);

/// What a transaction's client is doing. The turns of the transaction end when this is dropped.
pub(super) struct Pace(watch::Sender<Doing>);

#[derive(Clone, Copy, PartialEq)]
enum Doing {
    Waits,
    Pauses,
}

impl Default for Pace {
    fn default() -> Self {
        Self(watch::Sender::new(Doing::Waits))
    }
}

impl Pace {
    /// Notes that the client waits for an answer.
    pub(crate) fn waits(&self) {
        self.0.send_replace(Doing::Waits);
    }

    /// Notes that the client has its answer.
    pub(crate) fn pauses(&self) {
        self.0.send_replace(Doing::Pauses);
    }
}

impl Turns {
    /// Waits until no other transaction inserts into `table`, or until that has taken too long. Calls `must_wait` before. The turn
    /// depends on the `pace` of the client.
    pub(crate) async fn take(&self, table: String, pace: &Pace, must_wait: impl FnOnce()) {
        let table = {
            let mut tables = self.0.lock();
            tables.retain(|_, table| Arc::strong_count(table) > 1);
            tables.entry(table).or_insert_with(|| Arc::new(Semaphore::new(1))).clone()
        };
        let permit = match table.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                must_wait();
                let Ok(Ok(permit)) = timeout(WAIT_MAX, table.acquire_owned()).await else { return };
                permit
            }
        };
        let mut doing = pace.0.subscribe();
        spawn(async move {
            let _permit = permit;
            let goes_on = async {
                while doing.wait_for(|doing| *doing == Doing::Pauses).await.is_ok() {
                    let resumed = timeout(PAUSE_MAX, doing.wait_for(|doing| *doing == Doing::Waits)).await;
                    if !resumed.is_ok_and(|resumed| resumed.is_ok()) {
                        return;
                    }
                }
            };
            // Either way, the turn is over.
            let _ = timeout(TURN_MAX, goes_on).await;
        });
    }
}

/// Returns the table into which a statement inserts rows that may get their numbers from SQLite. `REPLACE` isn't one of them: it needs
/// to know which row it replaces.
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
    async fn a_turn_ends_with_its_transaction_or_after_a_while() {
        rqlite_base::world::runtime::scope(1, async {
            let (turns, first, other) = (Turns::default(), Pace::default(), Pace::default());
            let began = tokio::time::Instant::now();
            let take = async |table: &str, pace: &Pace| turns.take(table.into(), pace, || ()).await;
            take("a", &first).await;
            take("b", &first).await;
            assert_eq!(turns.0.lock().len(), 2);
            let second = Pace::default();
            tokio::join!(take("a", &second), async { drop(first) });
            assert_eq!(began.elapsed(), Duration::ZERO);
            // The client pauses for long.
            second.pauses();
            take("a", &other).await;
            assert!((PAUSE_MAX..TURN_MAX).contains(&began.elapsed()), "{:?}", began.elapsed());
            // This one doesn't, but its transaction is long.
            let began = tokio::time::Instant::now();
            take("a", &second).await;
            assert!((TURN_MAX..WAIT_MAX).contains(&began.elapsed()), "{:?}", began.elapsed());
        })
        .await;
    }
}
