//! Runs the pragmas of a stream. None of them changes another stream or the cluster.

use super::messages::{Error, Rows};
use super::rows;
use super::runner::{Outcome, Runner};
use super::task::Step;
use rqlite_base::sql::Pragma;
use rqlite_import::foreign_keys::is_on;
use rqlite_storage::db::pragmas::sets_what_always_holds;
use rqlite_storage::db::stream_settings::{LOGGED, StreamSettings};

/// Pragmas that describe the file or the program. A transaction doesn't change them, so a reader answers them.
const CONSTANT: [&str; 10] = [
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

/// Pragmas that would change the results of later statements, and that a stream can't change. Many applications set them to SQLite's
/// default when they connect.
const FIXED: [&str; 8] = [
    "case_sensitive_like",
    "count_changes",
    "empty_result_callbacks",
    "full_column_names",
    "ignore_check_constraints",
    "reverse_unordered_selects",
    "short_column_names",
    "writable_schema",
];

/// How a stream runs a pragma. Describing one follows the same decision.
pub(super) enum Handling {
    /// The stream keeps its value.
    Setting(&'static str),
    /// It sets what holds anyway, and has no answer.
    Nothing,
    /// A reader runs this text instead, even while a transaction is open.
    Read(String),
    /// It runs like any other statement.
    Statement,
}

impl Handling {
    pub(super) fn of(sql: &str, Pragma { name, value }: &Pragma) -> Outcome<Self> {
        if let Some(name) = StreamSettings::known(name) {
            return Ok(Self::Setting(name));
        }
        let question = || Ok(Self::Read(format!("PRAGMA {name}")));
        let fixed = || Err(Error::refused(&format!("PRAGMA {name} can't be changed on a stream")));
        match (name.as_str(), value) {
            ("wal_checkpoint", _) => Err(Error::text("disallowed pragma: each node makes its checkpoints itself")),
            (name, _) if LIMITS.contains(&name) => question(),
            (name, None) if CONSTANT.contains(&name) => Ok(Self::Read(sql.into())),
            (_, None) => Ok(Self::Statement),
            ("journal_mode" | "locking_mode" | "max_page_count", Some(value))
                if sets_what_always_holds(name, value) =>
            {
                question()
            }
            ("journal_mode", Some(_)) => Err(Error::text("disallowed pragma: the journal mode is always WAL")),
            ("trusted_schema", Some(value)) if is_on(value) => Ok(Self::Nothing),
            ("trusted_schema", Some(_)) => fixed(),
            (name, Some(value)) if sets_what_always_holds(name, value) => Ok(Self::Nothing),
            (name, Some(_)) if FIXED.contains(&name) => fixed(),
            // Only the database knows whether the value holds.
            ("encoding" | "page_size", Some(_)) => Ok(Self::Read(sql.into())),
            _ => Ok(Self::Statement),
        }
    }
}

impl Runner<'_> {
    pub(super) async fn pragma(&mut self, step: &Step, sql: &str, pragma: &Pragma) -> Outcome<Rows> {
        match Handling::of(sql, pragma)? {
            Handling::Setting(name) => self.setting(step, sql, name, pragma.value.as_deref()).await,
            Handling::Nothing => Ok(Rows::default()),
            Handling::Read(sql) => self.read(step, &sql).await,
            // A client that may not write can still ask for the mode that the database has.
            Handling::Statement if pragma.name == "auto_vacuum" && self.write_refusal().await.is_some() => {
                self.read(step, sql).await
            }
            Handling::Statement => self.statement(step, sql).await,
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
    async fn setting(&mut self, step: &Step, sql: &str, name: &'static str, wanted: Option<&str>) -> Outcome<Rows> {
        if !step.arguments.is_empty() {
            return Err(Error::arguments("a pragma has no parameters, but got arguments"));
        }
        let is_in_transaction = !self.stream.is_autocommit();
        let mut settings = self.stream.baton.settings.clone();
        settings.set("foreign_keys", self.has_foreign_keys().await?.into());
        let (result, value) = settings.run(name, sql, is_in_transaction)?;
        let Some(wanted) = wanted else {
            return rows::result(step, result, self.stream.baton.counts, false, &mut self.results);
        };
        let changes = value != settings.get(name).unwrap_or(0);
        if is_in_transaction && LOGGED.contains(&name) {
            // Later steps depend on it. Even `foreign_keys`, which SQLite ignores here, decides what a DROP TABLE does.
            self.in_transaction(step, sql).await?;
        } else if changes && !self.is_logged && (LOGGED.contains(&name) || name == "query_only") {
            return Err(Error::needs_upgrade(&format!("PRAGMA {name} on a stream")));
        }
        let settings = &mut self.stream.baton.settings;
        match name {
            _ if !self.is_logged && LOGGED.contains(&name) => {}
            "foreign_keys" => settings.switch_foreign_keys(is_on(wanted), is_in_transaction),
            _ => settings.set(name, value),
        }
        rows::result(step, result, self.stream.baton.counts, false, &mut self.results)
    }
}
