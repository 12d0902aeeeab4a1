//! Decides what a client's SQL may do, and finds out what kind of statement it is. While SQLite prepares a statement,
//! it reports each action of the statement to an *authorizer* callback. This module checks the actions against allow
//! lists, and records them as bits of [`seen`].
//!
//! Functions and built-in tables are refused with `not authorized` if their value differs from node to node. Pragmas
//! are refused if their effect would last longer than the request (`docs/design/hazards.md#h3` and `#h11`). Many tools
//! send pragmas that only tune their connection. No connection belongs to a single client here, so these pragmas are
//! accepted and ignored. [`super::pragmas`] has the lists.
//!
//! While a statement runs, SQLite may prepare further statements internally: VACUUM attaches a database, and FTS5 reads
//! its shadow tables. In these internal statements, only the parts that a client can influence are checked:
//!
//! - pragmas, because the table-valued function of a pragma prepares that pragma internally;
//! - the file that a VACUUM writes to;
//! - the table from which an FTS5 table takes its content.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use rusqlite::{Connection, ffi};

use super::pragmas::{
    LATER_TUNING_PRAGMAS, PRAGMAS, READER_PRAGMAS, READER_SETTINGS, TUNING_PRAGMAS, UNKEPT_PRAGMAS, VACUUM_PRAGMAS,
    WRITER_PRAGMAS, is_in, is_local_question, is_pragma, lists,
};
use super::rules::Rules;
use crate::binding::extensions;
use crate::transactions::table_set::TableSet;
use rqlite_base::phrases::PRAGMA_REFUSED;
use rqlite_base::sql::Pragma;

/// What a connection is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Applies entries.
    Writer,
    /// Runs the statements of an interactive transaction in an [overlay](crate::transactions::overlay). They may become
    /// a log entry later.
    Overlay,
    /// Serves reads.
    Reader,
    /// Runs only our own statements.
    Internal,
}

impl Role {
    /// Whether the connection runs SQL that is in a log entry, or may end up in one. Such SQL must be deterministic.
    pub(crate) fn runs_entries(self) -> bool {
        matches!(self, Role::Writer | Role::Overlay)
    }
}

/// Bit flags for the kinds of actions that SQLite reported to the authorizer while it prepared a statement.
pub(crate) mod seen {
    pub(crate) const PRAGMA: u32 = 1;
    /// `PRAGMA optimize`. The writer runs a deterministic variant of it instead.
    pub(crate) const OPTIMIZE: u32 = 1 << 2;
    pub(crate) const INSERT: u32 = 1 << 3;
    /// The statement may change the schema, so statements that were prepared before are stale.
    pub(crate) const SCHEMA: u32 = 1 << 4;
    /// The statement writes directly to a table with the planner's statistics. A `DROP TABLE` doesn't count, although
    /// it deletes the statistics of the dropped table.
    pub(crate) const STATISTICS: u32 = 1 << 5;
    /// The statement is an INSERT, UPDATE or DELETE. DDL has this bit too, because it writes to `sqlite_schema`.
    pub(crate) const WRITE: u32 = 1 << 6;
    pub(crate) const ALTER: u32 = 1 << 7;
    pub(crate) const BEGIN: u32 = 1 << 8;
    pub(crate) const COMMIT: u32 = 1 << 9;
    pub(crate) const ROLLBACK: u32 = 1 << 10;
    /// `PRAGMA writable_schema`, which only a load may use.
    pub(crate) const WRITABLE_SCHEMA: u32 = 1 << 11;
    /// A pragma that changes later statements on a reader.
    pub(crate) const READER_SETTING: u32 = 1 << 12;
    /// SAVEPOINT, RELEASE or ROLLBACK TO.
    pub(crate) const SAVEPOINT: u32 = 1 << 13;
    /// The statement may change the schema in another way than by CREATE, ALTER, or the DROP of an ordinary table, an
    /// index, a view or a trigger.
    pub(crate) const UNUSUAL_SCHEMA: u32 = 1 << 14;
    /// The statement itself is a DELETE or a DROP. A DELETE in one of its triggers doesn't count. This bit is only used
    /// to count deleted rows for the list of writes (`/db/log`).
    pub(crate) const DELETE: u32 = 1 << 15;
    /// The statement drops an ordinary table or a view.
    pub(crate) const DROP_TABLE: u32 = 1 << 16;
    /// The statement creates `sqlite_sequence`, for the first table with AUTOINCREMENT.
    pub(crate) const CREATE_SEQUENCE: u32 = 1 << 17;
    pub(crate) const CREATE_VIRTUAL: u32 = 1 << 18;
    /// The statement changes the connection's temporary database.
    pub(crate) const TEMPORARY: u32 = 1 << 19;
    /// A pragma that only returns information, and whose answer may differ between nodes.
    pub(crate) const LOCAL_QUESTION: u32 = 1 << 20;
    /// `PRAGMA incremental_vacuum`, which frees only one page with each step.
    pub(crate) const INCREMENTAL_VACUUM: u32 = 1 << 21;
    /// `PRAGMA auto_vacuum` with a value.
    pub(crate) const AUTO_VACUUM: u32 = 1 << 22;
}

