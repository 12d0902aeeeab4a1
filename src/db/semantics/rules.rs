//! The *rules* are everything that this server adds to SQLite and that can affect the result of an entry, such as its
//! own functions, the authorizer and the limits. This module has the version of the rules, and the differences between
//! the versions. The version is a part of the [fingerprint](super::fingerprint).

/// Version of our own rules; a part of the SQLite fingerprint. Raise it with every change that can give an entry a
/// different result. That includes changes to:
///
/// - our SQL functions and the authorizer;
/// - the limits and pragmas in `src/db/binding/connection.rs`;
/// - `src/stand-ins/sqlite/depth.c` and `src/stand-ins/sqlite/changes.rs`, which SQLite's own version doesn't cover;
/// - `src/db/writes/vacuum.rs`.
///
/// A change to the wording of an error doesn't count.
///
/// An entry that was written under older rules must keep its result, because a node may have to apply it again with
/// this program: see [`Rules`].
pub(crate) const RULES_VERSION: u32 = 15;

/// What comes before the version of our own rules in a fingerprint.
pub(crate) const RULES: &str = " rules ";

/// The first rules under which SQLite refuses statements that could damage the database.
const DEFENSIVE: u32 = 8;

/// The first rules under which the DEFAULT of a column may name a function that doesn't exist.
const UNKNOWN_FUNCTIONS: u32 = 10;

/// The first rules under which the SQL of ordinary migrations runs, and missing arguments are always an error.
const MIGRATIONS: u32 = 11;

/// The first rules under which the writer skips unnecessary work, such as zeroing freed pages and planning statements
/// again.
const LESS_WORK: u32 = 12;

/// The first rules under which the rows of a statement keep all their reserved rowids.
const ROWIDS_TOGETHER: u32 = 13;

/// The first rules with the functions of libSQL, and with the undeclared shadow tables of extensions.
const EXTENDED: u32 = 14;

/// The first rules under which the usual slips in a request fail, instead of writing something else.
const SLIPS_FAIL: u32 = 15;

