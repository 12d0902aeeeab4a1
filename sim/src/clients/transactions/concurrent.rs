//! Transactions with `BEGIN CONCURRENT`, whose new rows get reserved rowids.
//!
//! Plain SQLite would choose other rowids. The model therefore gets statements with explicit rowids: the ones that the
//! server reported to the client. The model then detects a rowid that is given out twice, a row that is stored under a
//! different rowid than was reported, and a wrong AUTOINCREMENT counter.

use serde_json::{Value, json};

use super::Caller;
use crate::checks::invariants::answers::UNSEEN;
use crate::checks::operations::Work;
use crate::database::execute::{Statement, statement};
use crate::database::ops::OpId;
use crate::database::schema::READS;

/// The tables that these transactions insert into. Other writes insert into both too. Only `child` has AUTOINCREMENT.
const TABLES: [&str; 2] = ["noise", "child"];

impl Caller<'_> {
    /// Runs a transaction with `BEGIN CONCURRENT`. Returns whether it has ended with an answer.
    pub(super) async fn concurrent(&mut self) -> bool {
        let foreign_keys = self.foreign_keys;
        let op = self.shared.history().call(Work::Stream { statements: Vec::new(), foreign_keys });
        let mut ran = Vec::new();
        let is_ready = self.concurrent_steps(op, &mut ran).await.is_some();
        let (statements, results) = ran.into_iter().unzip();
        self.shared.history().amend(op, Work::Stream { statements, foreign_keys });
        self.end(op, is_ready, "COMMIT", results).await
    }

    /// Runs the transaction up to its commit. Adds each statement to `ran`, in its form for the model and with its
    /// result.
    async fn concurrent_steps(&mut self, op: OpId, ran: &mut Vec<(Statement, Value)>) -> Option<()> {
        self.run("BEGIN CONCURRENT").await?.ok()?;
        for _ in 0..self.random.between(1, 4) {
            self.pause().await;
            if self.random.chance(1, 4) {
                let sql = self.random.one_of(READS);
                ran.push((statement(sql, vec![]), self.run(sql).await?.ok()?));
                continue;
            }
            let table = self.random.one_of(TABLES);
            let result = self.run(&format!("INSERT INTO {table}(op) VALUES ({op})")).await?.ok()?;
            let explicit = format!("INSERT INTO {table}(rowid, op) VALUES (?, ?)");
            ran.push((statement(&explicit, vec![result["last_insert_id"].clone(), json!(op)]), result));
        }
        // The rows of `ops` must be in the order of the log, so this row can't use a reserved rowid. The statement
        // computes the rowid itself, which happens again at the commit.
        let append = format!("INSERT INTO ops(seq, op) SELECT seq + 1, {op} FROM sqlite_sequence WHERE name = 'ops'");
        self.stream.sequence(&append).await?.ok()?;
        ran.push((statement(&append, vec![]), UNSEEN.into()));
        self.pause().await;
        Some(())
    }
}
