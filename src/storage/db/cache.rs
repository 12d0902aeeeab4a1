//! A cache of prepared statements. The key is the statement's SQL text.

use hashlink::LruCache;

use super::authorizer::seen;
use super::statement::Statement;

/// Length in bytes of the longest SQL text that is cached. Longer texts usually contain their values, so the same text
/// rarely comes again.
pub(super) const TEXT_MAX: usize = 4 << 10;

/// A prepared statement, and what the authorizer saw when it was prepared (bits of [`super::authorizer::seen`]).
pub(super) struct Cached {
    pub statement: Statement,
    pub seen: u32,
}

impl Cached {
    /// Whether /db/request treats the statement as a read. SQLite takes the question `PRAGMA journal_mode` for a write.
    pub(super) fn is_read(&self) -> bool {
        self.statement.is_read() || self.seen & seen::LOCAL_QUESTION != 0
    }
}

/// The cached statements of one connection. Those that are running are not in it. The least recently used statement is
/// dropped first.
pub(super) struct StatementCache {
    /// The last statement used, which is most often also the next one: finding it needs no hash and no allocation.
    /// `None`: it is running.
    recent: (String, Option<Cached>),
    others: LruCache<String, Cached>,
}

impl StatementCache {
    /// Creates a cache for `count` statements, and the last one used.
    pub(crate) fn new(count: usize) -> Self {
        Self { recent: Default::default(), others: LruCache::new(count) }
    }

    /// Removes and returns the statement whose text is `sql`.
    pub(crate) fn take(&mut self, sql: &str) -> Option<Cached> {
        if self.recent.0 == sql {
            return self.recent.1.take();
        }
        self.others.remove(sql)
    }

    /// Stores the statement whose text is `sql`, unless it is an EXPLAIN. An EXPLAIN uses names from the schema in
    /// memory, and SQLite doesn't notice when that schema has been replaced and freed since the statement was prepared.
    pub(crate) fn put(&mut self, sql: &str, cached: Cached) {
        if cached.statement.is_explain() {
            return;
        }
        if self.recent.0 == sql {
            self.recent.1 = Some(cached);
            return;
        }
        let (text, before) = std::mem::replace(&mut self.recent, (sql.to_owned(), Some(cached)));
        if let Some(before) = before {
            self.others.insert(text, before);
        }
    }

    /// Drops all statements.
    pub(crate) fn clear(&mut self) {
        self.recent = Default::default();
        self.others.clear();
    }
}
