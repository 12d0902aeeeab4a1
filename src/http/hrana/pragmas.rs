//! Runs the pragmas of a stream. None of them changes another stream or the cluster.

use super::messages::{Error, Rows};
use super::rows;
use super::runner::{Outcome, Runner};
use super::task::Step;
use rqlite_base::sql::Pragma;
use rqlite_db::pragmas::sets_what_always_holds;
use rqlite_db::stream_settings::{LOGGED, StreamSettings};
use rqlite_import::foreign_keys::is_on;

/// Pragmas that describe the file or the program. A transaction doesn't change them, so a reader answers them.
const CONSTANT: [&str; 11] = [
    "cell_size_check",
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

/// Pragmas for limits that apply to the whole node. When SQLite doesn't grant a requested limit, it returns the limit
/// that is in effect. A stream does the same: it ignores the new value, and returns the current one.
const LIMITS: [&str; 4] = ["hard_heap_limit", "mmap_size", "soft_heap_limit", "threads"];

/// Pragmas that would change the results of later statements, and that a stream can't change. Many applications set
/// them to SQLite's default when they connect.
const FIXED: [&str; 10] = [
    "case_sensitive_like",
    "cell_size_check",
    "count_changes",
    "empty_result_callbacks",
    "full_column_names",
    "ignore_check_constraints",
    "reverse_unordered_selects",
    "short_column_names",
    "trusted_schema",
    "writable_schema",
];

/// How a stream runs a pragma. `src/http/hrana/describe.rs` uses the same decision to describe a pragma.
pub(super) enum Handling {
    /// The pragma is a setting of the stream, whose value is kept in the baton.
    Setting(&'static str),
    /// The pragma is a no-op: it sets a value that is always in effect, and returns no rows.
    Nothing,
    /// A reader runs this SQL instead of the pragma, even while a transaction is open.
    Read(String),
    /// The pragma runs like any other statement.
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
            (name, Some(value)) if sets_what_always_holds(name, value) => Ok(Self::Nothing),
            (name, Some(_)) if FIXED.contains(&name) => fixed(),
            // Only the database knows whether the requested value is already in effect.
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
            // A client that may not write can still query the `auto_vacuum` mode, or set the mode that the database
            // already has.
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
        if is_in_transaction && LOGGED.contains(&name) {
            // Later steps depend on the pragma, so it has to be a step of the transaction too. This holds even for
            // `foreign_keys`: SQLite ignores that pragma in a transaction, but it still decides what a DROP TABLE does.
            self.in_transaction(step, sql).await?;
        }
        let settings = &mut self.stream.baton.settings;
        match name {
            "foreign_keys" => settings.switch_foreign_keys(is_on(wanted), is_in_transaction),
            _ => settings.set(name, value),
        }
        rows::result(step, result, self.stream.baton.counts, false, &mut self.results)
    }
}