const NO_TEMPORARY: &str =
    "not authorized: a read can't create anything temporary; send it to /db/request or /db/execute";

/// State that a connection shares with its authorizer callback.
pub(crate) struct Authorizer {
    pub role: Role,
    db: AtomicPtr<ffi::sqlite3>,
    /// Whether internal statements are running, which aren't checked.
    internal: AtomicBool,
    stepping: AtomicBool,
    /// SQL text is being loaded.
    loading: AtomicBool,
    /// The running statement is an ALTER TABLE.
    altering: AtomicBool,
    /// Whether a pragma that would be refused is turned into a no-op instead.
    ignoring: AtomicBool,
    rules: Mutex<Rules>,
    seen: AtomicU32,
    /// Like `seen`, but since the request began.
    seen_in_request: AtomicU32,
    /// A [`TableSet`]: see [`Authorizer::take_deleted_from`].
    deleted_from: AtomicU64,
    /// Why something was refused while the last statement was prepared.
    refusal: Mutex<Option<String>>,
    /// The pragma that was refused while the last statement was prepared. It is recorded only under
    /// [`Rules::allows_harmless_pragmas`].
    refused_pragma: Mutex<Option<Pragma>>,
    /// The last pragma with [`seen::READER_SETTING`].
    reader_setting: Mutex<Option<Pragma>>,
    /// What the last statement with [`seen::SAVEPOINT`] does.
    savepoint: Mutex<Option<Savepoint>>,
    /// The value that the last `PRAGMA foreign_keys` sets.
    foreign_keys: Mutex<Option<String>>,
    /// Table name and index name of each CREATE INDEX that a writer has prepared.
    indexes: Mutex<Vec<(String, String)>>,
}

/// What a statement does with a savepoint.
pub(crate) struct Savepoint {
    pub operation: SavepointOperation,
    pub name: String,
}

/// The statements SAVEPOINT, RELEASE and ROLLBACK TO.
pub(crate) enum SavepointOperation {
    Begin,
    Release,
    RollBack,
}

/// The decision about an action.
#[derive(Clone, Copy, PartialEq)]
enum Verdict {
    Allow,
    /// The statement does nothing.
    Ignore,
    Deny,
}

impl Authorizer {
    /// Installs the authorizer for a connection with the role `role`. [`Authorizer::remove`] must be called before the
    /// connection is dropped.
    pub(crate) fn install(connection: &Connection, role: Role) -> Arc<Self> {
        let authorizer = Arc::new(Self {
            role,
            // SAFETY: the handle is only used in the callback of this connection.
            db: AtomicPtr::new(unsafe { connection.handle() }),
            internal: AtomicBool::new(false),
            stepping: AtomicBool::new(false),
            loading: AtomicBool::new(false),
            altering: AtomicBool::new(false),
            ignoring: AtomicBool::new(false),
            rules: Mutex::new(Rules::CURRENT),
            seen: AtomicU32::new(0),
            seen_in_request: AtomicU32::new(0),
            deleted_from: AtomicU64::new(0),
            refusal: Mutex::default(),
            refused_pragma: Mutex::default(),
            reader_setting: Mutex::default(),
            savepoint: Mutex::default(),
            foreign_keys: Mutex::default(),
            indexes: Mutex::default(),
        });
        // SAFETY: the connection is open. The authorizer is stored next to the connection, and is removed before either
        // of them is dropped.
        unsafe {
            let context = Arc::as_ptr(&authorizer).cast_mut().cast::<c_void>();
            ffi::sqlite3_set_authorizer(connection.handle(), Some(authorize), context);
        }
        authorizer
    }

