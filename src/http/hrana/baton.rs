//! A *baton* is a string that the client gets with each response, and sends back with its next request to continue the
//! stream.
//!
//! The baton holds all state of the stream except an open transaction and stored SQL texts. Any leader can therefore
//! continue the stream, however long the stream was idle. A client could forge a baton, but that would only change its
//! own pragmas and counts.

use std::fmt;

use rqlite_db::command::RowCounts;
use rqlite_db::stream_settings::StreamSettings;
use rqlite_store::transaction::TransactionId;

/// Upper limit on the counts in a baton, so that adding to them can't overflow.
const COUNT_MAX: i64 = 1 << 60;

/// The prefix of `untouched_term` in a baton's string. The term shares a field with the savepoint's checksum, because
/// an untouched transaction never has a savepoint.
const UNTOUCHED: &str = "new";

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Baton {
    /// A random number that makes each baton unique. It is 0 in a baton that isn't unique, such as that of a new
    /// stream.
    pub random: u128,
    /// Lower bound on the log index of any entry that the next request writes. The search for an earlier attempt of
    /// that request can stop at this index.
    pub from: u64,
    /// The transaction that the client hasn't ended yet.
    pub transaction: Option<TransactionId>,
    /// If a `SAVEPOINT` has begun the transaction, a checksum of the savepoint's name.
    pub savepoint: Option<u32>,
    /// The term in which the transaction began, if the transaction is *untouched*: a plain deferred transaction that
    /// hasn't read or written anything yet. Such a transaction has no state to lose, so the leader of a later term can
    /// begin it again.
    pub untouched_term: Option<u64>,
    pub ending: Ending,
    pub counts: RowCounts,
    pub settings: StreamSettings,
}

/// How the last transaction has ended. This decides the response to a further COMMIT or ROLLBACK.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The transaction has ended as it would have in SQLite, so a further COMMIT or ROLLBACK fails.
    #[default]
    Usual,
    /// The transaction has failed in a situation in which SQLite would have left it open. The client may therefore
    /// still send a ROLLBACK, which succeeds.
    Failed,
    /// The transaction was committed, but the client hasn't received the response to its COMMIT.
    Committed,
    Unknown,
}

const ENDINGS: [Ending; 4] = [Ending::Usual, Ending::Failed, Ending::Committed, Ending::Unknown];

impl Baton {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let fields: Vec<_> = text.split('.').collect();
        let [random, from, transaction, savepoint, ending, rowid, changes, total, settings] = fields[..] else {
            return None;
        };
        let count = |text: &str| text.parse().ok().filter(|count| (0..COUNT_MAX).contains(count));
        Some(Self {
            random: u128::from_str_radix(random, 16).ok()?,
            from: from.parse().ok()?,
            transaction: if transaction.is_empty() { None } else { Some(TransactionId::of_text(transaction)?) },
            savepoint: savepoint.parse().ok(),
            untouched_term: savepoint.strip_prefix(UNTOUCHED).and_then(|term| term.parse().ok()),
            ending: *ENDINGS.get(ending.parse::<usize>().ok()?)?,
            counts: RowCounts {
                last_insert_rowid: rowid.parse().ok()?,
                changes: count(changes)?,
                total_changes: count(total)?,
            },
            settings: StreamSettings::parse(settings)?,
        })
    }
}

impl fmt::Display for Baton {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { random, from, settings, .. } = self;
        let transaction = self.transaction.map(TransactionId::to_text).unwrap_or_default();
        let savepoint = match self.savepoint {
            Some(checksum) => checksum.to_string(),
            None => self.untouched_term.map_or_else(String::new, |term| format!("{UNTOUCHED}{term}")),
        };
        let RowCounts { last_insert_rowid, changes, total_changes } = self.counts;
        let ending = self.ending as usize;
        write!(
            f,
            "{random:x}.{from}.{transaction}.{savepoint}.{ending}.{last_insert_rowid}.{changes}.{total_changes}.{settings}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batons_are_read_as_they_were_written() {
        let transaction = TransactionId::of_text("00000000000000ab7");
        let full = Baton {
            random: u128::MAX,
            from: 7,
            transaction,
            savepoint: Some(9),
            untouched_term: None,
            ending: Ending::Unknown,
            counts: RowCounts { last_insert_rowid: i64::MIN, changes: 2, total_changes: 3 },
            settings: StreamSettings::parse("foreign_keys=1,cache_size=-2000,").unwrap(),
        };
        let untouched = Baton { transaction, untouched_term: Some(3), ..Baton::default() };
        for baton in [Baton::default(), full, untouched] {
            assert_eq!(Baton::parse(&baton.to_string()), Some(baton));
        }
        for wrong in ["", "baton", "1.0...0.0.0.9223372036854775807.", "1.0...7.0.0.0."] {
            assert_eq!(Baton::parse(wrong), None, "{wrong}");
        }
    }
}
