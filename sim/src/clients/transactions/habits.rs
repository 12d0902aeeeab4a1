//! Usage patterns of applications on a Hrana stream, other than plain transactions. Applications rely on them because
//! they work in SQLite.
//!
//! Source: `docs/guide/transactions.md`.

use rqlite::world::Event;
use serde_json::json;

use super::Caller;
use crate::checks::operations::Work;
use crate::database::execute::{Statement, statement};
use crate::database::ops::{OpId, append};
use crate::database::schema::FAILING;

impl Caller<'_> {
    /// Checks a random one of these patterns. Returns `None` if there was no answer.
    pub(super) async fn habit(&mut self) -> Option<()> {
        self.run("SELECT last_insert_rowid()").await?.ok()?;
        let op = self.shared.history().next_id();
        let wrong = match self.random.below(7) {
            0 => return self.never("BEGIN TRANSACTION READONLY", append(op), "COMMIT").await,
            1 => return self.never("SAVEPOINT s", append(op), "ROLLBACK TO s").await,
            2 => {
                let lacking = statement("INSERT INTO ops(op) SELECT ? WHERE ? IS NULL", vec![json!(op)]);
                return self.never("SELECT 1", lacking, "SELECT 1").await;
            }
            3 => {
                let failed = self.run(FAILING).await?.err()?;
                (failed.message.contains("UNIQUE") && failed.code != "SQLITE_CONSTRAINT").then(|| format!("{failed:?}"))
            }
            4 => {
                self.run("BEGIN").await?.ok()?;
                let failed = self.run("INSERT OR ROLLBACK INTO counter VALUES (1, 0)").await?.err()?;
                let next = self.run("SELECT 1").await?.err();
                next.filter(|next| next.message.contains("UNIQUE")).map(|_| format!("the stream repeats {failed:?}"))
            }
            5 => return self.migrate(op).await,
            _ => self.insert_and_ask(op).await?,
        };
        wrong.into_iter().for_each(|wrong| self.shared.history().record_violation(format!("answers: {wrong}")));
        Some(())
    }

    /// Runs a `write` that must never take effect, between two other statements.
    async fn never(&mut self, before: &str, write: Statement, after: &str) -> Option<()> {
        {
            let mut history = self.shared.history();
            let op = history.call(Work::Stream { statements: vec![write.clone()], foreign_keys: None });
            history.refuse(op);
        }
        self.run(before).await?.ok()?;
        let _ = self.stream.execute(&write).await?;
        self.run(after).await?.ok()?;
        self.run("COMMIT").await.map(drop)
    }

    /// Writes in a transaction that also creates a temporary table, and changes more pages than fit in memory before it
    /// rolls them back. Neither the table nor these pages may leave a trace in the database.
    async fn migrate(&mut self, op: OpId) -> Option<()> {
        self.shared.history().call(Work::Stream { statements: vec![append(op)], foreign_keys: None });
        for sql in [
            "BEGIN IMMEDIATE",
            "CREATE TEMP TABLE saved AS SELECT * FROM counter",
            "SAVEPOINT s",
            "CREATE TABLE large AS SELECT zeroblob(4000000)",
            "ROLLBACK TO s",
            "DROP TABLE saved",
        ] {
            self.run(sql).await?.ok()?;
            self.pause().await;
        }
        let result = self.stream.execute(&append(op)).await?.ok()?;
        self.run("COMMIT").await?.ok()?;
        self.committed(op, vec![result], Event::TransactionCommitted);
        Some(())
    }

    /// Inserts a row outside of a transaction, and then asks for `last_insert_rowid()`. Returns what is wrong with the
    /// answer, if anything.
    async fn insert_and_ask(&mut self, op: OpId) -> Option<Option<String>> {
        self.shared.history().call(Work::Stream { statements: vec![append(op)], foreign_keys: None });
        let inserted = self.stream.execute(&append(op)).await?.ok()?;
        self.committed(op, vec![inserted.clone()], Event::WholeTransaction);
        self.pause().await;
        let question = self.random.one_of(["SELECT", "UPDATE counter SET n = n RETURNING"]);
        let id = &inserted["last_insert_id"];
        let asked = self.run(&format!("{question} last_insert_rowid()")).await?.ok()?;
        Some((asked["values"][0][0] != *id).then(|| format!("last_insert_rowid() after row {id} is {asked}")))
    }
}
