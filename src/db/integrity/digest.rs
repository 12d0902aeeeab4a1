//! Computes a digest of everything that a database contains, to compare databases.
//!
//! Two databases have the same digest if they have the same schema, the same rows in the same order, and the same
//! entries in their indexes. The digest doesn't depend on how this content is spread over the pages of the file, so a
//! VACUUM doesn't change it. Indexes are hashed separately from their tables, because a damaged index gives wrong
//! answers even if its table is intact.
//!
//! SQL can't read every part of an index without going to the table. The following parts are therefore not hashed: the
//! entries of a partial index, the values of expressions and generated columns, and the primary key in a UNIQUE
//! constraint of a table WITHOUT ROWID. Most of these values still influence the digest, because they determine the
//! order of the entries.

use rusqlite::limits::Limit;
use rusqlite::{Connection, ffi};
use sha2::{Digest, Sha256};

use crate::SqlError;
use crate::binding::statement::Statement;
use crate::binding::value::{ROWID_NAMES, ValueRef};
use rqlite_base::sql::identifier_bytes;

/// Pragmas whose values are stored in the header of the file, and which are the same on all nodes.
const HEADER: [&str; 4] = ["application_id", "auto_vacuum", "encoding", "user_version"];

/// The column number of the rowid in the list of an index's columns.
const ROWID_NUMBER: i64 = -1;

/// Computes the digest of the database as `connection` sees it. If others write to the database meanwhile, a read
/// transaction must be open. The authorizer must be off (see [`crate::binding::connection::Connection::inspect`]).
///
/// This reads the whole database once, table by table in the order of their keys, with one row at a time in memory.
pub fn digest(connection: &Connection) -> Result<[u8; 32], SqlError> {
    let mut reader = Reader { connection, sha256: Sha256::new() };
    reader.read_all()?;
    Ok(reader.sha256.finalize().into())
}

struct Reader<'a> {
    connection: &'a Connection,
    sha256: Sha256,
}

/// A tag that says what comes next in the hashed bytes. Together with the length prefixes of strings and blobs, the
/// tags make sure that different content never results in the same bytes.
#[repr(u8)]
enum Mark {
    Query,
    /// The query can't be prepared.
    Unreadable,
    Row,
    Null,
    Integer,
    Real,
    Text,
    Blob,
}

struct Column {
    name: Vec<u8>,
    is_generated: bool,
    /// Whether the column is computed when it is read.
    is_virtual: bool,
}

struct Index {
    name: Vec<u8>,
    /// `c` for CREATE INDEX, `u` for a UNIQUE constraint, `pk` for the primary key.
    origin: Vec<u8>,
    is_partial: bool,
    parts: Vec<Part>,
}

/// One column of an index.
struct Part {
    /// The number of a column. An expression has the number -2.
    number: i64,
    /// Whether the index is sorted by this column. The other columns only identify the row to which an entry belongs.
    is_key: bool,
}

