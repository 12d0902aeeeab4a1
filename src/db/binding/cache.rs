//! A cache of prepared statements. The key is the statement's SQL text, and the pragmas under which SQLite has compiled
//! it.

use hashlink::LruCache;
use rusqlite::statements::Pragmas;

use super::statement::Statement;
use crate::semantics::authorizer::seen;
use crate::transactions::table_set::TableSet;

/// Length in bytes of the longest SQL string that is cached. Longer strings usually contain their values as literals,
/// so they are rarely sent twice.
pub(crate) const TEXT_MAX: usize = 4 << 10;

/// Number of statements that a connection keeps. That is enough for most applications.
const STATEMENTS_MAX: usize = 256;

/// A prepared statement, and what the authorizer saw when it was prepared (bits of
/// [`crate::semantics::authorizer::seen`]).
pub(crate) struct Cached {
    pub statement: Statement,
    pub seen: u32,
    /// The pragmas under which it was prepared. They don't matter on a reader.
    pub pragmas: Pragmas,
    /// The tables from which it can delete rows.
    pub deletes_from: TableSet,
}

impl Cached {
    /// Wraps a statement of a reader.
    pub(crate) fn of_read(statement: Statement, seen: u32) -> Self {
        Self { statement, seen, pragmas: Pragmas::default(), deletes_from: TableSet::default() }
    }

    /// Whether `/db/request` treats the statement as a read. SQLite reports `PRAGMA journal_mode` as a write even if it
    /// only queries the mode, so such pragmas are added here.
    pub(crate) fn is_read(&self) -> bool {
        self.statement.is_read() || self.seen & seen::LOCAL_QUESTION != 0
    }
}

/// The cached statements of one connection. A statement is taken out of the cache while it runs. The least recently
/// used statement is evicted first.
pub(crate) struct StatementCache {
    /// The key and the statement that were used last. That statement is most often also the next one, and finding it
    /// here needs no hash and no allocation. The statement is `None` while it runs.
    recent_key: Vec<u8>,
    recent: Option<Cached>,
    others: LruCache<Vec<u8>, Cached>,
    /// Bytes of memory that the statements in `others` take, and the limit on these bytes.
    bytes: usize,
    bytes_max: usize,
    /// A buffer for the key that is looked up.
    key: Vec<u8>,
}

impl StatementCache {
    /// Creates an empty cache. It holds the last statement used, and further statements that take up to `bytes_max`
    /// bytes together.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            recent_key: Vec::new(),
            recent: None,
            others: LruCache::new_unbounded(),
            bytes: 0,
            bytes_max,
            key: Vec::new(),
        }
    }

    /// Removes and returns the statement whose text is `sql`, and that was prepared under these `pragmas`.
    pub(crate) fn take(&mut self, sql: &str, pragmas: Pragmas) -> Option<Cached> {
        if sql.len() > TEXT_MAX {
            return None;
        }
        self.set_key(sql, pragmas);
        if self.recent_key == self.key {
            return self.recent.take();
        }
        self.others.remove(&self.key).inspect(|cached| self.bytes -= cached.statement.bytes())
    }

    /// Stores the statement whose text is `sql`, unless it is an EXPLAIN. An EXPLAIN uses names from the schema in
    /// memory, and SQLite doesn't notice when that schema has been replaced and freed since the statement was prepared.
    pub(crate) fn put(&mut self, sql: &str, cached: Cached) {
        if cached.statement.is_explain() {
            return;
        }
        self.set_key(sql, cached.pragmas);
        if self.recent_key == self.key {
            self.recent = Some(cached);
            return;
        }
        let key = std::mem::replace(&mut self.recent_key, self.key.clone());
        let Some(before) = self.recent.replace(cached) else { return };
        self.bytes += before.statement.bytes();
        let replaced = self.others.insert(key, before);
        self.bytes -= replaced.map_or(0, |replaced| replaced.statement.bytes());
        while (self.bytes > self.bytes_max || self.others.len() > STATEMENTS_MAX)
            && let Some((_, oldest)) = self.others.remove_lru()
        {
            self.bytes -= oldest.statement.bytes();
        }
    }

    /// Drops all statements.
    pub(crate) fn clear(&mut self) {
        self.recent_key = Vec::new();
        self.recent = None;
        self.others.clear();
        self.bytes = 0;
    }

    fn set_key(&mut self, sql: &str, pragmas: Pragmas) {
        self.key.clear();
        self.key.push(pragmas.bits());
        self.key.extend_from_slice(sql.as_bytes());
    }
}
