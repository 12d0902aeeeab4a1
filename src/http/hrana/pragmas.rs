//! Runs the pragmas of a stream. None of them changes another stream or the cluster.

use super::messages::{Error, Rows};
use super::rows;
use super::runner::{Outcome, Runner};
use super::state::TransactionState;
use super::task::Step;
use rqlite_base::sql::Pragma;
use rqlite_import::foreign_keys::switched_to;
use rqlite_storage::db::stream_settings::{LOGGED, StreamSettings, sets_default};

/// Pragmas that describe the file or the program. A transaction doesn't change them, so a reader answers them.
const CONSTANT: [&str; 11] = [
    "auto_vacuum",
    "collation_list",
    "compile_options",
    "database_list",
    "encoding",
    "function_list",
    "journal_mode",
    "locking_mode",
    "module_list",
    "pragma_list",
    "trusted_schema",
];

/// Limits of the whole node. SQLite answers a request for another limit with the one that holds, and so does a stream.
const LIMITS: [&str; 4] = ["hard_heap_limit", "mmap_size", "soft_heap_limit", "threads"];

impl Runner<'_> {
    pub(super) async fn pragma(&mut self, step: &Step, sql: &str, pragma: &Pragma) -> Outcome<Rows> {
        let name = pragma.name.as_str();
        if let Some(name) = StreamSettings::known(name) {
            return self.setting(step, sql, name, pragma.value.is_some()).await;
        }
        let is = |wanted: &str| pragma.value.as_ref().is_some_and(|value| value.eq_ignore_ascii_case(wanted));
        let is_default = if pragma.value.is_some() { sets_default(name, sql)? } else { None };
        match (name, &pragma.value) {
            _ if is_default == Some(true) => Ok(Rows::default()),
            _ if is_default == Some(false) => {
                Err(Error::refused(&format!("PRAGMA {name} can't be changed on a stream")))
            }
            _ if LIMITS.contains(&name) => self.read(step, &format!("PRAGMA {name}")).await,
            ("locking_mode", _) if is("normal") => self.read(step, "PRAGMA locking_mode").await,
            (_, None) if CONSTANT.contains(&name) => self.read(step, sql).await,
            ("journal_mode", _) if is("wal") => self.read(step, "PRAGMA journal_mode").await,
            ("journal_mode", _) => Err(Error::text("disallowed pragma: the journal mode is always WAL")),
            ("wal_checkpoint", _) => Err(Error::text("disallowed pragma: each node makes its checkpoints itself")),
            _ => self.statement(step, sql).await,
        }
    }

    /// Whether the stream enforces foreign keys.
    pub(super) async fn has_foreign_keys(&self) -> Outcome<bool> {
        match self.stream.baton.settings.get("foreign_keys") {
            Some(value) => Ok(value != 0),
            None => Ok(self.store.has_foreign_keys().await?),
        }
    }

    /// Runs a pragma that belongs to the stream.
    async fn setting(&mut self, step: &Step, sql: &str, name: &'static str, has_value: bool) -> Outcome<Rows> {
        if !step.arguments.is_empty() {
            return Err(Error::arguments("a pragma has no parameters, but got arguments"));
        }
        let is_in_transaction = !self.stream.is_autocommit();
        let mut settings = self.stream.baton.settings.clone();
        settings.set("foreign_keys", self.has_foreign_keys().await?.into());
        let (result, value) = settings.run(name, sql, is_in_transaction)?;
        let changes = has_value && value != settings.get(name).unwrap_or(0);
        if has_value && is_in_transaction && LOGGED.contains(&name) && name != "foreign_keys" {
            // Later steps depend on it.
            self.in_transaction(step, sql).await?;
        } else if changes && !self.is_logged && (LOGGED.contains(&name) || name == "query_only") {
            return Err(Error::needs_upgrade(&format!("PRAGMA {name} on a stream")));
        }
        if let (TransactionState::Open(open), Some(is_on)) = (&mut self.stream.state, switched_to(sql)) {
            open.expects_no_foreign_keys = !is_on && value != 0;
        }
        if has_value && (self.is_logged || !LOGGED.contains(&name)) {
            self.stream.baton.settings.set(name, value);
        }
        rows::result(step, result, self.stream.baton.counts, false, &mut self.results)
    }
}
