//! Counts what occurs in a file, and keeps the first example of each kind for the report.

/// Number of characters of a value that a message shows.
const EXAMPLE_MAX: usize = 60;

/// A count and a first example for each kind that has occurred, sorted by kind. A column has only a few kinds, so a
/// list is faster to search than a map.
#[derive(Clone, Debug)]
pub(crate) struct Tally<K>(Vec<(K, Seen)>);

#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub count: u64,
    pub line: u64,
    pub example: String,
}

impl<K> Default for Tally<K> {
    fn default() -> Self {
        Tally(Vec::new())
    }
}

impl<K: Ord + Copy> Tally<K> {
    #[inline]
    pub(crate) fn add(&mut self, kind: K, line: u64, example: impl FnOnce() -> String) {
        match self.0.iter_mut().find(|(known, _)| *known == kind) {
            Some((_, seen)) => seen.count += 1,
            None => self.insert(kind, line, &example()),
        }
    }

    #[cold]
    fn insert(&mut self, kind: K, line: u64, example: &str) {
        let at = self.0.partition_point(|(known, _)| *known < kind);
        self.0.insert(at, (kind, Seen { count: 1, ..Seen::new(line, example) }));
    }

    pub(crate) fn get(&self, kind: K) -> Option<&Seen> {
        self.0.iter().find(|(known, _)| *known == kind).map(|(_, seen)| seen)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (K, &Seen)> {
        self.0.iter().map(|(kind, seen)| (*kind, seen))
    }
}

impl Seen {
    /// Returns a record of `example` with a count of 0, which the caller has to increment.
    pub(crate) fn new(line: u64, example: &str) -> Seen {
        Seen { count: 0, line, example: shortened(example) }
    }

    /// Returns the line and the value of the first occurrence, for a message.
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
