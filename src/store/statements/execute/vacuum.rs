//! Runs a VACUUM in parts (`src/db/writes/vacuum.rs`). Each part is an entry of the log, and other writes run in
//! between. The client gets its answer after the last part.
//!
//! A VACUUM is split only if the request contains no other statement. It isn't split in a small database, where running
//! it as a whole is faster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Executor;
use crate::Error;
use rqlite_base::sql::{Class, classify, statements, words};
use rqlite_base::world::{Event, spawn};
use rqlite_db::command::{Author, Execute, Kind, Limits, Vacuum};
use rqlite_db::execute::Executed;
use rqlite_db::value::StatementResult;
use rqlite_raft::consensus::Proposed;
use rqlite_raft::machine::Response;

/// Size of a part in bytes. Other writes are blocked while a part's pages are read and some of them are rewritten.
const PART_BYTES: u32 = 1 << 20;

/// Databases of fewer bytes are vacuumed as a whole.
const DATABASE_BYTES_MIN: u64 = 4 << 20;

/// Maximum number of passes over the whole database. If nobody writes, two are enough.
const ROUNDS_MAX: u32 = 4;

/// From the second pass on, the database is compact enough if less than one page in this many is free.
const PAGES_PER_FREE_PAGE: u32 = 100;

/// Whether the request is a VACUUM, and nothing else.
pub(super) fn is_vacuum(request: &Execute) -> bool {
    let mut texts = request.statements.texts();
    let (Some(sql), None, false) = (texts.next(), texts.next(), request.transaction) else { return false };
    // This runs for every write, so check the first word before classifying the whole statement.
    let verb = words(sql).find(|word| !word.is(";"));
    verb.is_some_and(|verb| verb.is("VACUUM")) && classify(sql) == Class::Vacuum && statements(sql).count() == 1
}

impl Executor {
    /// Whether a VACUUM is divided into parts now.
    pub(crate) fn vacuums_in_parts(&self) -> bool {
        let is_large = self.core.free_space.used().is_ok_and(|bytes| bytes >= DATABASE_BYTES_MIN);
        is_large || self.core.world.chaos.should_inject("VACUUM in parts")
    }

    /// Runs a VACUUM to its end, even if the client disconnects. Returns `None` if this database can't be vacuumed in
    /// parts, and needs SQLite's own VACUUM.
    pub(super) async fn vacuum(
        self: &Arc<Self>,
        author: Option<Author>,
        limit: Option<Duration>,
    ) -> Result<Option<(Executed, u64)>, Error> {
        let executor = self.clone();
        let task = async move {
            let vacuum = executor.vacuums.wait(|| executor.vacuum_to_the_end(author.as_ref()));
            match limit {
                Some(limit) => timeout(limit, vacuum).await.unwrap_or_else(|_| Ok(Some(executor.timed_out()))),
                None => vacuum.await,
            }
        };
        spawn(task).await.map_err(|_| Error::LeadershipLost)?
    }

    async fn vacuum_to_the_end(&self, author: Option<&Author>) -> Result<Option<(Executed, u64)>, Error> {
        let began = Instant::now();
        let mut last = 0;
        let bytes = if self.core.world.chaos.should_inject("VACUUM in tiny parts") { 1 } else { PART_BYTES };
        for round in 0..ROUNDS_MAX {
            let mut from = None;
            let packs = round == 0;
            loop {
                let turn = self.proposer.write_lock.share().await;
                let began_part = Instant::now();
                // A part must not use up the reserved disk space. In the worst case it sorts the whole list of free
                // pages, which writes less than a hundredth of the database.
                let growth_bytes = self.proposer.allowance()?.growth_bytes;
                if growth_bytes > 0 && growth_bytes < self.core.free_space.used().unwrap_or(0) / 100 {
                    return Err(Error::DiskLow);
                }
                self.proposer.enqueue(None).await?.finish();
                let part = Kind::Vacuum(Vacuum { from, bytes, packs });
                let Proposed { index, response } =
                    self.proposer.propose_for(author.into(), part, Limits::default()).await?;
                drop(turn);
                let Response::Vacuumed(vacuumed) = response else { return Err(Error::LeadershipLost) };
                let Some(vacuumed) = vacuumed else { return Ok(None) };
                let is_alone = index == last + 1;
                from = vacuumed.next;
                last = index;
                if from.is_none() {
                    let is_compact =
                        vacuumed.free == 0 || round > 0 && vacuumed.free < vacuumed.pages / PAGES_PER_FREE_PAGE;
                    if is_compact {
                        return Ok(Some((self.vacuumed(began), last)));
                    }
                    break;
                }
                if !is_alone {
                    // Other writes are running, and had to wait for this part. Give them as much time as the part took.
                    sleep(began_part.elapsed()).await;
                }
            }
        }
        Ok(Some((self.vacuumed(began), last)))
    }

