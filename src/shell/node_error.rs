//! Decodes the error messages of a node.
//!
//! rqlite's HTTP API has no error codes, so the message is the only way to tell one error from another. This module is
//! the only part of the shell that looks at the wording of a message; the rest branches on [`NodeError`] and
//! [`Advice`]. The phrases are shared with the server ([`phrases`]), except for those that come from SQLite.

use rqlite_base::phrases;

/// The errors that the shell handles or explains in a way of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeError {
    /// The node found no leader, or couldn't reach it, so it did nothing.
    NoLeader,
    /// Only the cluster itself may run this pragma.
    DisallowedPragma,
    /// `PRAGMA writable_schema` or a write to a shadow table was used outside a load.
    WritableSchema,
    /// A statement that writes was sent as a query.
    WriteInQuery,
    Syntax,
    Other,
}

impl NodeError {
    pub(crate) fn of(message: &str) -> Self {
        match message {
            phrases::LEADER_NOT_FOUND => Self::NoLeader,
            phrases::DISALLOWED_PRAGMA => Self::DisallowedPragma,
            _ if message.starts_with(phrases::DIAL_FAILED) => Self::NoLeader,
            _ if message.contains(phrases::WRITE_IN_QUERY) => Self::WriteInQuery,
            _ if message.contains(&format!("writable_schema {}", phrases::PRAGMA_REFUSED)) => Self::WritableSchema,
            _ if message.contains(" may not be modified") && !message.contains("table sqlite_") => Self::WritableSchema,
            _ if message.contains("syntax error") => Self::Syntax,
            _ => Self::Other,
        }
    }
}

/// Whether the message about a failed transaction already says that the transaction had no effect.
pub(crate) fn says_nothing_was_written(message: &str) -> bool {
    message.contains(phrases::NOTHING_WRITTEN)
}

/// What a node suggests after it has refused an undo. The node's wording is for the HTTP API, so the shell replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Advice {
    /// Only some of the rows can go back, and a comparison shows which.
    Compare,
    /// The table can be restored under another name.
    RestoreBeside,
}

/// Splits the refusal of an undo into its reason and the first advice that follows the reason.
pub(crate) fn split_advice(refusal: &str) -> (&str, Option<Advice>) {
    let known = [(phrases::COMPARE_ADVICE, Advice::Compare), (phrases::BESIDE_ADVICE, Advice::RestoreBeside)];
    let split = |(phrase, advice)| refusal.split_once(phrase).map(|(reason, _)| (reason, Some(advice)));
    known.into_iter().find_map(split).unwrap_or((refusal, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The messages are spelled out, because the shell must still understand nodes that send them in this form.
    #[test]
    fn the_messages_of_released_nodes_are_recognised() {
        for (message, want) in [
            ("leader not found", NodeError::NoLeader),
            ("dial tcp n3:4002: connect: connection refused", NodeError::NoLeader),
            ("no such table: leader not found", NodeError::Other),
            ("disallowed pragma", NodeError::DisallowedPragma),
            ("PRAGMA writable_schema is refused: it would change a single node", NodeError::WritableSchema),
            ("table f_data may not be modified in statement 2", NodeError::WritableSchema),
            ("attempt to change database via query operation", NodeError::WriteInQuery),
            ("near \"SELEKT\": syntax error", NodeError::Syntax),
        ] {
            assert_eq!(NodeError::of(message), want, "{message}");
        }
    }

    #[test]
    fn a_refusal_ends_where_its_advice_begins() {
        let beside = ". Any table can still be restored beside the present one, with table=NAME&beside=OTHER_NAME";
        let partial = format!("a row would stay; /db/compare shows it{beside}");
        assert_eq!(split_advice(&partial), ("a row would stay", Some(Advice::Compare)));
        assert_eq!(split_advice(&format!("no key{beside}")), ("no key", Some(Advice::RestoreBeside)));
        assert_eq!(split_advice("too busy"), ("too busy", None));
    }
}