    /// Removes the authorizer from `connection`.
    pub(crate) fn remove(connection: &Connection) {
        // SAFETY: the connection is open.
        unsafe { ffi::sqlite3_set_authorizer(connection.handle(), None, std::ptr::null_mut()) };
    }

    /// Runs `work` with the checks switched off. This is for the server's own statements.
    pub(crate) fn internally<R>(&self, work: impl FnOnce() -> R) -> R {
        let before = self.internal.swap(true, Ordering::Relaxed);
        let result = work();
        self.internal.store(before, Ordering::Relaxed);
        result
    }

    /// Runs `work`, which steps a prepared statement. `seen` is what the authorizer saw while the statement was
    /// prepared.
    pub(crate) fn stepping<R>(&self, seen: u32, work: impl FnOnce() -> R) -> R {
        self.stepping.store(true, Ordering::Relaxed);
        self.altering.store(seen & seen::ALTER != 0, Ordering::Relaxed);
        let result = work();
        self.stepping.store(false, Ordering::Relaxed);
        self.altering.store(false, Ordering::Relaxed);
        result
    }

    /// Sets whether the statements that follow belong to a loaded SQL text.
    pub(crate) fn set_loading(&self, loading: bool) {
        self.loading.store(loading, Ordering::Relaxed);
    }

    /// Runs `work`. Meanwhile, a pragma that would be refused is turned into a no-op.
    pub(crate) fn ignoring_pragmas<R>(&self, work: impl FnOnce() -> R) -> R {
        self.ignoring.store(true, Ordering::Relaxed);
        let result = work();
        self.ignoring.store(false, Ordering::Relaxed);
        result
    }

    /// Sets the rules for the statements that are prepared from now on.
    pub(crate) fn follow(&self, rules: Rules) {
        *self.rules.lock() = rules;
    }

    fn rules(&self) -> Rules {
        *self.rules.lock()
    }

    /// Returns and clears what was seen since the last call, as bits of [`seen`].
    pub(crate) fn take_seen(&self) -> u32 {
        self.seen.swap(0, Ordering::Relaxed)
    }

    /// Returns and clears the set of tables from which the statements prepared since the last call can delete rows.
    /// This includes deletions by triggers and by foreign key actions.
    pub(crate) fn take_deleted_from(&self) -> TableSet {
        TableSet(self.deleted_from.swap(0, Ordering::Relaxed))
    }

    /// Returns why something was refused since the last call, if SQLite's own message doesn't say enough.
    pub(crate) fn take_refusal(&self) -> Option<String> {
        self.refusal.lock().take()
    }

    /// Returns the pragma that was refused since the last call.
    pub(crate) fn take_refused_pragma(&self) -> Option<Pragma> {
        self.refused_pragma.lock().take()
    }

    /// Returns the pragma that has changed a reader's setting since the last call.
    pub(crate) fn take_reader_setting(&self) -> Option<Pragma> {
        self.reader_setting.lock().take()
    }

    /// Returns what the last statement with [`seen::SAVEPOINT`] does.
    pub(crate) fn take_savepoint(&self) -> Option<Savepoint> {
        self.savepoint.lock().take()
    }

    /// Returns the value that a `PRAGMA foreign_keys` sets, if there was one since the last call.
    pub(crate) fn take_foreign_keys(&self) -> Option<String> {
        self.foreign_keys.lock().take()
    }

    /// Returns the table name and index name of each CREATE INDEX that was prepared since the last call. Only a writer
    /// records them.
    pub(crate) fn take_indexes(&self) -> Vec<(String, String)> {
        std::mem::take(&mut self.indexes.lock())
    }

