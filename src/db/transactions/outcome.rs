//! The *outcome* of a statement in an interactive transaction: a digest of what the statement has returned to its
//! client. At the commit, each statement runs again. If all outcomes are the same, no other write has changed anything
//! that the client has seen (`docs/design/transactions.md`).
//!
//! The order of the rows is hashed separately from their content, because entries from before format version 4 have no
//! digests of the order.

use sha2::{Digest, Sha256};

use crate::binding::value::{StatementResult, Value};
use rqlite_base::sql::words;

/// Lengths in bytes of the exact and the rough digest of a result's content.
const EXACT: usize = 16;
const ROUGH: usize = 8;

/// Bytes of an outcome in which the order of the rows doesn't count. Two digests of the order follow, of [`ORDER`]
/// bytes each.
const UNORDERED: usize = EXACT + ROUGH;
const ORDER: usize = 8;

/// An exact and a rough digest of a result. The rough digest ignores the last digits of floating-point numbers, in
/// which two versions of SQLite may differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    bytes: [u8; UNORDERED + 2 * ORDER],
    /// Whether the result has several rows. Only then are the digests of the order stored.
    has_order: bool,
}

/// Which of the two digests is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    Exact,
    /// For an entry that was first applied by another version of SQLite. Its commit may already have been acknowledged,
    /// so small differences between the versions must not turn it into a conflict.
    Rough,
}

impl Outcome {
    /// Returns the digests of a result, together with the two `counts` that the client has learned. The `details` go
    /// only into the exact digest, because they may differ in another version of SQLite.
    pub(crate) fn of(result: &StatementResult, error: Option<&str>, counts: [i64; 2], details: &str) -> Self {
        let mut head = Sha256::new();
        head.update(counts.map(i64::to_le_bytes).as_flattened());
        let mut exact = 0_u128;
        let mut rough = 0_u128;
        let has_order = matches!(result, StatementResult::Rows { rows, .. } if rows.len() > 1);
        let mut order = has_order.then(|| (Sha256::new(), Sha256::new()));
        match result {
            StatementResult::Write { .. } => head.update(b"w"),
            StatementResult::Rows { columns, rows, .. } => {
                head.update(b"r");
                for name in &columns.names {
                    head.update((name.len() as u64).to_le_bytes());
                    head.update(name);
                }
                head.update((rows.len() as u64).to_le_bytes());
                for row in rows {
                    let of_row = digest_row(row, Precision::Exact);
                    exact = exact.wrapping_add(of_row);
                    let has_reals = row.iter().any(|value| matches!(value, Value::Real(_)));
                    let roughly = if has_reals { digest_row(row, Precision::Rough) } else { of_row };
                    rough = rough.wrapping_add(roughly);
                    if let Some((exact_order, rough_order)) = &mut order {
                        exact_order.update(of_row.to_le_bytes());
                        rough_order.update(roughly.to_le_bytes());
                    }
                }
            }
            StatementResult::Error(_) | StatementResult::ReadError(_) => {
                head.update(b"e");
                head.update(error.unwrap_or_default());
            }
        }
        let mut bytes = [0; UNORDERED + 2 * ORDER];
        let exact = head.clone().chain_update(exact.to_le_bytes()).chain_update(details).finalize();
        bytes[..EXACT].copy_from_slice(&exact[..EXACT]);
        bytes[EXACT..UNORDERED].copy_from_slice(&head.chain_update(rough.to_le_bytes()).finalize()[..ROUGH]);
        if let Some((exact_order, rough_order)) = order {
            bytes[UNORDERED..UNORDERED + ORDER].copy_from_slice(&exact_order.finalize()[..ORDER]);
            bytes[UNORDERED + ORDER..].copy_from_slice(&rough_order.finalize()[..ORDER]);
        }
        Self { bytes, has_order }
    }

    /// Returns the digests as a log entry stores them.
    pub fn as_bytes(&self) -> &[u8] {
        if self.has_order { &self.bytes } else { &self.bytes[..UNORDERED] }
    }

    /// Whether this outcome matches `in_entry`, which is the outcome that a log entry has recorded for the statement
    /// `sql`.
    pub(crate) fn is(&self, in_entry: &[u8], sql: &str, precision: Precision) -> bool {
        let agree = |part: std::ops::Range<usize>| in_entry.get(part.clone()) == self.bytes.get(part);
        let is_unordered = in_entry.len() == UNORDERED;
        match precision {
            Precision::Exact => agree(0..UNORDERED) && (is_unordered || agree(UNORDERED..UNORDERED + ORDER)),
            // Another version of SQLite may choose another query plan, and so return the rows in another order. The
            // order therefore counts only if the statement contains an ORDER BY.
            Precision::Rough => {
                let sorts = || words(sql).any(|word| word.is("ORDER"));
                agree(EXACT..UNORDERED) && (is_unordered || agree(UNORDERED + ORDER..self.bytes.len()) || !sorts())
            }
        }
    }
}

