//! Runs `PRAGMA optimize` for a client, and finds out which tables that has analysed.

use std::collections::BTreeSet;

use crate::{Error, Store};
use rqlite_base::sql::identifier;
use rqlite_db::command::{Execute, Kind, Statement};
use rqlite_db::value::{StatementResult, Value};

const STATISTICS: &str = "SELECT CAST(tbl AS TEXT), quote(idx) || quote(stat) FROM sqlite_stat1";

/// How many rows of each index an analysis examines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// As many as `PRAGMA optimize` chooses. A writer ignores `PRAGMA analysis_limit`, so there is no other limit.
    Sample,
    AllRows,
}

impl Store {
    /// Analyses the tables that SQLite recommends, on every node. Returns the number of tables whose statistics have
    /// changed.
    pub async fn optimize(&self, depth: Depth) -> Result<usize, Error> {
        // All three are in one entry, so that no other write comes between them.
        let results = self.run_logged([STATISTICS, "PRAGMA optimize", STATISTICS].map(String::from)).await?;
        results.iter().skip(1).take(1).try_for_each(check)?;
        let before = statistics(results.first());
        let after = statistics(results.get(2));
        let tables: BTreeSet<&String> = before.symmetric_difference(&after).map(|(table, _)| table).collect();
        if depth == Depth::AllRows && !tables.is_empty() {
            let statements: Vec<_> = tables.iter().map(|table| format!("ANALYZE main.{}", identifier(table))).collect();
            self.run_logged(statements).await?.iter().try_for_each(check)?;
        }
        Ok(tables.len())
    }

    /// Runs statements in one entry, and returns their results with all rows.
    async fn run_logged(&self, texts: impl IntoIterator<Item = String>) -> Result<Vec<StatementResult>, Error> {
        let statements: Vec<_> = texts.into_iter().map(|sql| Statement { sql, parameters: Vec::new() }).collect();
        let request = Execute { statements: statements.into(), transaction: false };
        let (executed, _) = self.parts.executor.run(self.author.as_ref().into(), request, Kind::Request, None).await?;
        match executed.error {
            Some(error) => Err(Error::Refused(error.message)),
            None => Ok(executed.results),
        }
    }
}

fn check(result: &StatementResult) -> Result<(), Error> {
    match result {
        StatementResult::Error(error) | StatementResult::ReadError(error) => Err(Error::Refused(error.message.clone())),
        StatementResult::Write { .. } | StatementResult::Rows { .. } => Ok(()),
    }
}

/// Returns the rows of [`STATISTICS`]. That query fails until the first analysis has created its table.
fn statistics(result: Option<&StatementResult>) -> BTreeSet<(String, Vec<u8>)> {
    let Some(StatementResult::Rows { rows, .. }) = result else { return BTreeSet::new() };
    let pair = |row: &Vec<Value>| match row.as_slice() {
        [Value::Text(table), Value::Text(rest)] => Some((String::from_utf8_lossy(table).into_owned(), rest.clone())),
        _ => None,
    };
    rows.iter().filter_map(pair).collect()
}
