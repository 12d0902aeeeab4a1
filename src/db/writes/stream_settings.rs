//! The pragmas that belong to a Hrana stream. To parse and answer such a pragma exactly as SQLite does, this module
//! runs it on an empty in-memory database.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::SqlError;
use crate::binding::statement::Statement;
use crate::binding::value::{StatementResult, Value};
use crate::command::{RowCounts, StreamState};

/// Pragmas that change what a write does, so log entries contain them.
pub const LOGGED: [&str; 5] =
    ["defer_foreign_keys", "foreign_keys", "legacy_alter_table", "recursive_triggers", "secure_delete"];

/// Pragmas that the leader enforces itself, before a statement runs.
const OBEYED: [&str; 2] = ["busy_timeout", "query_only"];

/// Pragmas that tune a connection. A stream remembers their values and returns them, but they have no effect.
const TUNING: [&str; 10] = [
    "analysis_limit",
    "automatic_index",
    "cache_size",
    "checkpoint_fullfsync",
    "fullfsync",
    "journal_size_limit",
    "read_uncommitted",
    "synchronous",
    "temp_store",
    "wal_autocheckpoint",
];

/// The stored value of `foreign_keys` if the stream has explicitly switched foreign keys on. The value 1 means that
/// they are on only by default.
const SWITCHED_ON: i64 = 2;

/// The stored value of `foreign_keys` if foreign keys are on, and behave as in requests that don't belong to a stream.
const AS_IN_CLUSTER: i64 = 3;

/// How long a transaction waits for the write lock, unless its stream has set `busy_timeout`.
pub const BUSY_TIMEOUT: Duration = Duration::from_secs(30);

/// The pragmas that are set on a stream, with their values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamSettings(BTreeMap<&'static str, i64>);

impl StreamSettings {
    /// Returns the name of a pragma, if it belongs to a stream.
    pub fn known(name: &str) -> Option<&'static str> {
        LOGGED.into_iter().chain(OBEYED).chain(TUNING).find(|known| *known == name)
    }

    /// The inverse of `to_string`.
    pub fn parse(text: &str) -> Option<Self> {
        let setting = |setting: &str| {
            let (name, value) = setting.split_once('=')?;
            Some((Self::known(name)?, value.parse().ok()?))
        };
        text.split_terminator(',').map(setting).collect::<Option<_>>().map(Self)
    }

    pub fn get(&self, name: &str) -> Option<i64> {
        self.0.get(name).copied()
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value != 0)
    }

    pub fn set(&mut self, name: &'static str, value: i64) {
        self.0.insert(name, value);
    }

    pub fn reset(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Makes a new stream treat foreign keys like requests that don't belong to a stream. `on` is the cluster's
    /// setting.
    pub fn follow_cluster(&mut self, on: bool) {
        self.set("foreign_keys", if on { AS_IN_CLUSTER } else { 0 });
    }

    /// Applies a `PRAGMA foreign_keys` with the value `on`. Inside a transaction, the pragma doesn't change whether
    /// foreign keys are enforced. An OFF there only makes `DROP TABLE` spare the rows of other tables again.
    pub fn switch_foreign_keys(&mut self, on: bool, is_in_transaction: bool) {
        match (on, is_in_transaction) {
            (true, false) => self.set("foreign_keys", SWITCHED_ON),
            (false, false) => self.set("foreign_keys", 0),
            (false, true) if self.get("foreign_keys") == Some(SWITCHED_ON) => self.set("foreign_keys", 1),
            (_, true) => {}
        }
    }

    /// Returns `busy_timeout`, if the stream has set it.
    pub fn busy_timeout(&self) -> Option<Duration> {
        self.get("busy_timeout").map(|ms| Duration::from_millis(ms.clamp(0, i32::MAX.into()) as u64))
    }

    /// Returns what a log entry says about a stream with these settings and `counts`.
    pub fn state(&self, counts: RowCounts) -> StreamState {
        let [defer_foreign_keys, foreign_keys, legacy_alter_table, recursive_triggers, secure_delete] =
            LOGGED.map(|name| self.is_on(name));
        StreamState {
            foreign_keys,
            drop_spares_children: !matches!(self.get("foreign_keys"), Some(SWITCHED_ON | AS_IN_CLUSTER)),
            obeys_late_foreign_keys_off: self.get("foreign_keys") == Some(AS_IN_CLUSTER),
            defer_foreign_keys,
            recursive_triggers,
            legacy_alter_table,
            secure_delete,
            counts: Some(counts),
            request: 0,
        }
    }

    /// Runs `sql`, which is the pragma `name`. Returns its result, and the pragma's value after it.
    pub fn run(&self, name: &str, sql: &str, is_in_transaction: bool) -> Result<(StatementResult, i64), SqlError> {
        let connection = crate::semantics::entry::open_scratch()?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        if let Some(value) = self.get(name) {
            connection.pragma_update(None, name, value)?;
        }
        if is_in_transaction {
            connection.execute_batch("BEGIN")?;
        }
        let mut statement = prepare(&connection, sql)?.ok_or("the text has no statement")?;
        let mut rows = Vec::new();
        while statement.step()? {
            rows.push((0..statement.column_count()).map(|n| Value::from(statement.value(n))).collect());
        }
        let columns = Box::new(statement.columns());
        drop(statement);
        let value = connection.pragma_query_value(None, name, |row| row.get(0))?;
        Ok((StatementResult::Rows { columns, rows, elapsed: Duration::ZERO, is_read: true }, value))
    }
}

impl fmt::Display for StreamSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, value)| write!(f, "{name}={value},"))
    }
}

/// Returns SQLite's syntax error for a statement that begins or ends a transaction, if the statement is invalid.
pub fn check_syntax(sql: &str) -> Result<(), SqlError> {
    let connection = crate::semantics::entry::open_scratch()?;
    prepare(&connection, sql).map(drop)
}

/// The statement must be dropped before the connection.
fn prepare(connection: &rusqlite::Connection, sql: &str) -> Result<Option<Statement>, SqlError> {
    // SAFETY: the connection is open, and all callers keep it for longer than the statement.
    Ok(unsafe { Statement::prepare(connection.handle(), sql.as_bytes(), 0) }?.statement)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_setting_keeps_its_value() {
        crate::testing::initialize();
        let mut settings = StreamSettings::default();
        for name in LOGGED.into_iter().chain(OBEYED).chain(TUNING) {
            for wanted in [0, 1] {
                let (_, value) = settings.run(name, &format!("PRAGMA {name}={wanted}"), false).unwrap();
                settings.set(name, value);
                assert_eq!(settings.run(name, &format!("PRAGMA {name}"), true).unwrap().1, wanted, "{name}");
            }
        }
        assert_eq!(settings.run("foreign_keys", "PRAGMA foreign_keys=off", true).unwrap().1, 1);
        assert_eq!(StreamSettings::parse(&settings.to_string()), Some(settings));
        assert_eq!(StreamSettings::parse("hard_heap_limit=1,"), None);
    }
}
