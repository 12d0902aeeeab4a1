//! Repairs the dumps that rqlite writes. They can have three defects, with which neither SQLite nor rqlite itself can
//! load them:
//!
//! - Tables are sorted by name, so the rows of `sqlite_sequence` can come before the first table with AUTOINCREMENT. At
//!   that point `sqlite_sequence` doesn't exist yet.
//! - Before v10.11.2, the dump creates and fills a virtual table, and then tries to create its shadow tables, which the
//!   virtual table has already created. Only the shadow tables have the complete data, such as the rowids of a
//!   full-text index. The repair therefore keeps them, and inserts the virtual table directly into `sqlite_schema`.
//! - If the definition of a view or an index ends with a `--` comment, the semicolon after it becomes a part of the
//!   comment.
//!
//! Later dumps of rqlite, and those of a node, create a virtual table and then replace the rows of its shadow tables. A
//! load may write to these only after `PRAGMA writable_schema`, which also makes it check the database at its end. That
//! pragma is added here.
//!
//! These repairs don't change the result of a text that would load without them.

use rqlite_base::sql::{TokenKind, VirtualTable, identifier, literal, tokens, words};

/// The statement that rqlite writes before the rows of `sqlite_sequence`.
const CLEAR_COUNTERS: &str = "DELETE FROM \"sqlite_sequence\";";

/// Makes SQLite create `sqlite_sequence`.
const CREATE_COUNTERS: &str = "CREATE TABLE rqlite_needs_sqlite_sequence(id INTEGER PRIMARY KEY AUTOINCREMENT); DROP TABLE rqlite_needs_sqlite_sequence;";

/// Lets the rest of a load write to shadow tables and to `sqlite_schema`. It ends with the load.
const UNLOCK: &str = "PRAGMA writable_schema=ON;";

/// For each known module, the suffix of one shadow table that the module always creates.
const SHADOWS: [(&str, &str); 8] = [
    ("fts3", "_segdir"),
    ("fts4", "_segdir"),
    ("fts5", "_config"),
    ("rtree", "_node"),
    ("rtree_i32", "_node"),
    ("geopoly", "_node"),
    ("spellfix1", "_vocab"),
    ("vec0", "_chunks"),
];

/// Modules whose tables only show other data, and take no rows.
const READ_ONLY: [&str; 4] = ["dbstat", "fts3tokenize", "fts4aux", "fts5vocab"];

/// Repairs the statements of a text, which it has to be given in their order.
#[derive(Default)]
pub(super) struct Repairer {
    /// Whether virtual tables are inserted directly into `sqlite_schema`. Only the statements after a virtual table
    /// show that this is necessary, so it is done in a second pass.
    converts_virtual_tables: bool,
    /// Whether the text has shown that its virtual tables were dumped by rqlite.
    pub has_dumped_virtual_tables: bool,
    has_counters: bool,
    is_unlocked: bool,
    virtual_tables: Vec<Created>,
}

/// A virtual table that the text has created.
struct Created {
    name: String,
    module: String,
    /// The beginning of the `INSERT` statements that rqlite writes for this table.
    insert: String,
    /// The name of one of its shadow tables.
    shadow: Option<String>,
    is_read_only: bool,
}

impl Repairer {
    pub(super) fn new(converts_virtual_tables: bool) -> Self {
        Self { converts_virtual_tables, ..Self::default() }
    }

