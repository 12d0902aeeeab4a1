//! What a comparison has to know about the schemas of the databases.

use rusqlite::{Connection, Row};

use crate::db::SqlError;
use crate::db::value::ROWID_NAMES;
use rqlite_base::sql::identifier;

/// A table, an index, a view or a trigger.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Object {
    pub kind: String,
    pub name: String,
    /// The table that it belongs to.
    pub table: String,
    pub sql: String,
}

impl Object {
    pub(crate) fn is_table(&self) -> bool {
        self.kind == "table"
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        self.kind == other.kind && self.name.eq_ignore_ascii_case(&other.name)
    }
}

/// A table whose rows can be compared.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Table {
    pub name: String,
    /// The columns that aren't generated.
    pub columns: Vec<Column>,
    pub identity: Identity,
    /// The name under which SQL sees the rowid, in quotes. `None`: the table is WITHOUT ROWID.
    pub rowid: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Column {
    pub name: String,
    /// Whether SQLite stores 1 and 1.0 as they are, although they compare as equal.
    pub is_untyped: bool,
}

/// What makes two rows of different databases the same one.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Identity {
    /// The rowid, which clients know: it is an INTEGER PRIMARY KEY, or belongs to a virtual table.
    Rowid,
    /// The rowid, which clients need not know.
    HiddenRowid,
    /// The primary key, by the names of its columns.
    Key { columns: Vec<String>, may_be_null: bool },
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ForeignKey {
    pub(crate) child: String,
    pub(crate) parent: String,
    /// Columns of the child, and what they refer to.
    pub columns: Vec<(String, String)>,
}

/// Returns what belongs to the schema of the database `of`, in the order in which it was created. What SQLite creates itself is left out.
pub(crate) fn objects(connection: &Connection, of: &str) -> Result<Vec<Object>, SqlError> {
    let listed = table_list(connection, of, "")?;
    let is_shadow = |name: &str| listed.iter().any(|table| table.name == name && table.kind == "shadow");
    let sql = format!(
        "SELECT type, name, tbl_name, sql FROM {of}.sqlite_schema WHERE sql NOT NULL AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' \
         ORDER BY rowid"
    );
    let mut objects = list(connection, &sql, |row| {
        Ok(Object { kind: row.get(0)?, name: row.get(1)?, table: row.get(2)?, sql: row.get(3)? })
    })?;
    objects.retain(|object| !is_shadow(&object.table));
    Ok(objects)
}

/// Describes the table `name` of the database `of`. `None`: its rows can't be told apart, because its columns hide all names of the rowid.
pub(crate) fn table(connection: &Connection, of: &str, name: &str) -> Result<Option<Table>, SqlError> {
    let listed = table_list(connection, of, &format!("({})", identifier(name)))?.into_iter().next();
    let is_virtual = listed.as_ref().is_some_and(|table| table.kind == "virtual");
    let has_rowid = listed.is_none_or(|table| table.has_rowid);
    let found = table_xinfo(connection, of, name)?;
    let mut key: Vec<_> = found.iter().filter(|column| column.key_position > 0).collect();
    key.sort_by_key(|column| column.key_position);
    let is_hidden = |name: &&str| found.iter().any(|column| column.name.eq_ignore_ascii_case(name));
    let free = || ROWID_NAMES.into_iter().find(|name| !is_hidden(name)).map(String::from);
    let (identity, rowid) = match &key[..] {
        _ if is_virtual => (Identity::Rowid, free()),
        [column] if has_rowid && column.kind.eq_ignore_ascii_case("INTEGER") => {
            (Identity::Rowid, Some(identifier(&column.name)))
        }
        [] => (Identity::HiddenRowid, free()),
        columns => {
            let may_be_null = has_rowid && columns.iter().any(|column| !column.is_not_null);
            let columns = columns.iter().map(|column| column.name.clone()).collect();
            (Identity::Key { columns, may_be_null }, free().filter(|_| has_rowid))
        }
    };
    if has_rowid && rowid.is_none() {
        return Ok(None);
    }
    let columns = found.into_iter().filter(|column| !column.is_hidden);
    let columns = columns.map(|column| Column { name: column.name, is_untyped: is_untyped(&column.kind) }).collect();
    Ok(Some(Table { name: name.into(), columns, identity, rowid }))
}

/// Source: <https://sqlite.org/datatype3.html#determination_of_column_affinity>, and `ANY` in STRICT tables.
fn is_untyped(declared: &str) -> bool {
    let declared = declared.to_ascii_uppercase();
    let has = |names: &[&str]| names.iter().any(|name| declared.contains(name));
    !has(&["INT", "CHAR", "CLOB", "TEXT"]) && (declared.is_empty() || has(&["BLOB", "ANY"]))
}