    fn refuse(&self, why: impl Into<String>) -> bool {
        *self.refusal.lock() = Some(why.into());
        false
    }

    /// Returns what was seen in this request so far.
    pub(crate) fn seen_in_request(&self) -> u32 {
        self.seen_in_request.load(Ordering::Relaxed)
    }

    /// Returns and clears what was seen in this request. This includes statements that couldn't be prepared completely.
    pub(crate) fn take_seen_in_request(&self) -> u32 {
        self.seen_in_request.swap(0, Ordering::Relaxed)
    }

    pub(crate) fn see(&self, bits: u32) {
        self.seen.fetch_or(bits, Ordering::Relaxed);
        self.seen_in_request.fetch_or(bits, Ordering::Relaxed);
    }

    fn decide(&self, action: &Action<'_>) -> Verdict {
        let is_statement = action.code == ffi::SQLITE_PRAGMA && !self.stepping.load(Ordering::Relaxed);
        if self.allows(action) {
            return Verdict::Allow;
        }
        if is_statement { self.decide_pragma(action.first, action.second) } else { Verdict::Deny }
    }

    /// Decides about a pragma that isn't on the allow lists, but that the client has sent as a statement of its own.
    /// Its value can't get into the data that way, so some such pragmas are allowed or ignored instead of refused.
    fn decide_pragma(&self, name: &str, value: Option<&str>) -> Verdict {
        let is_reader = self.role == Role::Reader;
        let has_value = value.is_some();
        let Rules { allows_harmless_pragmas: allows_harmless, keeps_promises_of_pragmas, .. } = self.rules();
        let is_strict = keeps_promises_of_pragmas && !self.loading.load(Ordering::Relaxed);
        let name = name.to_ascii_lowercase();
        let exists = is_pragma(&name);
        if exists && allows_harmless && is_local_question(&name, has_value) {
            return Verdict::Allow;
        }
        let is_erasure = is_strict && name == "secure_delete";
        let is_tuning = is_in(TUNING_PRAGMAS, &name) || (allows_harmless && is_in(LATER_TUNING_PRAGMAS, &name));
        let is_unkept = !exists || is_in(UNKEPT_PRAGMAS, &name);
        if is_tuning && !is_erasure || is_unkept && !is_strict || self.ignoring.load(Ordering::Relaxed) {
            return Verdict::Ignore;
        }
        let pragma = Pragma { name: name.clone(), value: value.map(str::to_owned) };
        if exists && is_reader && is_in(READER_SETTINGS, &name) {
            self.see(seen::READER_SETTING);
            *self.reader_setting.lock() = Some(pragma);
            return Verdict::Allow;
        }
        let is_for_writer = is_erasure || is_in(VACUUM_PRAGMAS, &name);
        if allows_harmless && !is_reader && is_for_writer {
            return Verdict::Allow;
        }
        let why = match () {
            () if !exists => "this SQLite has no such pragma",
            () if is_reader && (is_for_writer || name == "optimize") => {
                "it would change a single node; send it to /db/execute"
            }
            () => "it would change a single node",
        };
        self.refuse(format!("PRAGMA {name} {PRAGMA_REFUSED}: {why}"));
        *self.refused_pragma.lock() = allows_harmless.then_some(pragma);
        Verdict::Deny
    }

