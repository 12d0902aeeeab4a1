//! Classifies and describes the differences between rqlite's own file, `db.sqlite`, and a replay of its log.

use std::collections::{BTreeMap, BTreeSet};

use rqlite_base::escape;
use rqlite_db::rqlite::{Contents, Difference};

/// Maximum number of tables that a message names.
const SHOWN_MAX: usize = 10;

/// The tables in which rqlite's file differs from a replay.
#[derive(Clone, Debug)]
pub(crate) struct Differences(BTreeMap<String, Difference>);

/// For each table, the columns whose values differ between two replays, because they depend on the time or on random
/// numbers. `None` stands for all columns of the table.
#[derive(Debug, Default)]
pub(crate) struct Unstable(BTreeMap<String, Option<BTreeSet<String>>>);

impl Differences {
    pub(crate) fn of(served: &Contents, replayed: &Contents) -> Self {
        Self(served.compare(replayed))
    }

    /// Whether all tables have the same definitions and numbers of rows, and only `unstable` columns have other values.
    pub(crate) fn are_only_in(&self, unstable: &Unstable) -> bool {
        self.0.iter().all(|(table, difference)| match (difference, unstable.0.get(table)) {
            (Difference::Columns(columns), Some(Some(unstable))) => columns.is_subset(unstable),
            (Difference::Columns(_), Some(None)) => true,
            _ => false,
        })
    }

    pub(crate) fn describe(&self) -> String {
        let describe = |(table, difference): (&String, &Difference)| match difference {
            Difference::OnlyInFirst => format!("{table} is only in db.sqlite"),
            Difference::OnlyInSecond => format!("{table} is only in the replay"),
            Difference::Definition => format!("{table} has another definition, index or trigger"),
            Difference::Rows { first, second } => {
                format!("the rows of {table} are {first} in db.sqlite and {second} in the replay")
            }
            Difference::Columns(columns) => {
                format!("{table} has other values in {}", Vec::from_iter(columns.iter().map(String::as_str)).join(", "))
            }
        };
        list(self.0.iter().map(describe).collect(), "; ")
    }
}

impl Unstable {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds what differs between two replays of the same entries.
    pub(crate) fn add(&mut self, one: &Contents, other: &Contents) {
        for (table, difference) in one.compare(other) {
            match (self.0.entry(table).or_insert_with(|| Some(BTreeSet::new())), difference) {
                (Some(known), Difference::Columns(columns)) => known.extend(columns),
                (known, _) => *known = None,
            }
        }
    }
}

/// Joins the first few `items` for one line of a message.
pub(crate) fn list(mut items: Vec<String>, separator: &str) -> String {
    if let Some(more @ 1..) = items.len().checked_sub(SHOWN_MAX) {
        items.splice(SHOWN_MAX.., [format!("and {more} more")]);
    }
    escape::line(&items.join(separator)).to_string()
}