/// Returns the foreign keys of these tables in the database `of`.
pub(crate) fn foreign_keys(connection: &Connection, of: &str, tables: &[&str]) -> Result<Vec<ForeignKey>, SqlError> {
    let mut keys = Vec::new();
    for child in tables {
        let parts = list(connection, &format!("PRAGMA {of}.foreign_key_list({})", identifier(child)), |row| {
            Ok(KeyPart {
                id: row.get(0)?,
                position: row.get(1)?,
                parent: row.get(2)?,
                from: row.get(3)?,
                to: row.get(4)?,
            })
        })?;
        for KeyPart { id, parent, .. } in parts.iter().filter(|part| part.position == 0) {
            let mut own: Vec<_> = parts.iter().filter(|part| part.id == *id).collect();
            own.sort_by_key(|part| part.position);
            let parent_columns = table_xinfo(connection, of, parent)?;
            let named = |part: &&KeyPart| {
                let primary = parent_columns.iter().find(|column| column.key_position == part.position + 1);
                Some((part.from.clone(), part.to.as_ref().or(primary.map(|column| &column.name))?.clone()))
            };
            let columns: Option<Vec<_>> = own.iter().map(named).collect();
            // A foreign key to what doesn't exist is refused by SQLite itself.
            if let Some(columns) = columns.filter(|_| !parent_columns.is_empty()) {
                keys.push(ForeignKey { child: (*child).into(), parent: parent.clone(), columns });
            }
        }
    }
    Ok(keys)
}

impl Table {
    /// Returns the stored values of the row `of`, as an expression that tells all different values apart.
    pub(crate) fn values(&self, of: &str) -> String {
        let value = |column: &Column| {
            let name = format!("{of}.{}", identifier(&column.name));
            // Otherwise the collation of the column would decide.
            let kind = if column.is_untyped { format!(",typeof({name})") } else { String::new() };
            format!("{name} COLLATE BINARY{kind}")
        };
        format!("({})", self.columns.iter().map(value).collect::<Vec<_>>().join(","))
    }

    /// Returns the condition that the rows `one` and `other` are the same one.
    pub(crate) fn is_same(&self, one: &str, other: &str) -> String {
        let rowid = || self.is_at(one, other);
        match &self.identity {
            Identity::Rowid | Identity::HiddenRowid => rowid(),
            Identity::Key { columns, may_be_null } => {
                let names: Vec<_> = columns.iter().map(|name| identifier(name)).collect();
                let sign = if *may_be_null { "IS" } else { "=" };
                let mut same: Vec<_> = names.iter().map(|name| format!("{one}.{name} {sign} {other}.{name}")).collect();
                if *may_be_null {
                    // Several rows can have a key with NULL.
                    let known: Vec<_> = names.iter().map(|name| format!("{one}.{name} NOT NULL")).collect();
                    same.push(format!("({} OR {})", known.join(" AND "), rowid()));
                }
                same.join(" AND ")
            }
        }
    }

    /// Returns the condition that two rows are stored at the same place.
    pub(crate) fn is_at(&self, one: &str, other: &str) -> String {
        match (&self.rowid, &self.identity) {
            (Some(rowid), _) => format!("{one}.{rowid}={other}.{rowid}"),
            (None, Identity::Key { .. }) => self.is_same(one, other),
            (None, _) => unreachable!("a table without a rowid has a primary key"),
        }
    }
}

/// A row of `PRAGMA foreign_key_list`: one column of a foreign key.
struct KeyPart {
    id: i64,
    position: i64,
    parent: String,
    from: String,
    /// `None`: the column at this position of the parent's primary key.
    to: Option<String>,
}

/// A row of `PRAGMA table_list`.
struct ListedTable {
    name: String,
    kind: String,
    has_rowid: bool,
}

/// A row of `PRAGMA table_xinfo`.
struct ListedColumn {
    name: String,
    kind: String,
    is_not_null: bool,
    /// Position in the primary key, from 1. 0: not a part of it.
    key_position: i64,
    is_hidden: bool,
}

fn table_list(connection: &Connection, of: &str, argument: &str) -> Result<Vec<ListedTable>, SqlError> {
    let tables = list(connection, &format!("PRAGMA {of}.table_list{argument}"), |row| {
        let table = ListedTable { name: row.get(1)?, kind: row.get(2)?, has_rowid: !row.get::<_, bool>(4)? };
        Ok((row.get::<_, String>(0)? == of).then_some(table))
    })?;
    Ok(tables.into_iter().flatten().collect())
}

fn table_xinfo(connection: &Connection, of: &str, table: &str) -> Result<Vec<ListedColumn>, SqlError> {
    list(connection, &format!("PRAGMA {of}.table_xinfo({})", identifier(table)), |row| {
        Ok(ListedColumn {
            name: row.get(1)?,
            kind: row.get(2)?,
            is_not_null: row.get(3)?,
            key_position: row.get(5)?,
            is_hidden: row.get(6)?,
        })
    })
}

/// Returns what `item` makes of each row.
pub(crate) fn list<T>(
    connection: &Connection,
    sql: &str,
    item: impl Fn(&Row<'_>) -> rusqlite::Result<T>,
) -> Result<Vec<T>, SqlError> {
    let mut statement = connection.prepare(sql)?;
    let mut rows = statement.query([])?;
    let mut items = Vec::new();
    while let Some(row) = rows.next()? {
        items.push(item(row)?);
    }
    Ok(items)
}
