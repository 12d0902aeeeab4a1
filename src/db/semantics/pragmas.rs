//! Classifies SQLite's pragmas by what they do. [`super::authorizer`] uses these lists to decide on which connections a
//! pragma may run.

use std::sync::OnceLock;

use rqlite_base::sql::Pragma;
use rqlite_base::sql::flag::is_on;

/// Whether a pragma may be used with a value or argument, or only without.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Value {
    Any,
    No,
}

/// Whether `list` allows the pragma `name` in this form.
pub(crate) fn lists(list: &[(&str, Value)], name: &str, has_value: bool) -> bool {
    list.iter().any(|(known, value)| known.eq_ignore_ascii_case(name) && (*value == Value::Any || !has_value))
}

/// Pragmas that are allowed on writers and readers.
pub(crate) const PRAGMAS: &[(&str, Value)] = &[
    ("application_id", Value::Any),
    // FTS3 and FTS5 use some of these themselves.
    ("data_version", Value::No),
    ("foreign_key_check", Value::Any),
    ("foreign_key_list", Value::Any),
    ("foreign_keys", Value::No),
    ("index_info", Value::Any),
    ("index_list", Value::Any),
    ("index_xinfo", Value::Any),
    ("page_size", Value::No),
    ("recursive_triggers", Value::No),
    ("table_info", Value::Any),
    ("table_list", Value::Any),
    ("table_xinfo", Value::Any),
    ("user_version", Value::Any),
];

/// Pragmas that are also allowed on writers.
pub(crate) const WRITER_PRAGMAS: &[(&str, Value)] = &[
    ("defer_foreign_keys", Value::Any),
    ("foreign_keys", Value::Any),
    ("legacy_alter_table", Value::Any),
    ("optimize", Value::Any),
    ("recursive_triggers", Value::Any),
];

/// Pragmas that are also allowed on readers, where their values can't get into the data.
pub(crate) const READER_PRAGMAS: &[(&str, Value)] = &[
    ("auto_vacuum", Value::No),
    ("cache_size", Value::No),
    ("collation_list", Value::No),
    ("compile_options", Value::No),
    ("database_list", Value::No),
    ("encoding", Value::No),
    ("freelist_count", Value::No),
    ("function_list", Value::No),
    ("integrity_check", Value::Any),
    ("journal_mode", Value::No),
    ("max_page_count", Value::No),
    ("module_list", Value::No),
    ("page_count", Value::No),
    ("pragma_list", Value::No),
    ("query_only", Value::No),
    ("quick_check", Value::Any),
    ("schema_version", Value::No),
    ("secure_delete", Value::No),
    ("synchronous", Value::No),
    ("wal_autocheckpoint", Value::No),
];

/// Pragmas that tune a connection's speed or memory, or ask for less than a node does anyway. They are accepted and ignored.
pub(crate) const TUNING_PRAGMAS: &[&str] = &[
    "analysis_limit",
    "automatic_index",
    "busy_timeout",
    "cache_size",
    "cache_spill",
    "checkpoint_fullfsync",
    "default_cache_size",
    "fullfsync",
    "journal_size_limit",
    "mmap_size",
    "read_uncommitted",
    "shrink_memory",
    "soft_heap_limit",
    "temp_store",
    "threads",
];

/// Further tuning pragmas. They are ignored only under [`Rules::allows_harmless_pragmas`](super::rules::Rules), and are
/// refused under older rules.
pub(crate) const LATER_TUNING_PRAGMAS: &[&str] = &["secure_delete", "synchronous", "wal_autocheckpoint"];

/// Pragmas that promise something which no node does. They are ignored only in a load, and before
/// [`Rules::keeps_promises_of_pragmas`](super::rules::Rules).
pub(crate) const UNKEPT_PRAGMAS: &[&str] = &["cell_size_check", "hard_heap_limit", "trusted_schema"];

/// Pragmas that a writer runs, but only as statements and not as table-valued functions. They change the file in the
/// same way on each node.
pub(crate) const VACUUM_PRAGMAS: &[&str] = &["auto_vacuum", "incremental_vacuum"];

/// Pragmas that change how later statements run. On a reader they last until the end of the request, because its
/// connection is closed afterwards.
pub(crate) const READER_SETTINGS: &[&str] = &[
    "case_sensitive_like",
    "count_changes",
    "defer_foreign_keys",
    "empty_result_callbacks",
    "foreign_keys",
    "full_column_names",
    "ignore_check_constraints",
    "legacy_alter_table",
    "recursive_triggers",
    "reverse_unordered_selects",
    "short_column_names",
];

