//! Writes, which go through the log.

mod vacuum;

use std::sync::Arc;
use std::time::Duration;

use self::vacuum::Vacuums;
use super::backlog::Shape;
use super::consistency::Consistency;
use super::memory;
use super::proposer::{Proposer, Sender};
use crate::lifecycle::core::Core;
use crate::upkeep::damage::Damage;
use crate::{Error, Store};
use rqlite_base::sql::Pragma;
use rqlite_db::command::{Execute, Kind, Statements};
use rqlite_db::execute::Executed;
use rqlite_db::pragmas::sets_what_always_holds;
use rqlite_db::value::StatementResult;
use rqlite_raft::machine::Response;

impl Store {
    /// Runs the statements of a request on every node. Returns their results and the index of their entry.
    ///
    /// Errors: [`Error::DisallowedPragma`] and [`Error::EnqueueTimeout`]: nothing was run; [`Error::LeadershipLost`]:
    ///         the outcome is unknown.
    pub async fn execute(&self, request: Execute, db_timeout: Option<Duration>) -> Result<(Executed, u64), Error> {
        check_pragmas(&request.statements)?;
        self.parts.executor.run(self.author.as_ref().into(), request, Kind::Execute, db_timeout).await
    }

    /// Whether every voter has `bytes` of memory for [preparing](rqlite_base::sql::bytes_to_prepare) a statement. A
    /// statement that needs more must stay out of the log: it would crash a node, and would do so again at each
    /// restart.
    pub fn can_prepare(&self, bytes: usize) -> bool {
        bytes <= self.parts.executor.proposer.preparing_bytes()
    }

    /// Whether this node leads, and a VACUUM has stopped before its last part.
    pub fn has_unfinished_vacuum(&self) -> bool {
        let is_unfinished = self.parts.core.observed.get().is_vacuum_unfinished;
        is_unfinished && !self.parts.executor.vacuums.is_running() && self.is_leader()
    }
}

/// Runs the statements of clients through the log.
pub(crate) struct Executor {
    pub(crate) core: Arc<Core>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) consistency: Arc<Consistency>,
    pub(crate) damage: Arc<Damage>,
    pub(crate) vacuums: Vacuums,
}

impl Executor {
    /// Fails if this node currently accepts no writes.
    pub(crate) fn check_writable(&self) -> Result<(), Error> {
        if self.consistency.is_standby() {
            return Err(Error::Standby);
        }
        if self.consistency.awaits_backup() || self.damage.is_damaged() {
            return Err(Error::NotReady);
        }
        if self.core.free_space.is_full() { Err(Error::DiskLow) } else { Ok(()) }
    }

    /// Writes a request to the log, as one entry of this `kind`.
    pub(crate) async fn run(
        self: &Arc<Self>,
        sender: Sender<'_>,
        request: Execute,
        kind: fn(Execute) -> Kind,
        db_timeout: Option<Duration>,
    ) -> Result<(Executed, u64), Error> {
        self.check_writable()?;
        if vacuum::is_vacuum(&request)
            && self.vacuums_in_parts()
            && let Some(vacuumed) = self.vacuum(sender.author.cloned(), db_timeout).await?
        {
            return Ok(vacuumed);
        }
        let _turn = self.proposer.write_lock.share_or_fail(sender.busy_timeout).await?;
        let admission = self.proposer.enqueue(Some(Shape::of(&request.statements))).await?;
        let mut limits = self.proposer.limits(request.statements.size(), db_timeout)?;
        limits.rows_bytes = memory::for_rows(self.core.options.memory);
        let proposed = self.proposer.propose_for(sender, kind(request), limits).await?;
        if let Response::Executed(executed) = &proposed.response
            && let Some(cost) =
                executed.results.iter().filter_map(StatementResult::elapsed).reduce(|sum, time| sum + time)
        {
            admission.record_cost(cost);
        }
        admission.finish();
        match proposed.response {
            Response::Executed(executed) => Ok((executed, proposed.index)),
            other => unreachable!("a request answers with results, not with {other:?}"),
        }
    }
}

/// Refuses a request with a pragma that would break the node, before anything runs. `journal_mode=WAL` is allowed:
/// migrations often begin with it, and it changes nothing here.
pub fn check_pragmas(statements: &Statements) -> Result<(), Error> {
    let holds = |sql: &&str| {
        Pragma::assigned(sql, "journal_mode").is_some_and(|mode| sets_what_always_holds("journal_mode", &mode))
    };
    statements.texts().filter(|sql| !holds(sql)).try_for_each(check_pragma)
}

/// Refuses SQL text that begins with a pragma that would break the node, as rqlite does. If such a pragma comes later
/// in the text, SQLite's authorizer refuses it.
///
/// Source: rqlite `db/db_common.go` `BreakingPragmas`; `docs/reference/http.md`.
pub(crate) fn check_pragma(sql: &str) -> Result<(), Error> {
    let Some((name, has_argument)) = Pragma::named(sql) else { return Ok(()) };
    let is_disallowed = match name.as_str() {
        "journal_mode" | "wal_autocheckpoint" | "synchronous" | "query_only" => has_argument,
        "wal_checkpoint" => true,
        _ => false,
    };
    if !is_disallowed {
        return Ok(());
    }
    // rqlite doesn't notice a pragma that follows a comment, as in a migration file. In that case its clients expect a
    // response with results, which `Refused` produces and `DisallowedPragma` doesn't.
    let is_seen_by_rqlite = sql.trim_start().get(..6).is_some_and(|word| word.eq_ignore_ascii_case("PRAGMA"));
    Err(if is_seen_by_rqlite { Error::DisallowedPragma } else { Error::Refused(Error::DisallowedPragma.to_string()) })
}
