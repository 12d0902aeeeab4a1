//! Lets SQLite check the file of this node, as a read.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use rqlite_storage::command::Statement;
use rqlite_storage::db::SqlError;
use rqlite_storage::db::check::ABOUT_PAGES;
use rqlite_storage::db::doubt::{Finding, Sign, Weight};
use rqlite_storage::db::query::QueryOptions;
use rqlite_storage::db::readers::Readers;
use rqlite_storage::db::value::{Columns, RowSink, ValueRef};

/// Pause while all readers are busy.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// Parts of SQLite's complaints about indexes. All others, apart from those about pages, are about values that break a constraint, which a sound file may contain.
const ABOUT_INDEXES: [&str; 3] = [" from index ", " in index ", " of index "];

/// Returns the damage that `sign` stands for, or `None` if the file is sound.
pub(super) async fn run(readers: &Readers, sign: &Sign) -> Option<Finding> {
    let has_failed = sign.weight >= Weight::Damage;
    let sql = if sign.weight == Weight::Changed { "PRAGMA quick_check" } else { "PRAGMA integrity_check" };
    let statements = vec![Statement { sql: sql.into(), parameters: Vec::new() }];
    // The check isn't a client's query, so it has counters of its own.
    let options = QueryOptions { is_uncached: true, ..QueryOptions::new(false, None, Arc::default()) };
    let complaints = loop {
        match readers.open(statements.clone().into(), options.clone()).await {
            Some(reading) => break reading.next(Complaints::default(), usize::MAX).await.0,
            None => sleep(BUSY_PAUSE).await,
        }
    };
    let unproved =
        complaints.failure.filter(|_| has_failed).map(|why| format!("{}, and the check with {why:?}", sign.text));
    complaints.worst.or(unproved.map(|text| Finding { text, is_grave: false }))
}

/// Keeps the first of the worst complaints.
#[derive(Default)]
struct Complaints {
    worst: Option<Finding>,
    /// Why the check has ended early, unless damage was the reason.
    failure: Option<String>,
}

impl Complaints {
    fn add(&mut self, text: &str, is_grave: bool) {
        if self.worst.as_ref().is_none_or(|worst| is_grave && !worst.is_grave) {
            let text = format!("SQLite's check says {:?}", text.lines().next().unwrap_or_default());
            self.worst = Some(Finding { text, is_grave });
        }
    }
}

impl RowSink for Complaints {
    fn begin(&mut self, _: &Columns) {}

    fn row(&mut self, row: &[ValueRef<'_>]) -> Result<(), String> {
        let text = String::from_utf8_lossy(row[0].as_bytes().unwrap_or_default());
        match text.strip_prefix(ABOUT_PAGES) {
            Some(text) => self.add(text, true),
            None if ABOUT_INDEXES.iter().any(|part| text.contains(part)) => self.add(&text, false),
            None => {}
        }
        Ok(())
    }

    fn end(&mut self, _: Duration) {}

    fn error(&mut self, text: &str) {
        self.failure = Some(text.into());
    }

    fn fail(&mut self, error: &SqlError, text: &str) {
        match Sign::of(error) {
            Some(Sign { weight: Weight::Damage, .. }) => self.add(text, true),
            _ => self.error(text),
        }
    }

    fn buffered(&self) -> usize {
        0
    }
}
