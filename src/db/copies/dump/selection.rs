//! Decides what a dump of selected tables contains: the tables with their indexes and triggers, and for a virtual table
//! also the tables that hold its data. As in SQLite, names are compared without regard to the case of ASCII letters.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::shadows::owner;

use super::schema::{Kind, Object, key};
use crate::SqlError;
use crate::binding::connection::Connection;
use rqlite_base::sql::{VirtualTable, words};

/// Returns those of all `objects` that belong to the tables and views that are `named`.
pub(crate) fn select(connection: &Connection, objects: Vec<Object>, named: &[String]) -> Result<Vec<Object>, SqlError> {
    let tables = objects.iter().filter(|object| object.kind != Kind::IndexOrTrigger);
    let tables: BTreeMap<String, &Object> = tables.map(|object| (key(&object.name), object)).collect();
    let mut selected = BTreeSet::new();
    let mut needed = Vec::new();
    for name in named {
        let key = key(name.as_bytes());
        match tables.get(&key).map(|object| object.kind) {
            None => return Err(SqlError::new(rusqlite::ffi::SQLITE_NOTFOUND, format!("no such table: {name}"))),
            Some(Kind::Virtual) => needed.push(key),
            Some(_) => drop(selected.insert(key)),
        }
    }

    let mut shadows = Vec::new();
    for (name, table) in &tables {
        // A table that only may belong to a virtual table is included too, because one table too many does no harm.
        shadows.extend(owner(&connection.raw, "main", &table.name)?.map(|owner| (name, key(owner.name.as_bytes()))));
    }
    let mut followed = BTreeSet::new();
    while let Some(name) = needed.pop() {
        let Some(object) = tables.get(&name).filter(|_| followed.insert(name.clone())) else { continue };
        match object.kind {
            Kind::Virtual => {
                let definition = VirtualTable::of(&String::from_utf8_lossy(&object.sql));
                needed.extend(definition.as_ref().and_then(VirtualTable::source).map(String::from));
                selected
                    .extend(shadows.iter().filter(|(_, owner)| *owner == name).map(|(shadow, _)| (*shadow).clone()));
            }
            // A full-text index takes its content from this view, so the tables that the view reads are needed too.
            Kind::View => needed.extend(possible_tables(&names(&object.sql)).cloned()),
            _ => {}
        }
    }
    selected.append(&mut followed);
    Ok(objects.into_iter().filter(|object| selected.contains(&key(&object.table))).collect())
}

/// Returns the words of a query that are in a position where a table name can be. Some of them may be columns instead.
fn possible_tables(words: &[String]) -> impl Iterator<Item = &String> {
    let first = words.iter().position(|word| word == "from" || word == "in").unwrap_or(words.len());
    (first + 1..words.len()).filter_map(move |at| {
        let is_table = match words[at - 1].as_str() {
            "." => words[at - 2] == "main",
            before => ["from", "join", "in", ",", "("].contains(&before),
        };
        is_table.then_some(&words[at])
    })
}

/// Returns the tokens of a statement, in lower case and without their quotes.
fn names(sql: &[u8]) -> Vec<String> {
    words(&key(sql)).map(|word| word.name().unwrap_or(word.text.into()).into()).collect()
}
