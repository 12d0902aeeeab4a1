//! The content of a database as a multiset of text lines, with the operations that compare two such states.

use std::collections::BTreeMap;

/// How often each line occurs. A line is `KIND|TABLE|…`.
///
/// The part of a line after an `@` may legitimately differ between equal databases: it is a hidden rowid, or a search
/// rank. In the line of a row, a value begins with `=` if its column is generated, with `*` if it is a part of the
/// primary key, and with `#` if it is the row's [number](crate::NUMBER).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Lines(BTreeMap<String, i64>);

impl Lines {
    pub fn only(&self, kinds: &[&str]) -> Self {
        self.iter().filter(|(line, _)| kinds.contains(&line.split('|').next().unwrap())).collect()
    }

    /// Keeps only rows, search results, the schema and pragmas, and cuts off the part of each line after an `@`.
    pub fn visible(&self) -> Self {
        let lines = self.only(&["row", "found", "schema", "pragma"]);
        lines.iter().map(|(line, count)| (line.split('@').next().unwrap().into(), count)).collect()
    }

    /// Subtracts `other`: returns the lines that occur more often here than in `other`, each with the surplus.
    pub fn without(&self, other: &Self) -> Self {
        self.iter().map(|(line, count)| (line.clone(), (count - other.count(&line)).max(0))).collect()
    }

    /// Returns the change from this state to `other`: for each line, its count in `other` minus its count here, which
    /// may be negative.
    pub fn step_to(&self, other: &Self) -> Self {
        other.iter().chain(self.iter().map(|(line, count)| (line, -count))).collect()
    }

    pub fn count(&self, line: &str) -> i64 {
        self.0.get(line).copied().unwrap_or(0)
    }

    pub fn size(&self) -> i64 {
        self.0.values().map(|count| count.abs()).sum()
    }

    pub fn tables(&self) -> Vec<&str> {
        self.0.keys().filter_map(|line| line.split('|').nth(1)).collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = (String, i64)> {
        self.0.iter().map(|(line, count)| (line.clone(), *count))
    }
}

impl FromIterator<(String, i64)> for Lines {
    fn from_iter<I: IntoIterator<Item = (String, i64)>>(lines: I) -> Self {
        let mut counts = BTreeMap::new();
        lines.into_iter().for_each(|(line, count)| *counts.entry(line).or_default() += count);
        counts.retain(|_, count| *count != 0);
        Self(counts)
    }
}
