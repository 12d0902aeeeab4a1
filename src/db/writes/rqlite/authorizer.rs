//! The replay's authorizer. It refuses what rqlite has refused, and keeps statements from reaching other files, or from
//! changing this process.

use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::ffi;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

use super::release::{Guess, Rule, Stamp};
use crate::SqlError;
use crate::binding::connection::Connection;

/// Under [`Rule::ListsPragmas`], these pragmas are allowed with or without a value.
const ALLOWED_PRAGMAS: [&str; 15] = [
    "analysis_limit",
    "application_id",
    "defer_foreign_keys",
    "foreign_key_check",
    "foreign_key_list",
    "foreign_keys",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
    "user_version",
];

/// Under [`Rule::ListsPragmas`], these pragmas are never allowed. SQLite's other pragmas are allowed without a value.
const DENIED_PRAGMAS: [&str; 8] = [
    "case_sensitive_like",
    "empty_result_callbacks",
    "incremental_vacuum",
    "optimize",
    "reverse_unordered_selects",
    "shrink_memory",
    "temp_store_directory",
    "writable_schema",
];

/// Settings of the WAL, which the replay has to control. rqlite refuses a request that changes one before it logs the
/// request, and only old releases overlook some spellings.
const WAL_PRAGMAS: [&str; 3] = ["journal_mode", "synchronous", "wal_autocheckpoint"];

/// Pragmas that the replay ignores if they have a value. They change no data, but would affect this process, or the
/// safety and the resource use of the replay.
const IGNORED_PRAGMAS: [&str; 10] = [
    "cache_size",
    "cache_spill",
    "data_store_directory",
    "hard_heap_limit",
    "locking_mode",
    "mmap_size",
    "soft_heap_limit",
    "temp_store",
    "temp_store_directory",
    "threads",
];

/// Pragmas that may be given a value without keeping the replay from moving to another connection. They leave no state
/// on the connection that changes rows, or only state that a [`super::Session`] carries.
const CARRIED_PRAGMAS: [&str; 11] = [
    "analysis_limit",
    "application_id",
    "defer_foreign_keys",
    "foreign_key_list",
    "foreign_keys",
    "index_info",
    "index_list",
    "optimize",
    "table_info",
    "table_xinfo",
    "user_version",
];

/// What the authorizer and the replay tell each other.
#[derive(Default)]
pub(super) struct Notes {
    /// The stamp of the running request.
    pub stamp: Stamp,
    /// Whether a file was refused that rqlite may have attached, since this was last cleared.
    pub has_refused_file: bool,
    /// Whether a statement was prepared that changes the connection in a way that a [`super::Session`] doesn't carry.
    pub has_state: bool,
}

struct Authorizer {
    guess: Guess,
    /// The names of all pragmas that SQLite has.
    pragmas: Vec<String>,
    notes: Arc<Mutex<Notes>>,
}

pub(super) fn install(connection: &mut Connection, guess: Guess) -> Result<Arc<Mutex<Notes>>, SqlError> {
    let notes = Arc::<Mutex<Notes>>::default();
    let authorizer = Authorizer { guess, pragmas: pragma_names(connection)?, notes: notes.clone() };
    connection.raw.authorizer(Some(move |context: AuthContext<'_>| authorizer.authorize(context.action)))?;
    Ok(notes)
}

fn pragma_names(connection: &Connection) -> Result<Vec<String>, SqlError> {
    let mut statement = connection.raw.prepare("PRAGMA pragma_list")?;
    let names: Vec<String> = statement.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
    Ok(names)
}

impl Authorizer {
    fn authorize(&self, action: AuthAction<'_>) -> Authorization {
        match action {
            AuthAction::Attach { filename: "" } => Authorization::Allow,
            AuthAction::Attach { filename: ":memory:" } if self.follows(Rule::RefusesAttach) => Authorization::Deny,
            AuthAction::Attach { filename: ":memory:" } => {
                self.notes.lock().has_state = true;
                Authorization::Allow
            }
            AuthAction::Attach { .. } | AuthAction::Unknown { code: ffi::SQLITE_ATTACH, .. } => {
                if !self.follows(Rule::RefusesAttach) {
                    self.notes.lock().has_refused_file = true;
                }
                Authorization::Deny
            }
            AuthAction::Pragma { pragma_name, pragma_value } => {
                self.pragma(&pragma_name.to_ascii_lowercase(), pragma_value)
            }
            _ => Authorization::Allow,
        }
    }

    fn pragma(&self, name: &str, value: Option<&str>) -> Authorization {
        let has_value = value.is_some();
        if name == "wal_checkpoint" || (has_value && WAL_PRAGMAS.contains(&name)) {
            return Authorization::Ignore;
        }
        let is_readable = !DENIED_PRAGMAS.contains(&name) && self.pragmas.iter().any(|known| known == name);
        let is_listed = ALLOWED_PRAGMAS.contains(&name) || (is_readable && !has_value);
        if !is_listed && self.follows(Rule::ListsPragmas) {
            return Authorization::Deny;
        }
        if has_value && IGNORED_PRAGMAS.contains(&name) {
            return Authorization::Ignore;
        }
        self.notes.lock().has_state |= has_value && !CARRIED_PRAGMAS.contains(&name);
        Authorization::Allow
    }

    fn follows(&self, rule: Rule) -> bool {
        let stamp = self.notes.lock().stamp;
        self.guess.follows(rule, stamp)
    }
}