impl Reader<'_> {
    fn read_all(&mut self) -> Result<(), SqlError> {
        for pragma in HEADER {
            self.hash(format!("PRAGMA main.{pragma}").as_bytes())?;
        }
        self.hash(b"SELECT type, name, tbl_name, sql FROM main.sqlite_schema ORDER BY 1, 2, 3, 4")?;
        // Views and virtual tables have no root page. The tables in which a virtual table keeps its data have one.
        let tables = b"SELECT name FROM main.sqlite_schema WHERE type = 'table' AND rootpage > 0 ORDER BY 1";
        for table in self.list(tables, |row| bytes(row.value(0)))? {
            self.hash_table(&identifier_bytes(&table))?;
        }
        Ok(())
    }

    /// Hashes the rows of a table, and then its indexes. `table` is the name in quotes.
    fn hash_table(&mut self, table: &[u8]) -> Result<(), SqlError> {
        let columns = self.columns(table)?;
        let mut indexes = self.indexes(table)?;
        let is_hidden = |name: &&str| columns.iter().any(|column| column.name.eq_ignore_ascii_case(name.as_bytes()));
        // The rowids of a table without any index aren't hashed, because VACUUM renumbers them. An INTEGER PRIMARY KEY
        // keeps its values, and is hashed as an ordinary column.
        let rowid = ROWID_NAMES.into_iter().find(|name| !is_hidden(name)).filter(|_| !indexes.is_empty());
        let rowid = rowid.map(|name| name.as_bytes().to_vec());
        let stored = columns.iter().filter(|column| !column.is_virtual).map(|column| identifier_bytes(&column.name));

        // A table WITHOUT ROWID is stored as the index of its primary key.
        let has_rowid = |index: &Index| index.parts.iter().any(|part| part.number == ROWID_NUMBER);
        let own = indexes.iter().position(|index| index.origin == b"pk" && !has_rowid(index));
        if let Some(own) = own {
            let name = indexes.remove(own).name;
            self.hash(&select(stored.collect(), table, &indexed_by(&name)))?;
        } else {
            // A table may have as many columns as SQLite allows in a result. There is no room for the rowid then.
            let max = self.connection.limit(Limit::SQLITE_LIMIT_COLUMN)? as usize;
            let rowid = rowid.clone().filter(|_| columns.len() < max);
            self.hash(&select(rowid.into_iter().chain(stored).collect(), table, b"NOT INDEXED"))?;
        }

        for index in indexes.iter().filter(|index| !index.is_partial) {
            // Only the values that SQLite reads from the index itself are selected. It would fetch generated columns
            // from the table. In a table WITHOUT ROWID it would also fetch the primary key from there, if the index
            // belongs to a UNIQUE constraint.
            let is_whole = own.is_none() || index.origin != b"u";
            let parts = index.parts.iter().filter(|part| part.is_key || is_whole);
            let found = parts.filter_map(|part| match usize::try_from(part.number) {
                Ok(at) => {
                    columns.get(at).filter(|column| !column.is_generated).map(|column| identifier_bytes(&column.name))
                }
                Err(_) => rowid.clone().filter(|_| part.number == ROWID_NUMBER),
            });
            let found: Vec<_> = found.collect();
            if !found.is_empty() {
                self.hash(&select(found, table, &indexed_by(&index.name)))?;
            }
        }
        Ok(())
    }

    /// Returns all columns of a table. The pragmas are run as statements and not as table-valued functions, because a
    /// client's table may have the same name as such a function, and would hide it.
    fn columns(&self, table: &[u8]) -> Result<Vec<Column>, SqlError> {
        self.list(&pragma("table_xinfo", table), |row| {
            let kind = integer(row.value(6));
            Column { name: bytes(row.value(1)), is_generated: kind >= 2, is_virtual: kind == 2 }
        })
    }

    /// Returns the indexes of a table, ordered by name. SQLite's order depends on when they were created and read.
    fn indexes(&self, table: &[u8]) -> Result<Vec<Index>, SqlError> {
        let mut indexes = self.list(&pragma("index_list", table), |row| Index {
            name: bytes(row.value(1)),
            origin: bytes(row.value(3)),
            is_partial: integer(row.value(4)) != 0,
            parts: Vec::new(),
        })?;
        for index in &mut indexes {
            let part = |row: &Statement| Part { number: integer(row.value(1)), is_key: integer(row.value(5)) != 0 };
            index.parts = self.list(&pragma("index_xinfo", &identifier_bytes(&index.name)), part)?;
        }
        indexes.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(indexes)
    }

    /// Hashes a query and its rows.
    fn hash(&mut self, sql: &[u8]) -> Result<(), SqlError> {
        self.add(Mark::Query, &[]);
        let mut statement = match self.prepare(sql) {
            Ok(statement) => statement,
            // For example, the schema uses a collation that this program lacks. All nodes lack it, so they still
            // compute the same digest.
            Err(error) if error.primary() == ffi::SQLITE_ERROR => {
                self.add(Mark::Unreadable, &[]);
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        while statement.step()? {
            self.add(Mark::Row, &[]);
            for n in 0..statement.column_count() {
                match statement.value(n) {
                    ValueRef::Null => self.add(Mark::Null, &[]),
                    ValueRef::Integer(integer) => self.add(Mark::Integer, &integer.to_le_bytes()),
                    ValueRef::Real(real) => self.add(Mark::Real, &real.to_le_bytes()),
                    ValueRef::Text(text) => self.add_long(Mark::Text, text),
                    ValueRef::Blob(blob) => self.add_long(Mark::Blob, blob),
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, mark: Mark, bytes: &[u8]) {
        self.sha256.update([mark as u8]);
        self.sha256.update(bytes);
    }

    fn add_long(&mut self, mark: Mark, bytes: &[u8]) {
        self.add(mark, &(bytes.len() as u64).to_le_bytes());
        self.sha256.update(bytes);
    }

    /// Runs the query `sql`, and converts each row with `item`.
    fn list<T>(&self, sql: &[u8], item: impl Fn(&Statement) -> T) -> Result<Vec<T>, SqlError> {
        let mut statement = self.prepare(sql)?;
        let mut items = Vec::new();
        while statement.step()? {
            items.push(item(&statement));
        }
        Ok(items)
    }

    /// Prepares a statement. The SQL is passed as bytes, because names in a loaded file may not be UTF-8.
    fn prepare(&self, sql: &[u8]) -> Result<Statement, SqlError> {
        // SAFETY: the connection is open for as long as `self` exists, and the functions above drop their statements
        // before they return.
        let prepared = unsafe { Statement::prepare(self.connection.handle(), sql, 0) }?;
        Ok(prepared.statement.expect("the text contains a statement"))
    }
}

fn pragma(name: &str, argument: &[u8]) -> Vec<u8> {
    [b"PRAGMA main.", name.as_bytes(), b"(", argument, b")"].concat()
}

fn select(columns: Vec<Vec<u8>>, table: &[u8], how: &[u8]) -> Vec<u8> {
    [b"SELECT ", &columns.join(&b',')[..], b" FROM main.", table, b" ", how].concat()
}

/// Returns the clause that makes SQLite scan the whole index, in the index's order.
fn indexed_by(index: &[u8]) -> Vec<u8> {
    [b"INDEXED BY ", &identifier_bytes(index)[..]].concat()
}

fn bytes(value: ValueRef<'_>) -> Vec<u8> {
    value.as_bytes_or_null().ok().flatten().unwrap_or_default().to_vec()
}

fn integer(value: ValueRef<'_>) -> i64 {
    value.as_i64().unwrap_or_default()
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::testing;

    const BASE: &str = "CREATE TABLE t(a, b, UNIQUE(a, b)); INSERT INTO t VALUES (1, 'one'), (2, 'two'), (NULL, x'00');
                        CREATE TABLE w(k TEXT PRIMARY KEY COLLATE NOCASE, v) WITHOUT ROWID;
                        INSERT INTO w VALUES ('b', 1), ('A', 2.5); CREATE INDEX wv ON w(v);
                        CREATE TABLE counted(id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO counted VALUES (7);
                        CREATE VIRTUAL TABLE f USING fts5(x); INSERT INTO f VALUES ('some words');";

    fn after(texts: &[&str]) -> [u8; 32] {
        testing::initialize();
        let connection = Connection::open_in_memory().unwrap();
        texts.iter().for_each(|text| connection.execute_batch(text).unwrap_or_else(|error| panic!("{text}: {error}")));
        digest(&connection).unwrap()
    }

    #[track_caller]
    fn check_all_differ<'a>(digests: impl IntoIterator<Item = (&'a str, [u8; 32])>) {
        let mut known = BTreeMap::new();
        for (name, digest) in digests {
            if let Some(other) = known.insert(digest, name) {
                panic!("these have the same digest: {other:?} and {name:?}");
            }
        }
    }

    #[test]
    fn equal_content_has_the_same_digest() {
        let insert = "INSERT INTO n WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 999)
                      SELECT i, hex(zeroblob(i)) FROM n";
        let apart = ["CREATE TABLE n(i INTEGER PRIMARY KEY, b)", "CREATE INDEX nb ON n(b DESC)", insert, BASE];
        let want = after(&apart);
        let together = apart.join(";");
        assert_eq!(after(&["BEGIN", &together, "COMMIT"]), want);
        assert_eq!(after(&[&together, "DELETE FROM n WHERE i % 3 > 0", "DELETE FROM n", insert, "VACUUM"]), want);
        let few = ["CREATE TABLE r(a)", "INSERT INTO r VALUES (1), (2), (3)", "DELETE FROM r WHERE a = 2"];
        assert_eq!(after(&[&few.join(";"), "VACUUM"]), after(&few));
        // The tables are at other places in the file, and on smaller pages.
        assert_eq!(after(&["PRAGMA page_size=512", BASE, &apart[..3].join(";")]), want);
    }

    #[test]
    fn each_difference_changes_the_digest() {
        let changes = [
            "",
            "UPDATE t SET a = 1.0 WHERE a = 1",
            "UPDATE t SET a = '1' WHERE a = 1",
            "UPDATE t SET a = x'31' WHERE a = 1",
            "UPDATE t SET a = '' WHERE a IS NULL",
            "UPDATE t SET a = 'on', b = 'e' WHERE a = 1",
            "UPDATE t SET rowid = 9 WHERE a = 2",
            "DELETE FROM t WHERE a = 2",
            "INSERT INTO t VALUES (NULL, NULL)",
            "UPDATE w SET k = 'B' WHERE k = 'b'",
            "UPDATE w SET v = 2 WHERE v = 1",
            "INSERT INTO counted VALUES (8); DELETE FROM counted WHERE id = 8",
            "INSERT INTO f VALUES ('more')",
            "CREATE VIEW v AS SELECT 1",
            "CREATE VIEW v AS SELECT  1",
            "CREATE INDEX ta ON t(a)",
            "CREATE TABLE e(x)",
            "PRAGMA user_version=1",
            "PRAGMA application_id=1",
            "ANALYZE",
        ];
        check_all_differ(changes.map(|change| (change, after(&[BASE, change]))));
    }

    #[test]
    fn names_can_be_anything() {
        for (name, columns) in [
            (r#""a""b""#, r#"("c""d", "select", [from], " " UNIQUE)"#),
            ("t", "(rowid, _ROWID_, oid UNIQUE, more)"),
            ("t", "(rowid INTEGER PRIMARY KEY, b, c, d UNIQUE)"),
            ("t", r#"("oid", b, "rowid" UNIQUE, d, PRIMARY KEY(rowid, b)) WITHOUT ROWID"#),
            ("pragma_table_xinfo", "(cid, name, type, hidden)"),
            ("t", "(a, b, c, d, e AS (a || b), f AS (a || b) STORED UNIQUE, g AS (a + 1) UNIQUE)"),
            (
                "[t'\"]",
                "(a, b, c, d); CREATE INDEX [i'\"] ON [t'\"](a, b || c, d); CREATE INDEX p ON [t'\"](b) WHERE c",
            ),
        ] {
            let table = format!("CREATE TABLE {name}{columns}");
            let with = |values: &str| after(&[&table, &format!("INSERT INTO {name} VALUES ({values})")]);
            let rows = ["1, 2, 3, 4", "1, 2, 3, 5", "1, 2, 4, 4", "1, 3, 3, 4", "2, 2, 3, 4"];
            check_all_differ(std::iter::once(("", after(&[&table]))).chain(rows.map(|values| (values, with(values)))));
        }
    }

    /// SQLite computes a virtual column when it is read. Here that would fail, because `abs()` of the smallest integer
    /// overflows.
    #[test]
    fn virtual_columns_are_not_read() {
        let with = |value| {
            let insert = format!("CREATE TABLE t(a); CREATE INDEX i ON t(a); INSERT INTO t VALUES ({value})");
            after(&[&insert, "ALTER TABLE t ADD COLUMN b AS (abs(a))"])
        };
        assert_ne!(with("-9223372036854775808"), with("7"));
    }

    #[test]
    fn a_table_can_have_as_many_columns_as_a_result() {
        let columns: Vec<_> = (0..2_000).map(|n| format!("c{n}")).collect();
        let table = format!("CREATE TABLE t({}); CREATE INDEX i ON t(c7, c1999)", columns.join(","));
        let with = |value| after(&[&table, &format!("INSERT INTO t(c1998) VALUES ({value})")]);
        assert_ne!(with(1), with(2));
    }

    /// Page size of the file that [`changed`] creates. The file has three pages: the schema, a table and an index.
    const PAGE: usize = 4096;

    /// Creates a file with the word `needle` in a table and in its index, lets `change` damage the file, and returns
    /// its digest.
    fn changed(change: impl FnOnce(&mut [u8])) -> Result<[u8; 32], SqlError> {
        testing::initialize();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let texts = "CREATE TABLE t(xyz); CREATE INDEX i ON t(xyz); INSERT INTO t VALUES ('a'), ('needle'), ('z')";
        Connection::open(&path).unwrap().execute_batch(texts).unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        change(&mut bytes);
        std::fs::write(&path, bytes).unwrap();
        digest(&Connection::open(&path).unwrap())
    }

    fn replace(bytes: &mut [u8], word: &[u8], first: u8) {
        let at = bytes.windows(word.len()).position(|found| found == word).unwrap();
        bytes[at] = first;
    }

    #[test]
    fn an_index_counts_by_itself() {
        let lost = |bytes: &mut [u8]| {
            // The page's header contains the number of its entries. This removes the last one.
            let count = &mut bytes[2 * PAGE + 3..][..2];
            assert_eq!(count, [0, 3]);
            count[1] = 2;
        };
        check_all_differ([
            ("a sound file", changed(|_| ()).unwrap()),
            ("a changed row", changed(|bytes| replace(&mut bytes[PAGE..2 * PAGE], b"needle", b'm')).unwrap()),
            (
                "a changed entry of the index",
                changed(|bytes| replace(&mut bytes[2 * PAGE..], b"needle", b'm')).unwrap(),
            ),
            ("a lost entry of the index", changed(lost).unwrap()),
        ]);
    }

    #[test]
    fn a_damaged_page_is_an_error() {
        for page in [1, 2] {
            let found = changed(|bytes| bytes[page * PAGE..][..PAGE].fill(0xff));
            assert_eq!(found.unwrap_err().primary(), ffi::SQLITE_CORRUPT);
        }
    }

    #[test]
    fn names_can_be_other_bytes_than_utf_8() {
        let rename = |bytes: &mut [u8]| (0..2).for_each(|_| replace(bytes, b"xyz", 0xff));
        let with_other_row = |bytes: &mut [u8]| {
            rename(bytes);
            replace(&mut bytes[PAGE..], b"needle", b'm');
        };
        assert_ne!(changed(with_other_row).unwrap(), changed(rename).unwrap());
    }
}
