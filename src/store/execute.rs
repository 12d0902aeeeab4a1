//! Writes, which go through the log.

mod vacuum;

use std::sync::LazyLock;
use std::time::Duration;

use regex_lite::Regex;

pub use self::vacuum::Vacuums;
use super::free_space::Allowance;
use super::{Error, Store};
use rqlite_raft::machine::Response;
use rqlite_storage::command::{Execute, Kind, Limits, Statements};
use rqlite_storage::db::budget::{STATEMENT_STEPS, STEPS_PER_MS};
use rqlite_storage::db::execute::Executed;

/// For a request larger than this many bytes, the free space is checked separately.
const LARGE: usize = 1 << 20;

impl Store {
    /// Runs the statements of a request on every node. Returns their results and the index of their entry.
    ///
    /// Errors: [`Error::DisallowedPragma`] and [`Error::EnqueueTimeout`]: nothing was run; [`Error::LeadershipLost`]:
    ///         the outcome is unknown.
    pub async fn execute(&self, request: Execute, db_timeout: Option<Duration>) -> Result<(Executed, u64), Error> {
        check_pragmas(&request.statements)?;
        self.run(request, Kind::Execute, db_timeout).await
    }

    /// Writes a request to the log, as one entry of this `kind`.
    pub(super) async fn run(
        &self,
        request: Execute,
        kind: fn(Execute) -> Kind,
        db_timeout: Option<Duration>,
    ) -> Result<(Executed, u64), Error> {
        if self.awaits_backup() {
            return Err(Error::NotReady);
        }
        if self.free_space.is_used_up() {
            return Err(Error::DiskLow);
        }
        if vacuum::is_vacuum(&request)
            && self.vacuums_in_parts()
            && let Some(vacuumed) = self.vacuum(db_timeout).await?
        {
            return Ok(vacuumed);
        }
        self.enqueue().await?;
        let limits = self.limits(request.statements.size(), db_timeout)?;
        let proposed = self.propose(kind(request), limits).await?;
        match proposed.response {
            Response::Executed(executed) => Ok((executed, proposed.index)),
            other => unreachable!("a request answers with results, not with {other:?}"),
        }
    }
}

impl Store {
    /// Returns the limits of an entry whose statements have `size` bytes.
    pub(super) fn limits(&self, size: usize, db_timeout: Option<Duration>) -> Result<Limits, Error> {
        let request_steps = db_timeout.map_or(0, |timeout| (timeout.as_millis() as u64).max(1) * STEPS_PER_MS);
        let Allowance { max_bytes, growth_bytes } = self.allowance()?;
        if size > LARGE {
            self.free_space.admit(size as u64).map_err(|_| Error::DiskLow)?;
        }
        let statement_bytes = self.statement_bytes();
        Ok(Limits { request_steps, statement_steps: STATEMENT_STEPS, max_bytes, growth_bytes, statement_bytes })
    }

    /// Returns how much disk space an entry may take.
    pub(super) fn allowance(&self) -> Result<Allowance, Error> {
        let voters = self.members().into_iter().filter(|member| member.is_voter);
        let rooms = voters.filter_map(|voter| self.raft.network.reports.of(&voter.id)).map(|report| report.room);
        self.free_space.allowance(rooms.filter(|room| *room > 0))
    }
}

/// Refuses a request with a pragma that would break the node, before anything runs.
pub fn check_pragmas(statements: &Statements) -> Result<(), Error> {
    statements.texts().try_for_each(check_pragma)
}

/// Refuses a text that begins with such a pragma, as rqlite does. SQLite's authorizer refuses what these patterns miss.
///
/// Quirk:  the patterns are rqlite's, which a comment or another spelling gets past. So this doesn't ask `sql::classify`.
/// Source: rqlite `db/db_common.go` `BreakingPragmas`; `docs/reference/http.md`.
pub(super) fn check_pragma(sql: &str) -> Result<(), Error> {
    static PATTERNS: LazyLock<Vec<Regex>> = LazyLock::new(|| {
        [
            r"(?i)^\s*PRAGMA\s+(\w+\.)?journal_mode\s*=",
            r"(?i)^\s*PRAGMA\s+wal_autocheckpoint\s*=",
            r"(?i)^\s*PRAGMA\s+(\w+\.)?wal_checkpoint",
            r"(?i)^\s*PRAGMA\s+(\w+\.)?synchronous\s*=",
            r"(?i)^\s*PRAGMA\s+(\w+\.)?query_only\s*=",
        ]
        .map(|pattern| Regex::new(pattern).expect("the pattern is valid"))
        .into()
    });
    // A batch has many texts, and few of them are pragmas. So the first word is checked before the slower patterns.
    let is_pragma = sql.trim_start().get(..6).is_some_and(|start| start.eq_ignore_ascii_case("pragma"));
    if is_pragma && PATTERNS.iter().any(|pattern| pattern.is_match(sql)) {
        Err(Error::DisallowedPragma)
    } else {
        Ok(())
    }
}