    fn timed_out(&self) -> (Executed, u64) {
        let results = vec![StatementResult::Error("execute timeout".into())];
        let last = self.core.observed.get().last_command;
        (Executed { results, ..Executed::default() }, last.map_or(0, |last| last.index))
    }

    /// Returns the result that the client would get from SQLite's own VACUUM.
    fn vacuumed(&self, began: Instant) -> Executed {
        self.core.world.chaos.note(Event::VacuumDoneInParts);
        self.core.metrics.db.executions.increment();
        let result = StatementResult::Write { last_insert_id: 0, rows_affected: 0, elapsed: began.elapsed() };
        Executed { results: vec![result], changed: true, ..Executed::default() }
    }
}

/// Lets one VACUUM run at a time. All callers that arrive meanwhile share the next VACUUM, so that a client's retries
/// don't each start another.
#[derive(Default)]
pub(crate) struct Vacuums<T = (Executed, u64)> {
    /// Number of VACUUMs that have begun.
    begun: AtomicU64,
    /// Locked while a VACUUM runs. Contains the result of the last VACUUM, if that one ran to its end.
    result: Mutex<Option<T>>,
}

impl<T: Clone> Vacuums<T> {
    pub(super) fn is_running(&self) -> bool {
        self.result.try_lock().is_err()
    }

    /// Returns the result of a VACUUM that begins after this call. That is either `run`, or the VACUUM of another
    /// caller that was waiting too.
    async fn wait<F>(&self, run: impl FnOnce() -> F) -> Result<Option<T>, Error>
    where
        F: Future<Output = Result<Option<T>, Error>>,
    {
        let begun = self.begun.load(Ordering::SeqCst);
        let mut result = self.result.lock().await;
        if self.begun.load(Ordering::SeqCst) == begun || result.is_none() {
            self.begun.fetch_add(1, Ordering::SeqCst);
            *result = None;
            *result = run().await?;
        }
        Ok(result.clone())
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use tokio::sync::Semaphore;

    use super::*;
    use rqlite_db::command::Statement;

    #[tokio::test]
    async fn one_vacuum_runs_at_a_time_and_those_who_wait_share_the_next_one() {
        let vacuums = Vacuums::default();
        let begun = AtomicU64::new(0);
        let go = Semaphore::new(0);
        let wait = || {
            let run = || async {
                let number = begun.fetch_add(1, Ordering::Relaxed);
                go.acquire().await.unwrap().forget();
                if number == 1 { Err(Error::LeadershipLost) } else { Ok(Some(number)) }
            };
            Box::pin(vacuums.wait(run))
        };
        let mut first = wait();
        assert!(poll!(&mut first).is_pending());
        let mut others = [wait(), wait(), wait()];
        for other in &mut others {
            assert!(poll!(other).is_pending());
        }
        go.add_permits(1);
        assert_eq!(first.await.unwrap(), Some(0));

        // If a VACUUM fails, the next waiting caller starts its own.
        let [second, third, fourth] = others;
        go.add_permits(2);
        assert!(matches!(second.await, Err(Error::LeadershipLost)));
        assert_eq!(third.await.unwrap(), Some(2));
        assert_eq!(fourth.await.unwrap(), Some(2));
        go.add_permits(1);
        assert_eq!(wait().await.unwrap(), Some(3));
    }

    #[test]
    fn only_a_vacuum_by_itself_is_divided() {
        check(&["VACUUM"], true);
        check(&[" vacuum ; "], true);
        check(&["VACUUM /* app=shop */"], true);
        check(&["-- weekly\nVACUUM \"main\"; -- done"], true);
        check(&["; VACUUM"], true);
        check(&["WITH t AS (SELECT 1) VACUUM"], false);
        check(&["VACUUM INTO 'a'"], false);
        check(&["VACUUM", "VACUUM"], false);
        check(&["VACUUM; SELECT 1"], false);
        check(&[], false);

        #[track_caller]
        fn check(sqls: &[&str], want: bool) {
            let statement = |sql: &&str| Statement { sql: sql.to_string(), parameters: Vec::new() };
            let statements: Vec<_> = sqls.iter().map(statement).collect();
            let mut request = Execute { statements: statements.into(), transaction: false };
            assert_eq!(is_vacuum(&request), want, "{sqls:?}");
            request.transaction = true;
            assert!(!is_vacuum(&request));
        }
    }
}
