//! Reads the schema of a state from `sqlite_schema` and SQLite's pragmas.

use rusqlite::shadows::{self, Owner};

use super::modules::Module;
use super::schema::{Column, KeyColumn, Object, Schema, Table};
use super::states::{State, States};
use super::{Error, Result};
use rqlite_base::sql::{identifier, literal, words};
use rqlite_db::value::ROWID_NAMES;

impl Schema {
    pub(super) fn read(states: &States, state: State) -> Result<Self> {
        let sql = format!(
            "SELECT type, name, tbl_name, coalesce(sql, ''), coalesce(rootpage, 0) FROM {state}.sqlite_schema \
             WHERE tbl_name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY rowid"
        );
        let mut objects = states.rows(&sql, |row| {
            let (kind, name, table, sql, root) = row.try_into()?;
            Ok(Object { kind, name, table, sql, root, owner: None, possible_owner: None })
        })?;
        for object in &mut objects {
            match shadows::owner(&states.connection.raw, state, object.table.as_bytes())? {
                Some(Owner { name, is_certain: true }) => object.owner = Some(name),
                other => object.possible_owner = other.map(|owner| owner.name),
            }
        }
        Ok(objects.into_iter().collect())
    }
}

impl States {
    /// Returns the columns of `table` that are unique by themselves: each has a single-column unique index that isn't
    /// partial.
    pub(super) fn unique_columns(&self, state: State, table: &str) -> Result<Vec<String>> {
        let sql = format!(
            "SELECT min(c.name) FROM pragma_index_list({},'{state}') i, pragma_index_info(i.name,'{state}') c \
             WHERE i.\"unique\" AND NOT i.partial GROUP BY i.name HAVING count(*)=1 AND count(c.name)=1",
            literal(table)
        );
        self.rows(&sql, |row| row.get(0))
    }

    pub(super) fn columns(&self, state: State, table: &str) -> Result<Vec<Column>> {
        self.rows(&format!("PRAGMA {state}.table_xinfo({})", identifier(table)), |row| {
            Ok(Column {
                name: row.get(1)?,
                declared: row.get(2)?,
                default: row.get(4)?,
                key_position: row.get(5)?,
                hidden: row.get(6)?,
            })
        })
    }

    pub(super) fn table(&self, state: State, name: &str) -> Result<Table> {
        let module = self.schema(state).table(name).and_then(Module::of);
        let is_virtual = module.is_some();
        let found = self.columns(state, name)?;
        let indexes = self.rows(&format!("PRAGMA {state}.index_list({})", identifier(name)), |row| {
            Ok((row.get::<_, String>(1)?, row.get::<_, String>(3)?))
        })?;
        let mut key = Vec::new();
        let mut has_rowid = true;
        if let Some((index, _)) = indexes.iter().find(|(_, origin)| origin == "pk") {
            let parts = self.rows(&format!("PRAGMA {state}.index_xinfo({})", identifier(index)), |row| {
                Ok((row.get::<_, Option<String>>(2)?, row.get(4)?, row.get::<_, bool>(5)?))
            })?;
            has_rowid = parts.iter().any(|(name, ..)| name.is_none());
            let part = |(name, collation, is_key): (Option<String>, _, bool)| {
                Some(KeyColumn { name: name.filter(|_| is_key)?, collation })
            };
            key.extend(parts.into_iter().filter_map(part));
            if is_virtual {
                // A virtual table WITHOUT ROWID lists the index of its key, but SQLite can't describe that index.
                let declared = found.iter().filter(|column| column.key_position > 0);
                key = declared
                    .map(|column| KeyColumn { name: column.name.clone(), collation: "BINARY".into() })
                    .collect();
            }
        }
        let alias = match module {
            None => found.iter().find(|column| column.key_position > 0 && key.is_empty()),
            // sqlite-vec finds and inserts rows only by its first column, which repeats the rowid.
            Some(Module::Vectors) => found.first(),
            Some(_) => None,
        };
        let is_free = |name: &&str| !found.iter().any(|column| column.name.eq_ignore_ascii_case(name));
        let place = match alias.map(|column| &*column.name).or_else(|| ROWID_NAMES.into_iter().find(is_free)) {
            _ if !has_rowid => std::mem::take(&mut key),
            Some(rowid) => vec![KeyColumn { name: rowid.into(), collation: "BINARY".into() }],
            None => {
                return Err(Error::Invalid(format!(
                    "the columns of {name} hide its rowid, so its rows can't be compared"
                )));
            }
        };
        let hides_rowid = has_rowid && alias.is_none() && !is_virtual;
        let columns = found.into_iter().filter(|column| column.hidden == 0).map(|column| column.name).collect();
        Ok(Table {
            state,
            name: name.into(),
            columns,
            place,
            has_rowid,
            hides_rowid,
            key,
            is_virtual,
            is_redefined: false,
            absent: Vec::new(),
        })
    }

    /// Returns each of the column `names` with its default as SQL. A default that isn't a plain constant is returned as
    /// `NULL`.
    pub(super) fn defaults(&self, state: State, table: &str, names: &[String]) -> Result<Vec<(String, String)>> {
        let columns = self.columns(state, table)?;
        let is_constant = |text: &String| {
            let is_word = ["TRUE", "FALSE"].iter().any(|word| text.eq_ignore_ascii_case(word));
            let is_number = text.parse::<f64>().is_ok() && text.ends_with(|last: char| last.is_ascii_digit());
            is_word || is_number || text.ends_with('\'') && words(text).count() == 1
        };
        let default = |name: &String| {
            let column = columns.iter().find(|column| column.name.eq_ignore_ascii_case(name));
            (
                name.clone(),
                column.and_then(|column| column.default.clone()).filter(is_constant).unwrap_or("NULL".into()),
            )
        };
        Ok(names.iter().map(default).collect())
    }
}