    fn allows(&self, action: &Action<'_>) -> bool {
        if self.internal.load(Ordering::Relaxed) || self.role == Role::Internal {
            return true;
        }
        // A virtual table prepares internal statements when a connection first uses it. They must not count as a part
        // of the client's statement. Otherwise that statement would run differently on a node that has just started
        // than on a node that has used the table before.
        //
        // SAFETY: SQLite calls the authorizer on the thread that uses the open connection.
        let is_connecting = unsafe { rusqlite::is_connecting(self.db.load(Ordering::Relaxed)) };
        let stepping = is_connecting || self.stepping.load(Ordering::Relaxed);
        let Action { code, first, second, database, is_in_trigger } = *action;
        match code {
            ffi::SQLITE_DELETE => _ = self.deleted_from.fetch_or(TableSet::of(first).0, Ordering::Relaxed),
            // A rename can give a table's name to another table, so any table may seem to have lost rows.
            ffi::SQLITE_ALTER_TABLE => self.deleted_from.store(TableSet::ALL.0, Ordering::Relaxed),
            _ => {}
        }
        match code {
            ffi::SQLITE_PRAGMA => {
                if !stepping {
                    self.see_pragma(first, second, database);
                }
                self.allows_pragma(first, second.is_some())
            }
            ffi::SQLITE_READ => self.allows_table(first),
            // VACUUM attaches a temporary file while it runs, and the authorizer sees nothing else of a VACUUM. VACUUM
            // INTO attaches a file that the client has named. That is refused, because it could succeed on one node and
            // fail on another.
            ffi::SQLITE_ATTACH if stepping => {
                self.see(seen::SCHEMA | seen::UNUSUAL_SCHEMA);
                first.is_empty()
            }
            _ if stepping => true,
            ffi::SQLITE_ATTACH | ffi::SQLITE_DETACH => self.refuse("not authorized: a cluster has one database"),
            ffi::SQLITE_FUNCTION => self.allows_function(second.unwrap_or_default()),
            ffi::SQLITE_TRANSACTION => {
                self.see(match first {
                    "BEGIN" => seen::BEGIN,
                    "COMMIT" => seen::COMMIT,
                    _ => seen::ROLLBACK,
                });
                true
            }
            ffi::SQLITE_SAVEPOINT => {
                self.see(seen::SAVEPOINT);
                let operation = match first {
                    "BEGIN" => SavepointOperation::Begin,
                    "ROLLBACK" => SavepointOperation::RollBack,
                    _ => SavepointOperation::Release,
                };
                let name = second.unwrap_or_default().into();
                *self.savepoint.lock() = Some(Savepoint { operation, name });
                true
            }
            ffi::SQLITE_SELECT | ffi::SQLITE_RECURSIVE => true,
            // ALTER TABLE also updates `sqlite_temp_schema`. Allowing this gives clients nothing, because SQLite itself
            // refuses their writes to the schema tables.
            ffi::SQLITE_UPDATE if first.starts_with("sqlite_temp_") => true,
            // This arm only catches the actions on the temporary database that are refused. An allowed action falls
            // through to its own arm below.
            _ if database == Some("temp") && !self.allows_temporary() => self.refuse(NO_TEMPORARY),
            ffi::SQLITE_INSERT => {
                self.see(seen::INSERT | seen::WRITE | written(first));
                true
            }
            // SQLite reports a statement before its triggers. If no write was seen yet, this DELETE is the statement
            // itself.
            ffi::SQLITE_DELETE if self.seen.load(Ordering::Relaxed) & seen::WRITE == 0 => {
                self.see(seen::DELETE | seen::WRITE | written(first));
                true
            }
            // DROP TABLE also deletes the rows that describe the table, such as its statistics. That isn't a direct
            // write to the statistics.
            ffi::SQLITE_DELETE if !is_in_trigger && self.seen.load(Ordering::Relaxed) & seen::DROP_TABLE != 0 => true,
            ffi::SQLITE_UPDATE | ffi::SQLITE_DELETE => {
                self.see(seen::WRITE | written(first));
                true
            }
            ffi::SQLITE_ALTER_TABLE => {
                self.see(seen::SCHEMA | seen::ALTER);
                true
            }
            ffi::SQLITE_CREATE_VTABLE => {
                self.see(seen::SCHEMA | seen::CREATE_VIRTUAL);
                self.allows_table(second.unwrap_or_default())
            }
            ffi::SQLITE_CREATE_TABLE if first == "sqlite_sequence" => {
                self.see(seen::SCHEMA | seen::CREATE_SEQUENCE);
                true
            }
            ffi::SQLITE_CREATE_INDEX if self.role == Role::Writer && !first.starts_with("sqlite_autoindex_") => {
                self.indexes.lock().push((second.unwrap_or_default().into(), first.into()));
                self.see(seen::SCHEMA);
                true
            }
            ffi::SQLITE_DROP_TABLE | ffi::SQLITE_DROP_VIEW => {
                self.see(seen::SCHEMA | seen::DROP_TABLE | written(first));
                true
            }
            ffi::SQLITE_CREATE_TABLE
            | ffi::SQLITE_CREATE_INDEX
            | ffi::SQLITE_CREATE_VIEW
            | ffi::SQLITE_CREATE_TRIGGER
            | ffi::SQLITE_DROP_INDEX
            | ffi::SQLITE_DROP_TRIGGER
            // SQLite also reports a REINDEX as a part of each CREATE INDEX.
            | ffi::SQLITE_REINDEX => {
                self.see(seen::SCHEMA);
                true
            }
            // ANALYZE, temporary objects, the DROP of a virtual table, and any action that a later version of SQLite
            // adds.
            _ => {
                self.see(seen::SCHEMA | seen::UNUSUAL_SCHEMA);
                true
            }
        }
    }

