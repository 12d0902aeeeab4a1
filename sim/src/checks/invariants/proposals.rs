//! No client request is proposed twice, and a request that is denied has reached no node's log.
//!
//! Both rules matter because an entry in any node's log may still be committed later. In practice most such entries are
//! overwritten, so the database would reveal a violation only rarely. This check therefore looks at the logs.
//!
//! Source: `docs/guide/clusters.md#what-is-promised`.

use std::collections::{BTreeMap, BTreeSet};

use rqlite::db::command::Value;
use rqlite::db::command::writes::{Origin, Write, Written};

use crate::checks::operations::Index;
use crate::database::ops::OpId;

#[derive(Default)]
pub struct Proposals {
    /// The index and the term of each operation's first entry.
    entries: BTreeMap<OpId, (Index, u64)>,
    denied: BTreeSet<OpId>,
}

impl Proposals {
    /// Checks the `command` in an entry that a node appends.
    pub fn append(&mut self, entry: (Index, u64), command: &[u8]) -> Result<(), String> {
        let Some(write) = Write::of(command) else { return Ok(()) };
        for op in write.statements().filter_map(|statement| operation(&statement)) {
            let first = *self.entries.entry(op).or_insert(entry);
            // Only plain writes are limited to one entry. Clients resend the requests of Hrana streams, and loaded SQL
            // text is first tried as a file.
            ensure!(
                first == entry || write.origin != Origin::Execute,
                "proposals: operation {op} is in {first:?} and {entry:?}"
            );
            self.check(op)?;
        }
        Ok(())
    }

    /// Records that an operation was denied, or was never sent completely. Checks that it is in no log.
    pub fn deny(&mut self, op: OpId) -> Result<(), String> {
        self.denied.insert(op);
        self.check(op)
    }

    fn check(&self, op: OpId) -> Result<(), String> {
        let entry = self.entries.get(&op).filter(|_| self.denied.contains(&op));
        ensure!(entry.is_none(), "proposals: operation {op} must not happen, but is in the entry {entry:?}");
        Ok(())
    }
}

/// Returns the operation that a statement adds to `ops`.
fn operation(statement: &Written<'_>) -> Option<OpId> {
    let literal = statement.sql.strip_prefix("INSERT INTO ops(op) VALUES (")?.split_once(')')?.0;
    literal.parse().ok().or_else(|| match statement.parameters().next()?.value? {
        Value::Integer(op) => op.try_into().ok(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use rqlite::db::command::{Command, Execute, Kind, Statement};

    use super::*;

    #[test]
    fn a_request_that_is_proposed_again_or_after_all_is_found() {
        let mut request = Execute::default();
        request.statements.push(&Statement { sql: "INSERT INTO ops(op) VALUES (7)".into(), ..Statement::default() });
        let command = Command { kind: Some(Kind::Execute(request)), ..Command::default() }.to_bytes();
        let mut proposals = Proposals::default();
        assert_eq!([(5, 1), (5, 1)].map(|entry| proposals.append(entry, &command)), [Ok(()), Ok(())]);
        assert!(proposals.append((5, 2), &command).is_err());
        assert!(proposals.deny(8).is_ok() && proposals.deny(7).is_err());
    }
}
