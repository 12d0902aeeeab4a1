//! Counts what occurs in a file, and keeps the first example of each kind for the report.

use std::collections::BTreeMap;

/// Number of characters of a value that a message shows.
const EXAMPLE_MAX: usize = 60;

#[derive(Clone, Debug)]
pub(crate) struct Tally<K>(BTreeMap<K, Seen>);

#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub count: u64,
    pub line: u64,
    pub example: String,
}

impl<K> Default for Tally<K> {
    fn default() -> Self {
        Tally(BTreeMap::new())
    }
}

impl<K: Ord + Copy> Tally<K> {
    pub(crate) fn add(&mut self, kind: K, line: u64, example: impl FnOnce() -> String) {
        self.0.entry(kind).or_insert_with(|| Seen { count: 0, line, example: shortened(&example()) }).count += 1;
    }

    pub(crate) fn get(&self, kind: K) -> Option<&Seen> {
        self.0.get(&kind)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (K, &Seen)> {
        self.0.iter().map(|(kind, seen)| (*kind, seen))
    }
}

impl Seen {
    /// Says where the first one is.
    pub(crate) fn place(&self) -> String {
        let Seen { count, line, example } = self;
        format!(
            "{}line {line}{}{example}",
            if *count > 1 { "the first in " } else { "" },
            if example.is_empty() { "" } else { ": " }
        )
    }
}

/// Returns the beginning of a value, in one line.
pub(crate) fn shortened(text: &str) -> String {
    let start: String =
        text.chars().take(EXAMPLE_MAX).map(|it| if matches!(it, '\n' | '\r') { ' ' } else { it }).collect();
    if start.len() < text.len() { start + ".." } else { start }
}

pub(crate) fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