fn digest_row(row: &[Value], precision: Precision) -> u128 {
    let mut sha256 = Sha256::new();
    for value in row {
        match value {
            Value::Null => sha256.update(b"n"),
            Value::Integer(integer) => {
                sha256.update(b"i");
                sha256.update(integer.to_le_bytes());
            }
            Value::Real(real) => {
                sha256.update(b"f");
                match precision {
                    Precision::Exact => sha256.update(real.to_bits().to_le_bytes()),
                    Precision::Rough => sha256.update(format!("{real:.9e}")),
                }
            }
            Value::Text(bytes) | Value::Blob(bytes) => {
                sha256.update(if matches!(value, Value::Text(_)) { b"t" } else { b"b" });
                sha256.update((bytes.len() as u64).to_le_bytes());
                sha256.update(bytes);
            }
        }
    }
    let digest: [u8; 32] = sha256.finalize().into();
    u128::from_le_bytes(digest[..16].try_into().expect("16 bytes"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::binding::value::Columns;

    fn rows(names: &[&str], rows: Vec<Vec<Value>>) -> Outcome {
        let names = names.iter().map(|name| name.to_string()).collect();
        let columns = Box::new(Columns { names, ..Columns::default() });
        let result = StatementResult::Rows { columns, rows, elapsed: Duration::ZERO, is_read: true };
        Outcome::of(&result, None, [0, 0], "")
    }

    #[test]
    fn each_difference_that_a_client_can_see_changes_the_outcome() {
        let text = |text: &str| Value::Text(text.into());
        let usual = rows(&["a"], vec![vec![text("x"), Value::Integer(1)], vec![text("y"), Value::Null]]);
        let other_order = rows(&["a"], vec![vec![text("y"), Value::Null], vec![text("x"), Value::Integer(1)]]);
        assert!(!other_order.is(usual.as_bytes(), "SELECT * FROM sorted_view", Precision::Exact));
        assert!(!other_order.is(usual.as_bytes(), "SELECT * FROM t order by a", Precision::Rough));
        assert!(other_order.is(usual.as_bytes(), "SELECT 'order' FROM t", Precision::Rough));
        // Entries of format version 3 must be applied as they always were.
        assert!(other_order.is(&usual.as_bytes()[..UNORDERED], "SELECT * FROM t ORDER BY a", Precision::Exact));
        for other in [
            rows(&["b"], vec![vec![text("x"), Value::Integer(1)], vec![text("y"), Value::Null]]),
            rows(&["a"], vec![vec![text("x"), Value::Integer(2)], vec![text("y"), Value::Null]]),
            rows(&["a"], vec![vec![text("x"), Value::Integer(1)]]),
            rows(&["a"], vec![vec![text("x"), Value::Null], vec![text("y"), Value::Integer(1)]]),
            rows(&["a"], vec![vec![Value::Blob("x".into()), Value::Integer(1)], vec![text("y"), Value::Null]]),
        ] {
            assert!(
                !other.is(usual.as_bytes(), "", Precision::Exact) && !other.is(usual.as_bytes(), "", Precision::Rough)
            );
        }
        let write = StatementResult::Write { last_insert_id: 1, rows_affected: 1, elapsed: Duration::ZERO };
        let failed = StatementResult::Error("text".into());
        let all = [
            Outcome::of(&write, None, [1, 1], ""),
            Outcome::of(&write, None, [2, 1], ""),
            Outcome::of(&write, None, [1, 2], ""),
            Outcome::of(&failed, None, [1, 1], ""),
            Outcome::of(&failed, Some("UNIQUE constraint failed: t.a"), [1, 1], ""),
            Outcome::of(&failed, Some("UNIQUE constraint failed: t.b"), [1, 1], ""),
        ];
        assert!((0..all.len()).all(|n| (0..n).all(|m| all[n] != all[m])));
    }

    #[test]
    fn another_version_of_sqlite_may_differ_in_the_last_digits() {
        let sum = |real| rows(&["sum"], vec![vec![Value::Real(real)]]);
        let one = sum(0.1 + 0.2);
        let other = sum(0.3);
        assert!(one.is(other.as_bytes(), "", Precision::Rough) && !one.is(other.as_bytes(), "", Precision::Exact));
        assert!(!one.is(sum(0.3001).as_bytes(), "", Precision::Rough));
    }
}
