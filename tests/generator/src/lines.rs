//! What a database has, as lines of text, and the arithmetic on them.

use std::collections::BTreeMap;

/// How often each line occurs. A line is `KIND|TABLE|…`. What follows an `@` may change for good reasons: a hidden rowid, or a rank.
/// In a row, the value of a generated column begins with `=`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Lines(BTreeMap<String, i64>);

impl Lines {
    pub fn only(&self, kinds: &[&str]) -> Self {
        self.iter().filter(|(line, _)| kinds.contains(&line.split('|').next().unwrap())).collect()
    }

    /// Leaves out what may change for good reasons.
    pub fn visible(&self) -> Self {
        let lines = self.only(&["row", "found", "schema", "pragma"]);
        lines.iter().map(|(line, count)| (line.split('@').next().unwrap().into(), count)).collect()
    }

    /// Returns the lines that `other` has less often.
    pub fn without(&self, other: &Self) -> Self {
        self.iter().map(|(line, count)| (line.clone(), (count - other.count(&line)).max(0))).collect()
    }

    /// Returns how much more often `other` has each line.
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