/// Pragmas that do something even without a value.
const ACTING_PRAGMAS: &[&str] = &["incremental_vacuum", "optimize", "shrink_memory", "wal_checkpoint"];

/// Whether this version of SQLite has a pragma `name`. If not, the name `pragma_...` belongs to an ordinary table.
pub(crate) fn is_pragma(name: &str) -> bool {
    pragma_names().iter().any(|known| known.eq_ignore_ascii_case(name))
}

fn pragma_names() -> &'static [String] {
    static NAMES: OnceLock<Vec<String>> = OnceLock::new();
    NAMES.get_or_init(|| {
        let list = || -> rusqlite::Result<Vec<String>> {
            let connection = super::entry::open_scratch()?;
            let mut statement = connection.prepare("PRAGMA pragma_list")?;
            statement.query_map([], |row| row.get(0))?.collect()
        };
        list().expect("SQLite can list its pragmas")
    })
}

/// Whether `name` is in `list`, ignoring case.
pub(crate) fn is_in(list: &[&str], name: &str) -> bool {
    list.iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// Whether a pragma is a *local question*: it only returns information, and its answer may differ between nodes or
/// connections, as that of `database_list` does. Such an answer may be sent to a client, but the effect of a log entry
/// must not depend on it.
pub(crate) fn is_local_question(name: &str, has_value: bool) -> bool {
    let asks = if has_value { lists(READER_PRAGMAS, name, true) } else { !is_in(ACTING_PRAGMAS, name) };
    asks && !lists(PRAGMAS, name, has_value)
}

/// Whether a pragma changes neither the database nor its connection.
pub fn only_asks(pragma: &Pragma) -> bool {
    /// Pragmas whose argument names what to report on, and isn't a new value.
    const WITH_ARGUMENT: &[&str] = &[
        "foreign_key_check",
        "foreign_key_list",
        "index_info",
        "index_list",
        "index_xinfo",
        "integrity_check",
        "quick_check",
        "table_info",
        "table_list",
        "table_xinfo",
    ];
    if pragma.value.is_some() { is_in(WITH_ARGUMENT, &pragma.name) } else { !is_in(ACTING_PRAGMAS, &pragma.name) }
}

/// Pragmas that return their value even when they are used to set it.
pub(crate) const ECHOING_PRAGMAS: &[&str] = &["journal_mode", "locking_mode", "max_page_count"];

/// Whether a pragma sets a value that every database of this program has anyway, so that it is a no-op. `name` must be
/// in lower case.
pub fn sets_what_always_holds(name: &str, value: &str) -> bool {
    match name {
        "journal_mode" => value.eq_ignore_ascii_case("wal"),
        "locking_mode" => value.eq_ignore_ascii_case("normal"),
        "max_page_count" => value.parse() == Ok(PAGES_MAX),
        "hard_heap_limit" => value == "0",
        "cell_size_check" => !is_on(value),
        "short_column_names" | "trusted_schema" => is_on(value),
        "case_sensitive_like" | "count_changes" | "empty_result_callbacks" | "full_column_names" => !is_on(value),
        "ignore_check_constraints" | "query_only" | "reverse_unordered_selects" | "writable_schema" => !is_on(value),
        _ => false,
    }
}

/// Whether a pragma switches something on or off that goes back at the end of its request, so that it is lost unless a
/// statement follows. `name` must be in lower case.
pub fn ends_with_request(name: &str, value: &str) -> bool {
    match name {
        "legacy_alter_table" | "recursive_triggers" => is_on(value),
        // In SQLite, the one ends with its transaction too. The other is a setting of the cluster.
        "defer_foreign_keys" | "foreign_keys" => false,
        _ => is_in(READER_SETTINGS, name) && !sets_what_always_holds(name, value),
    }
}

/// SQLite's largest database, in pages.
pub(crate) const PAGES_MAX: u32 = 4_294_967_294;

/// Returns the number of the mode that `PRAGMA auto_vacuum` sets with this value. SQLite treats any invalid value as
/// NONE.
pub(crate) fn auto_vacuum_mode(value: &str) -> i64 {
    match value.to_ascii_lowercase().as_str() {
        "1" | "full" => 1,
        "2" | "incremental" => 2,
        _ => 0,
    }
}
