//! Generates the statements that people later want to undo: writes to more rows than intended, and migrations. The
//! statements may fail.

use crate::writes::written_columns;
use crate::{Generator, Kind, NUMBER, Schema, Search, Table, identifier};

impl Generator {
    /// Returns a statement that writes to many rows of one table.
    pub fn wide_write(&mut self, schema: &Schema) -> String {
        let is_writable =
            |table: &&Table| matches!(table.kind, Kind::Ordinary { .. } | Kind::Search(Search::Own) | Kind::RTree);
        let table = self.random.one(&schema.tables.iter().filter(is_writable).collect::<Vec<_>>());
        let name = identifier(&table.name);
        let key = table.column(0);
        let condition = self
            .random
            .one(&["", "", " WHERE unicode(#) % 2", " WHERE length(#) > 12"])
            .replace('#', &table.words_column());
        let index = self.random.one(&written_columns(table).collect::<Vec<_>>());
        match self.random.below(7) {
            0..=2 => format!("DELETE FROM {name}{condition}"),
            3 => format!("UPDATE OR IGNORE {name} SET {key} = {key} + 1{condition}"),
            4 if table.kind != Kind::RTree => {
                let columns = written_columns(table).map(|index| table.column(index));
                let columns = columns.chain(table.is_numbered.then(|| NUMBER.into())).collect::<Vec<_>>().join(", ");
                format!(
                    "REPLACE INTO {name}({columns}) SELECT {columns} FROM {name}{condition} ORDER BY {}",
                    table.identity()
                )
            }
            _ if table.kind == Kind::RTree => format!("UPDATE {name} SET high = high + 5"),
            _ => format!(
                "UPDATE OR IGNORE {name} SET {} = {}{condition}",
                table.column(index),
                self.value(schema, table, index)
            ),
        }
    }

    /// Returns one or two changes of the schema.
    pub fn migration(&mut self, schema: &Schema) -> Vec<String> {
        let mut statements: Vec<String> =
            (0..=self.random.below(2)).flat_map(|step| self.change_schema(schema, step)).collect();
        statements.extend(self.random.percent(20).then(|| format!("PRAGMA user_version={}", self.random.below(100))));
        statements
    }

    fn change_schema(&mut self, schema: &Schema, step: usize) -> Vec<String> {
        let table = &schema.tables[self.random.below(schema.tables.len())];
        let name = identifier(&table.name);
        let new = format!("migrated{step}");
        let column = table.column(self.random.below(table.columns.len()));
        let choice = self.random.below(11);
        let sql = match (table.kind, choice) {
            (Kind::View, ..5) => format!("DROP VIEW {name}"),
            (Kind::View, _) => format!("DROP VIEW {name}|CREATE VIEW {name} AS SELECT 1 AS id"),
            (Kind::Search(_) | Kind::RTree, ..5) | (_, 0 | 1) => format!("DROP TABLE {name}"),
            (Kind::Search(_) | Kind::RTree, _) | (_, 2) => format!("ALTER TABLE {name} RENAME TO {new}"),
            (_, 3) => format!("ALTER TABLE {name} RENAME COLUMN {column} TO {new}"),
            (_, 4) => format!("ALTER TABLE {name} ADD COLUMN {new} INT DEFAULT 7|UPDATE {name} SET {new} = 8"),
            (_, 5) => format!("ALTER TABLE {name} DROP COLUMN {column}"),
            (_, 6) => format!(
                "CREATE TABLE {new} AS SELECT * FROM {name}|DROP TABLE {name}|ALTER TABLE {new} RENAME TO {name}"
            ),
            (_, 7) => format!("CREATE TABLE {new} AS SELECT * FROM {name}|DELETE FROM {name}"),
            (_, 8) => format!("CREATE INDEX {new} ON {name}({column})|CREATE VIRTUAL TABLE {new}_search USING fts5(a)"),
            // Drop an index or a trigger. Its kind and name are the part of its statement between `CREATE ` and the
            // first of the keywords below.
            _ => {
                let created = schema
                    .statements
                    .iter()
                    .filter(|sql| sql.starts_with("CREATE TRIGGER") || sql.starts_with("CREATE INDEX"));
                let named = created.filter_map(|sql| {
                    [" ON ", " AFTER ", " BEFORE ", " INSTEAD "]
                        .iter()
                        .filter_map(|word| sql.find(word))
                        .min()
                        .map(|end| &sql[7..end])
                });
                let drops: Vec<String> =
                    named.map(|object| format!("DROP {object}")).chain([format!("CREATE TABLE {new}(a)")]).collect();
                drops[self.random.below(drops.len())].clone()
            }
        };
        // `|` can separate the statements, because no generated name contains it.
        sql.split('|').map(String::from).collect()
    }
}
