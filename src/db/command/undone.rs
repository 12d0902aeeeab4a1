//! Identifies the writes that an undo reverts. A client can name the same writes in several ways. All of these are
//! normalised to one string, which the undo's log entry carries, so that a node can recognise writes that were already
//! undone.

use std::fmt;

/// Identifies a write by its log index, or one of the queued requests that share that entry. Requests are counted
/// from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteNumber {
    pub index: u64,
    pub request: Option<usize>,
}

/// Where a request is in the log. Positions compare in the order of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestPosition {
    pub index: u64,
    /// The number of the request within its entry, from 1. `usize::MAX` stands for the entry's last request.
    pub request: usize,
}

/// Consecutive writes, as the parameter `write` of `/db/restore` names them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writes {
    /// `None`: the cluster's own timeline.
    pub timeline: Option<String>,
    pub first: WriteNumber,
    pub last: WriteNumber,
}

/// What an undo has reverted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Undone {
    pub writes: Writes,
    /// The parameters that have named tables, in lower case. Empty means all tables.
    tables: Vec<String>,
    /// The other parameters, which select some of the writes.
    selection: Vec<String>,
}

impl WriteNumber {
    fn parse(text: &str) -> Option<Self> {
        let (index, request) = text.split_once('.').unwrap_or((text, "all"));
        let request = if request == "all" { None } else { Some(request.parse().ok()?) };
        Some(Self { index: index.parse().ok().filter(|index| *index < u64::MAX)?, request })
    }
}

impl Writes {
    /// Parses `WRITE` or `WRITE..WRITE`, optionally prefixed by `TIMELINE:`, or in entries of earlier releases by
    /// `TIMELINE/`. A write is `INDEX`, `INDEX.REQUEST` or `INDEX.all`.
    pub fn parse(text: &str) -> Option<Self> {
        let (timeline, numbers) = text.split_once([':', '/']).map_or((None, text), |(name, rest)| (Some(name), rest));
        // Allow only safe characters, because the timeline becomes a part of names in the object store.
        if !timeline.unwrap_or_default().bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return None;
        }
        let (first, last) = numbers.split_once("..").unwrap_or((numbers, numbers));
        Some(Self {
            timeline: timeline.map(String::from),
            first: WriteNumber::parse(first)?,
            last: WriteNumber::parse(last)?,
        })
    }

    /// Returns the positions of the first and of the last request.
    pub fn bounds(&self) -> [RequestPosition; 2] {
        [
            RequestPosition { index: self.first.index, request: self.first.request.unwrap_or(1) },
            RequestPosition { index: self.last.index, request: self.last.request.unwrap_or(usize::MAX) },
        ]
    }

    pub fn covers(&self, other: &Self) -> bool {
        let [first, last] = self.bounds();
        let [other_first, other_last] = other.bounds();
        self.timeline == other.timeline && first <= other_first && other_last <= last
    }
}

impl Undone {
    /// `parameters` is a part of a query string: `&table=NAME` for each table, and those of a selection.
    pub fn new(writes: Writes, parameters: &str) -> Self {
        let (tables, selection): (Vec<String>, _) =
            parameters.split('&').skip(1).map(String::from).partition(|one| one.starts_with("table="));
        Self { writes, tables: tables.iter().map(|table| table.to_ascii_lowercase()).collect(), selection }
    }

    /// Decodes [`Outline::undone`](super::Outline::undone), which is how a log entry stores this value. Returns `None`
    /// if the entry has restored a recovery point instead of reverting writes.
    pub fn parse(description: &str) -> Option<Self> {
        let rest = description.strip_prefix("write=")?;
        let (writes, parameters) = rest.split_at(rest.find('&').unwrap_or(rest.len()));
        Some(Self::new(Writes::parse(writes)?, parameters))
    }

    /// Returns what an undo of the whole entry at `index` reverts.
    pub fn entry(index: u64) -> Self {
        let write = WriteNumber { index, request: None };
        Self::new(Writes { timeline: None, first: write, last: write }, "")
    }

    /// Whether this undo has reverted everything that `other` would.
    pub fn covers(&self, other: &Self) -> bool {
        let has_tables = !other.tables.is_empty() && other.tables.iter().all(|table| self.tables.contains(table));
        let has_selection = self.selection.iter().all(|condition| other.selection.contains(condition));
        self.writes.covers(&other.writes) && has_selection && (self.tables.is_empty() || has_tables)
    }
}

impl fmt::Display for WriteNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.index)?;
        self.request.map_or(Ok(()), |request| write!(f, ".{request}"))
    }
}

impl fmt::Display for Writes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.timeline.iter().try_for_each(|timeline| write!(f, "{timeline}:"))?;
        write!(f, "{}", self.first)?;
        if self.last == self.first { Ok(()) } else { write!(f, "..{}", self.last) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undo_covers_the_writes_and_tables_within_it() {
        for (earlier, later, want) in [
            ("4", "04.all", true),
            ("4", "4.2", true),
            ("4.2", "4", false),
            ("4..9", "5.2..9", true),
            ("4..9.1", "9", false),
            ("4", "old/4", false),
            ("4", "4&table=a", true),
            ("4&table=A&table=b", "4&table=a", true),
            ("4&table=a", "4&table=b", false),
            ("4&table=a", "4", false),
        ] {
            let [one, other] = [earlier, later].map(|text| Undone::parse(&format!("write={text}")).unwrap());
            assert_eq!(one.covers(&other), want, "{earlier} and {later}");
        }
        assert_eq!(["", "4..", "4-9", "4.x", "a b/4", "1..2..3"].map(Writes::parse), [const { None }; 6]);
    }
}
