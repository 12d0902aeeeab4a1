//! The version of our own rules for SQL, and what has changed between its versions. It is a part of the [fingerprint](super::fingerprint).

/// Version of our own rules; a part of the SQLite fingerprint. To be raised with every change that lets an entry
/// compute something else (functions, authorizer, the limits and pragmas in `connection`, and `depth.c` and `changes.rs` in
/// `sqlite/`, which SQLite's own version doesn't cover, and `vacuum`). The text of an error doesn't count.
///
/// An entry of older rules must still have its result, since a node may have to apply it again with this program: see
/// [`Rules`].
pub(crate) const RULES_VERSION: u32 = 12;

/// What comes before the version of our own rules in a fingerprint.
pub(super) const RULES: &str = " rules ";

/// The first rules under which SQLite refuses statements that could damage the database.
const DEFENSIVE: u32 = 8;

/// The first rules under which the DEFAULT of a column may name a function that doesn't exist.
const UNKNOWN_FUNCTIONS: u32 = 10;

/// The first rules under which the SQL of ordinary migrations runs, and missing arguments are always an error.
const MIGRATIONS: u32 = 11;

/// The first rules under which the writer leaves out work that no client has asked for.
const LESS_WORK: u32 = 12;

/// What has changed between versions of our own rules. An entry must have the same result whenever it is applied, so the writer follows the
/// rules that the entry was written under.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Whether SQLite refuses statements that could damage the database. Before, clients could write to the tables behind virtual tables.
    pub is_defensive: bool,
    /// Whether a function that doesn't exist fails only the statements that would call it. Before, a DEFAULT with such a function failed
    /// every statement that used its column.
    pub allows_unknown_functions: bool,
    /// Whether a request may use temporary tables, views and triggers. Before, they were refused.
    pub allows_temporary_tables: bool,
    /// Whether the writer answers pragmas that only ask, accepts those that change nothing, and runs `auto_vacuum` and
    /// `incremental_vacuum`. Before, it refused most of them.
    pub allows_harmless_pragmas: bool,
    /// Whether `PRAGMA foreign_keys=OFF` has an effect in a transaction (`db/foreign_keys`). Before, it had none, as in SQLite.
    pub obeys_late_foreign_keys_off: bool,
    /// Whether a write with parameters fails if it has no arguments at all. Before, it ran with NULLs, as in rqlite.
    pub requires_all_arguments: bool,
    /// Whether each of the queued requests in an entry ends like a request of its own. Before, it could leave a transaction open, and the
    /// writes of the following ones were rolled back with it.
    pub separates_queued_requests: bool,
    /// Whether a partial rollback restores the free pages that were used meanwhile. Before, their content depended on the node's cache.
    /// Restoring them takes temporary space, which an older entry may not have.
    pub restores_free_pages: bool,
    /// Whether a page keeps its content when it is freed. Before, it was filled with zeros, which counted for the entry's limit on disk space.
    pub keeps_freed_pages: bool,
    /// Whether a statement keeps its plan for other values of its parameters, if these don't matter to the planner. Before, it was planned
    /// again at each run, which counted for its budget, and the planner compared the values with the samples in `sqlite_stat4`.
    pub keeps_plans: bool,
    /// Whether the writes of a request go on sharing a transaction after one has violated a constraint without changing anything. Before, each
    /// got a transaction of its own, which took more space and left a full-text index in more pieces.
    pub shares_after_violations: bool,
}

impl Rules {
    /// This program's own rules.
    pub const CURRENT: Self = Self::of_version(RULES_VERSION);

    /// Returns the rules for entries that belong to `fingerprint`. If it names none, they are this program's.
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
        }
    }
}
