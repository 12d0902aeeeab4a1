//! Describes a statement without running it. Drivers ask for a description in their `prepare()`, so every statement
//! that a stream can run must also be describable.

use super::messages::Description;
use super::pragmas::Handling;
use super::rows;
use super::runner::{Outcome, Runner};
use super::state::{Open, TransactionState};
use rqlite_base::sql::{Class, Pragma, classify};
use rqlite_db::pragmas::only_asks;
use rqlite_db::session;
use rqlite_db::value::{Columns, StatementResult};
use rqlite_store::transaction::Locking;

impl Runner<'_> {
    pub(super) async fn describe(&mut self, sql: &str) -> Outcome<Description> {
        let described = match classify(sql) {
            Class::Pragma(pragma) => self.describe_pragma(sql, &pragma).await?,
            // SQLite can't parse libSQL's additional forms of BEGIN, so a plain BEGIN is described instead.
            Class::Begin => self.describe_apart("BEGIN").await?,
            // Many pragmas take effect as soon as they are prepared, even with EXPLAIN in front of them.
            _ if Pragma::named(sql).is_some() => self.describe_apart(sql).await?,
            class => self.describe_in_place(sql, matches!(class, Class::Select | Class::Explain)).await?,
        };
        Ok(rows::description(described, &mut self.results)?)
    }

    async fn describe_pragma(&self, sql: &str, pragma: &Pragma) -> Outcome<session::Description> {
        let columns = match Handling::of(sql, pragma)? {
            // The pragma runs only to get its columns. This changes no setting of the stream.
            Handling::Setting(name) => match self.stream.baton.settings.run(name, sql, false)?.0 {
                StatementResult::Rows { columns, .. } => *columns,
                _ => Columns::default(),
            },
            Handling::Nothing => Columns::default(),
            Handling::Read(sql) => return self.describe_apart(&sql).await,
            Handling::Statement if only_asks(pragma) => return self.describe_in_place(sql, false).await,
            Handling::Statement => return self.describe_apart(sql).await,
        };
        Ok(session::Description { parameters: Vec::new(), columns, is_explain: false, is_readonly: true })
    }

    /// Describes a statement with the schema that the stream sees.
    async fn describe_in_place(&self, sql: &str, is_query: bool) -> Outcome<session::Description> {
        Ok(match &self.stream.state {
            TransactionState::Open(Open { transaction, .. }) => transaction.describe(sql.into(), false).await?,
            _ => self.new_transaction(Locking::Never).await?.describe(sql.into(), is_query).await?,
        })
    }

    /// Describes a statement in a separate transaction, so that preparing the statement can't affect the stream.
    async fn describe_apart(&self, sql: &str) -> Outcome<session::Description> {
        Ok(self.new_transaction(Locking::Never).await?.describe(sql.into(), false).await?)
    }
}
