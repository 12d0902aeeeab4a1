//! Makes statements that change rows. Which rows they change doesn't depend on SQLite's query plan.

use crate::{Content, Generator, Key, Kind, NUMBER, Schema, Search, Table, identifier, values};

impl Generator {
    /// Returns one statement that writes to a table of `schema`, without a semicolon. It may violate a constraint.
    pub fn write(&mut self, schema: &Schema) -> String {
        let table = &schema.tables[self.random.below(schema.tables.len())];
        let name = identifier(&table.name);
        let choice = self.random.below(100);
        match (table.kind, choice) {
            (Kind::Ordinary { .. }, 0..15)
            | (Kind::Search(Search::Own | Search::ContentlessDelete) | Kind::RTree, 0..20) => {
                format!("DELETE FROM {name} WHERE {}", self.one_row(table))
            }
            (Kind::Ordinary { .. } | Kind::Search(Search::Own), 15..35) => {
                let written: Vec<_> = written_columns(table).collect();
                let index = self.random.one(&written);
                let value = self.value(schema, table, index);
                format!("UPDATE {name} SET {} = {value} WHERE {}", table.column(index), self.one_row(table))
            }
            (Kind::View, 0..10) => format!("DELETE FROM {name} WHERE body = {}", values::words(&mut self.random)),
            (Kind::Search(Search::External), 0..30) => format!("INSERT INTO {name}({name}) VALUES('rebuild')"),
            (Kind::Search(Search::External), _) => self.write(schema),
            (Kind::Search(_), 95..) => format!("INSERT INTO {name}({name}) VALUES('optimize')"),
            (Kind::RTree, _) => {
                let low = self.random.below(100);
                let width = self.random.below(30);
                let id = values::rowid(&mut self.random);
                let note = values::any(&mut self.random, schema.encoding);
                format!("INSERT INTO {name} VALUES({id}, {low}.1, {}.7, {note})", low + width)
            }
            _ => self.insert(schema, table),
        }
    }

    fn insert(&mut self, schema: &Schema, table: &Table) -> String {
        let (mut columns, mut values): (Vec<String>, Vec<String>) =
            written_columns(table).map(|index| (table.column(index), self.value(schema, table, index))).unzip();
        if table.is_numbered {
            self.last_number += 1;
            columns.push(NUMBER.into());
            values.push(self.last_number.to_string());
        }
        // Only some tables get an explicit rowid. A contentless table doesn't, because it wouldn't detect a duplicate.
        let may_choose =
            !is_key_the_rowid(table) && matches!(table.kind, Kind::Ordinary { .. } | Kind::Search(Search::Own));
        if let Some(rowid) = table.rowid.filter(|_| may_choose && self.random.percent(20)) {
            columns.push(rowid.into());
            values.push(values::rowid(&mut self.random));
        }
        format!("INSERT INTO {}({}) VALUES({})", identifier(&table.name), columns.join(", "), values.join(", "))
    }

    pub(crate) fn value(&mut self, schema: &Schema, table: &Table, index: usize) -> String {
        let random = &mut self.random;
        let may_be_rowid = index == 0 && (is_key_the_rowid(table) || table.kind == Kind::View);
        match table.columns[index].content {
            _ if random.percent(if may_be_rowid { 40 } else { 8 }) => "NULL".into(),
            Content::Integer if may_be_rowid => values::rowid(random),
            Content::Integer => values::integer(random),
            Content::Real => values::real(random),
            Content::Text => values::text(random, schema.encoding),
            Content::Blob => values::blob(random),
            Content::Words => values::words(random),
            Content::Any => values::any(random, schema.encoding),
            Content::Reference(parent) => {
                let parent = &schema.tables[parent];
                format!("(SELECT {} FROM {})", parent.column(0), self.nth_row(parent))
            }
            Content::Generated => unreachable!("nothing is written to a generated column"),
        }
    }

    /// Returns a condition that holds for one row of the table at most.
    fn one_row(&mut self, table: &Table) -> String {
        let identity = table.identity();
        format!("({identity}) = (SELECT {identity} FROM {})", self.nth_row(table))
    }

    fn nth_row(&mut self, table: &Table) -> String {
        let order = self.random.one(&["", " DESC"]);
        let offset = self.random.below(4);
        format!("{} ORDER BY {}{order} LIMIT 1 OFFSET {offset}", identifier(&table.name), table.identity())
    }
}

pub(crate) fn written_columns(table: &Table) -> impl Iterator<Item = usize> {
    (0..table.columns.len()).filter(|index| table.columns[*index].content != Content::Generated)
}

fn is_key_the_rowid(table: &Table) -> bool {
    matches!(table.kind, Kind::Ordinary { key: Key::Integer | Key::Autoincrement, .. })
}