/// The behaviours that differ between versions of our own rules. An entry must have the same result whenever it is
/// applied, so the writer follows the rules that the entry was written under. Each field is true in the current rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Whether SQLite refuses statements that could damage the database. If false, clients can write to the shadow
    /// tables of virtual tables.
    pub is_defensive: bool,
    /// Whether a function that doesn't exist fails only the statements that would call it. If false, a DEFAULT with
    /// such a function fails every statement that uses its column.
    pub allows_unknown_functions: bool,
    /// Whether a request may use temporary tables, views and triggers. If false, they are refused.
    pub allows_temporary_tables: bool,
    /// Whether the writer answers pragmas that only return information, accepts pragmas that change nothing, and runs
    /// `auto_vacuum` and `incremental_vacuum`. If false, the writer refuses most of these.
    pub allows_harmless_pragmas: bool,
    /// Whether `PRAGMA foreign_keys=OFF` has an effect inside a transaction (`src/db/semantics/foreign_keys.rs`). If
    /// false, it has none, as in SQLite.
    pub obeys_late_foreign_keys_off: bool,
    /// Whether a write with parameters fails if it has no arguments at all. If false, it runs with NULLs, as in rqlite.
    pub requires_all_arguments: bool,
    /// Whether the connection is cleaned up after each of the queued requests in an entry, as it is after any other
    /// request. If false, one queued request can leave a transaction open, and the writes of the following requests are
    /// rolled back with it.
    pub separates_queued_requests: bool,
    /// Whether a partial rollback restores the content of the free pages that were used meanwhile. If false, their
    /// content depends on the node's cache. Restoring them takes temporary disk space, for which the limit of an older
    /// entry may be too low.
    pub restores_free_pages: bool,
    /// Whether a page keeps its content when it is freed. If false, it is filled with zeros, and that write counts
    /// towards the entry's limit on disk space.
    pub keeps_freed_pages: bool,
    /// Whether a statement keeps its plan for other values of its parameters, if the values don't matter to the
    /// planner. If false, the statement is planned again at each run, which is charged to its budget, and the planner
    /// compares the values with the samples in `sqlite_stat4`.
    pub keeps_plans: bool,
    /// Whether the writes of a request go on sharing a transaction after one of them has violated a constraint without
    /// changing anything. If false, each write then gets a transaction of its own, which takes more space and leaves a
    /// full-text index in more segments.
    pub shares_after_violations: bool,
    /// Whether it is a conflict if another write has taken one of several rowids that a statement has reserved. If
    /// false, that row gets another rowid.
    pub keeps_rowids_together: bool,
    /// Whether `REGEXP`, `uuid()`, `generate_series()`, `median()` and the percentiles exist without an extension.
    pub has_added_functions: bool,
    /// Whether a table counts as a shadow table although its module doesn't declare it. If false, its changes are captured,
    /// which counts towards the entry's limit on disk space.
    pub knows_undeclared_shadows: bool,
    /// Whether a statement fails if one of its parameters gets no value. If false, a named parameter is then NULL.
    pub requires_all_names: bool,
    /// Whether a column of text refuses a BLOB that the client has spelled as a string.
    pub refuses_spelled_blobs: bool,
    /// Whether comments and semicolons after the last statement of a text are skipped. If false, they count as a
    /// statement, so the one before them returns no rows, and a read runs only to its first row.
    pub skips_trailing_comments: bool,
    /// Whether `secure_delete` is obeyed, and other pragmas that would be ignored are refused if they promise something,
    /// or don't exist. If false, all of these are ignored.
    pub keeps_promises_of_pragmas: bool,
    /// Whether the work within a function counts towards the budget.
    pub charges_functions: bool,
    /// Whether a page that has listed free pages is filled with zeros when it is reused.
    pub clears_reused_trunks: bool,
    /// Whether a queued statement that its entry calls atomic changes nothing if it fails. If false, it runs like any
    /// other.
    pub has_atomic_statements: bool,
}

impl Rules {
    /// This program's own rules.
    pub const CURRENT: Self = Self::of_version(RULES_VERSION);

    /// Returns the rules for entries that were written under `fingerprint`. If the fingerprint names no version of the
    /// rules, this returns the current rules.
    pub fn of(fingerprint: &str) -> Self {
        let version = fingerprint.split_once(RULES).map(|(_, version)| version.split(' ').next().unwrap_or_default());
        version.and_then(|version| version.parse().ok()).map_or(Self::CURRENT, Self::of_version)
    }

    const fn of_version(version: u32) -> Self {
        Self {
            is_defensive: version >= DEFENSIVE,
            allows_unknown_functions: version >= UNKNOWN_FUNCTIONS,
            allows_temporary_tables: version >= MIGRATIONS,
            allows_harmless_pragmas: version >= MIGRATIONS,
            obeys_late_foreign_keys_off: version >= MIGRATIONS,
            requires_all_arguments: version >= MIGRATIONS,
            separates_queued_requests: version >= MIGRATIONS,
            restores_free_pages: version >= MIGRATIONS,
            keeps_freed_pages: version >= LESS_WORK,
            keeps_plans: version >= LESS_WORK,
            shares_after_violations: version >= LESS_WORK,
            keeps_rowids_together: version >= ROWIDS_TOGETHER,
            has_added_functions: version >= EXTENDED,
            knows_undeclared_shadows: version >= EXTENDED,
            requires_all_names: version >= SLIPS_FAIL,
            refuses_spelled_blobs: version >= SLIPS_FAIL,
            skips_trailing_comments: version >= SLIPS_FAIL,
            keeps_promises_of_pragmas: version >= SLIPS_FAIL,
            charges_functions: version >= SLIPS_FAIL,
            clears_reused_trunks: version >= SLIPS_FAIL,
            has_atomic_statements: version >= SLIPS_FAIL,
        }
    }
}