    /// Whether a statement may name this function. Unknown functions are allowed under the current rules, because
    /// SQLite asks about the functions in a column's DEFAULT whenever the column is used, even if they don't exist. A
    /// database that another program has created can have such defaults. If a statement would really call an unknown
    /// function, SQLite itself fails it.
    fn allows_function(&self, name: &str) -> bool {
        let is_refused = || REFUSED_FUNCTIONS.iter().any(|refused| refused.eq_ignore_ascii_case(name));
        is_function_allowed(name) || (self.rules().allows_unknown_functions && !is_refused())
    }

    /// Whether a statement may change the temporary database. If it may, this records [`seen::TEMPORARY`].
    fn allows_temporary(&self) -> bool {
        let is_allowed = self.role.runs_entries() && self.rules().allows_temporary_tables;
        self.see(if is_allowed { seen::TEMPORARY } else { 0 });
        is_allowed
    }

    fn see_pragma(&self, name: &str, value: Option<&str>, database: Option<&str>) {
        if name.eq_ignore_ascii_case("foreign_keys") {
            *self.foreign_keys.lock() = value.map(str::to_owned);
        }
        if database == Some("temp") {
            self.allows_temporary();
        }
        let allows_harmless = self.rules().allows_harmless_pragmas;
        let more = match name.to_ascii_lowercase().as_str() {
            name if allows_harmless && is_local_question(name, value.is_some()) => seen::LOCAL_QUESTION,
            "optimize" => seen::OPTIMIZE,
            "writable_schema" => seen::WRITABLE_SCHEMA,
            "auto_vacuum" => seen::AUTO_VACUUM,
            "incremental_vacuum" => seen::INCREMENTAL_VACUUM,
            _ => 0,
        };
        self.see(seen::PRAGMA | more);
    }

    fn allows_pragma(&self, name: &str, has_value: bool) -> bool {
        let rule = |list| lists(list, name, has_value);
        // ALTER TABLE ADD COLUMN runs a `quick_check` of the existing rows. No client's statement is prepared while the
        // ALTER TABLE runs, so this `quick_check` can only be SQLite's own.
        let is_sqlites_own = self.altering.load(Ordering::Relaxed) && name.eq_ignore_ascii_case("quick_check");
        // The dump of a virtual table writes directly to `sqlite_schema`. The database is checked after such a load.
        let is_loaders = self.loading.load(Ordering::Relaxed) && name.eq_ignore_ascii_case("writable_schema");
        rule(PRAGMAS)
            || is_loaders
            || (self.role == Role::Reader && rule(READER_PRAGMAS))
            || (self.role.runs_entries() && rule(WRITER_PRAGMAS))
            || is_sqlites_own
    }