    /// Returns the SQL that has to run instead of `statement`, or `None` if the statement needs no repair.
    pub(super) fn repair(&mut self, statement: &str) -> Option<String> {
        let sql = statement.trim_start();
        let blank = &statement[..statement.len() - sql.len()];
        if let Some(table) = self.virtual_tables.iter().find(|table| sql.starts_with(&table.insert)) {
            self.has_dumped_virtual_tables |= table.is_read_only;
            return self.converts_virtual_tables.then(|| blank.into());
        }
        if sql == CLEAR_COUNTERS && !std::mem::replace(&mut self.has_counters, true) {
            return Some(format!("{blank}{CREATE_COUNTERS} {sql}"));
        }
        let creates_table = sql.starts_with("CREATE TABLE ");
        self.has_counters |= creates_table && words(sql).any(|word| word.is("AUTOINCREMENT"));
        if let Some(before) = self.before_replacing_shadow(sql) {
            return Some(format!("{blank}{before} {sql}"));
        }
        if creates_table {
            let name = words(sql).nth(2)?.name()?;
            self.has_dumped_virtual_tables |=
                self.virtual_tables.iter().any(|table| table.shadow.as_deref() == Some(&name));
            return None;
        }
        if sql.starts_with("CREATE VIRTUAL TABLE ") {
            return Some(format!("{blank}{}", self.virtual_table(sql)?));
        }
        if sql.starts_with("DROP TABLE ") {
            // A dump never contains this statement. After it, the name of a shadow table may be free for an ordinary
            // table.
            self.virtual_tables.clear();
        }
        let may_end_in_comment =
            ["CREATE VIEW ", "CREATE INDEX ", "CREATE UNIQUE INDEX "].iter().any(|start| sql.starts_with(start));
        may_end_in_comment.then(|| with_hidden_semicolons(statement)).flatten()
    }

    /// If `sql` begins to replace a shadow table as a dump does, returns the statements that have to run before it.
    fn before_replacing_shadow(&mut self, sql: &str) -> Option<String> {
        let rest = sql.strip_prefix("DELETE FROM ").or_else(|| sql.strip_prefix("CREATE TABLE IF NOT EXISTS "))?;
        // Scripts have such statements too, but a dump quotes the name, and has no WHERE.
        if !rest.starts_with(['"', '\'']) || words(rest).nth(1).is_some_and(|word| word.is("WHERE")) {
            return None;
        }
        let name = words(rest).next()?.name()?;
        let suffix = |table: &Created| name.strip_prefix(table.name.as_str())?.strip_prefix('_').map(String::from);
        let (table, suffix) = self.virtual_tables.iter().rev().find_map(|table| Some((table, suffix(table)?)))?;
        // FTS3 creates this table only when it first needs it, and rqlite's dump doesn't create it either.
        let may_be_missing = table.module == "fts3" && suffix == "stat" && sql.starts_with("DELETE");
        let was_unlocked = std::mem::replace(&mut self.is_unlocked, true);
        if may_be_missing {
            let name = literal(&name);
            return Some(format!("{UNLOCK} CREATE TABLE IF NOT EXISTS {name}(id INTEGER PRIMARY KEY, value BLOB);"));
        }
        (!was_unlocked).then(|| UNLOCK.into())
    }

    /// Records the virtual table that `sql` creates. If the table has to be inserted directly into `sqlite_schema`,
    /// returns the statements for that.
    fn virtual_table(&mut self, sql: &str) -> Option<String> {
        let name = words(sql).nth(3)?.name()?;
        let module = VirtualTable::of(sql)?.module;
        // A log entry may not use `dbstat`, because it shows where a node keeps its pages.
        let is_inserted = self.converts_virtual_tables || module == "dbstat";
        self.virtual_tables.push(Created {
            insert: format!("INSERT INTO {} VALUES(", identifier(&name)),
            shadow: SHADOWS.iter().find(|(known, _)| *known == module).map(|(_, end)| format!("{name}{end}")),
            is_read_only: READ_ONLY.contains(&module.as_str()),
            name: name.to_string(),
            module,
        });
        let name = literal(&name);
        let definition = literal(sql.trim_end_matches(';'));
        is_inserted.then(|| {
            format!(
                "{UNLOCK} INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql) \
                 VALUES('table',{name},{name},0,{definition});"
            )
        })
    }
}

/// Adds a semicolon wherever a comment has swallowed one and another statement of a dump follows. Returns `None` if
/// there is no such comment.
fn with_hidden_semicolons(statement: &str) -> Option<String> {
    let mut repaired = String::new();
    let mut is_after_hidden = false;
    for token in tokens(statement) {
        if is_after_hidden && matches!(token.text, "CREATE" | "COMMIT") {
            repaired.push(';');
        }
        if token.kind != TokenKind::Space {
            is_after_hidden = token.text.starts_with("--") && token.text.trim_end().ends_with(';');
        }
        repaired.push_str(token.text);
    }
    (repaired != statement).then_some(repaired)
}
