//! Entries with the same index and term are equal, and so are all entries before them.
//!
//! The second part needs no check of its own, because each entry is compared together with the term of the entry before
//! it.
//!
//! Source: Ongaro, "Consensus: bridging theory and practice", figure 3.2, Log Matching;
//! `docs/design/hazards.md#s55`.

use std::collections::BTreeMap;

use crate::checks::operations::Index;

/// An entry of a log, with the term of the entry before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    pub index: Index,
    pub term: u64,
    /// Term of the previous entry. `None`: this is the first entry.
    pub previous_term: Option<u64>,
    /// Hash of the payload.
    pub payload: u64,
}

pub type Entries = BTreeMap<(Index, u64), Appended>;

/// Checks that an entry that `node` appended is the same as in other logs.
pub fn check(node: &str, entry: Appended, entries: &mut Entries) -> Result<(), String> {
    match entries.insert((entry.index, entry.term), entry) {
        Some(known) if known != entry => Err(format!("logs: {node} has {entry:x?}, elsewhere it is {known:x?}")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_that_do_not_match_are_found() {
        let entry = Appended { index: 5, term: 2, previous_term: Some(1), payload: 7 };
        let mut entries = Entries::new();
        assert!(check("a", entry, &mut entries).is_ok());
        assert!(check("b", entry, &mut entries).is_ok());
        assert!(check("b", Appended { term: 3, payload: 8, ..entry }, &mut entries).is_ok());
        assert!(check("b", Appended { payload: 8, ..entry }, &mut entries.clone()).is_err());
        assert!(check("b", Appended { previous_term: Some(2), ..entry }, &mut entries).is_err());
    }
}