    /// Whether a table may be read. SQLite also reports the table functions of pragmas (`pragma_...`) and `dbstat` as
    /// tables.
    fn allows_table(&self, name: &str) -> bool {
        if self.role.runs_entries() && name.eq_ignore_ascii_case("dbstat") {
            return false;
        }
        match name.get(..7) {
            Some(prefix) if prefix.eq_ignore_ascii_case("pragma_") => {
                let pragma = &name[7..];
                // These two pragmas are refused as table-valued functions. `data_version` is on the allow list because
                // FTS5 uses it internally, but as a table it would let a client store a counter that differs from node
                // to node. `pragma_optimize` would choose the tables to analyse by the queries that this connection has
                // planned before.
                let is_pragma_only = ["data_version", "optimize"].iter().any(|name| name.eq_ignore_ascii_case(pragma));
                let is_sqlites_own =
                    self.seen.load(Ordering::Relaxed) & seen::ALTER != 0 && pragma.eq_ignore_ascii_case("quick_check");
                (!is_pragma_only && self.allows_pragma(pragma, false)) || is_sqlites_own || !is_pragma(pragma)
            }
            _ => true,
        }
    }
}

/// An action that SQLite asks the authorizer about.
///
/// Source: <https://sqlite.org/c3ref/c_alter_table.html>, which lists the meaning of the string arguments for each
/// code.
struct Action<'a> {
    code: c_int,
    first: &'a str,
    second: Option<&'a str>,
    database: Option<&'a str>,
    is_in_trigger: bool,
}

/// The authorizer callback that SQLite calls. rusqlite's callback isn't used, because it panics if a name isn't UTF-8,
/// and a loaded file can contain such names.
unsafe extern "C" fn authorize(
    context: *mut c_void,
    code: c_int,
    first: *const c_char,
    second: *const c_char,
    database: *const c_char,
    trigger: *const c_char,
) -> c_int {
    // SAFETY: `install` passed an authorizer that lives as long as its connection.
    let authorizer = unsafe { &*context.cast::<Authorizer>() };
    // SAFETY: SQLite passes NULL, or strings that end with a zero byte and outlive the call.
    let text = |text: *const c_char| (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }.to_string_lossy());
    let first = text(first);
    let second = text(second);
    let database = text(database);
    let action = Action {
        code,
        first: first.as_deref().unwrap_or_default(),
        second: second.as_deref(),
        database: database.as_deref(),
        is_in_trigger: !trigger.is_null(),
    };
    match authorizer.decide(&action) {
        Verdict::Allow => ffi::SQLITE_OK,
        Verdict::Ignore => ffi::SQLITE_IGNORE,
        Verdict::Deny => ffi::SQLITE_DENY,
    }
}

fn written(table: &str) -> u32 {
    if table.get(..11).is_some_and(|prefix| prefix.eq_ignore_ascii_case("sqlite_stat")) { seen::STATISTICS } else { 0 }
}

fn is_function_allowed(name: &str) -> bool {
    FUNCTIONS.binary_search(&name.to_ascii_lowercase().as_str()).is_ok() || extensions::has_function(name)
}

/// SQLite's functions whose value depends only on the database, the arguments and the log entry. `sqlite_rename_table`
/// and similar functions belong to ALTER TABLE; SQLite doesn't let clients call them.
const FUNCTIONS: &[&str] = include!("functions.in");

/// All other functions of SQLite. `fts3_tokenizer` returns a memory address, and the others act on the process.
const REFUSED_FUNCTIONS: [&str; 3] = ["fts3_tokenizer", "load_extension", "sqlite_log"];

#[cfg(test)]
mod tests {
    use super::*;

    /// A new version of SQLite has new functions. Each of them must be added to one of the two lists
    /// before that version is used.
    #[test]
    fn every_function_of_this_sqlite_is_classified() {
        crate::testing::initialize();
        let connection = Connection::open_in_memory().unwrap();
        let mut statement = connection.prepare("SELECT DISTINCT name FROM pragma_function_list").unwrap();
        let names = statement.query_map([], |row| row.get::<_, String>(0)).unwrap();
        // These aren't in `FUNCTIONS`, because the rules that refuse unknown functions must refuse them too.
        let added = ["median", "percentile", "percentile_cont", "percentile_disc"];
        let unknown: Vec<_> =
            names.map(Result::unwrap).filter(|name| !is_function_allowed(name) && !added.contains(&&**name)).collect();
        let mut unknown: Vec<_> = unknown.iter().map(String::as_str).collect();
        unknown.sort();
        assert_eq!(unknown, REFUSED_FUNCTIONS);
        assert!(FUNCTIONS.is_sorted());
    }
}
