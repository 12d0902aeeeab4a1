//! Makes ordinary tables with their keys, indexes and triggers, and views.

use crate::names::{Names, ROWIDS, spelling};
use crate::random::Random;
use crate::{Column, Content, Encoding, Generator, Key, Kind, NUMBER, Query, Schema, Table, identifier, literal};

const KEYS: &[Key] = &[
    Key::None,
    Key::Unique,
    Key::Integer,
    Key::Autoincrement,
    Key::Descending,
    Key::Text,
    Key::Composite,
    Key::WithoutRowid,
    Key::CompositeWithoutRowid,
];

const ACTIONS: &[&str] = &["CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT", "NO ACTION"];

const COLLATIONS: &[&str] = &["", "", " COLLATE NOCASE", " COLLATE RTRIM", " COLLATE BINARY"];

const STRICT_TYPES: &[(&str, Content)] = &[
    ("INT", Content::Integer),
    ("REAL", Content::Real),
    ("TEXT", Content::Text),
    ("BLOB", Content::Blob),
    ("ANY", Content::Any),
];

/// Column types for tables that aren't STRICT. A column with text affinity gets no real numbers, because versions of
/// SQLite convert them to different strings.
const TYPES: &[(&str, Content)] = &[
    ("", Content::Any),
    ("INTEGER", Content::Any),
    ("DOUBLE PRECISION", Content::Any),
    ("DECIMAL(10, 2)", Content::Any),
    ("BLOB", Content::Any),
    ("VARCHAR(20)", Content::Text),
];

/// A schema under construction.
pub(crate) struct Builder<'a> {
    pub random: &'a mut Random,
    pub sqlite_version: u32,
    pub names: Names,
    pub schema: Schema,
}

impl Generator {
    /// Returns a new schema.
    pub fn schema(&mut self) -> Schema {
        let (encoding, name) = self.random.one(&[
            (Encoding::Utf8, "UTF-8"),
            (Encoding::Utf8, "UTF-8"),
            (Encoding::Utf16Le, "UTF-16le"),
            (Encoding::Utf16Be, "UTF-16be"),
        ]);
        let schema = Schema { encoding, statements: vec![format!("PRAGMA encoding='{name}'")], tables: Vec::new() };
        let Generator { random, sqlite_version, .. } = self;
        Builder { random, sqlite_version: *sqlite_version, names: Names::default(), schema }.build()
    }
}

impl Builder<'_> {
    fn build(mut self) -> Schema {
        for pragma in ["user_version", "application_id"] {
            if self.random.percent(30) {
                let value = self.random.bits() as i32;
                self.add(format!("PRAGMA {pragma}={value}"));
            }
        }
        // The names and keys of all tables are chosen first, so that a foreign key can refer to any table, and foreign
        // keys can form cycles.
        let count = 1 + self.random.below(5);
        let plans: Vec<_> = (0..count).map(|_| (self.names.any(self.random), self.random.one(KEYS))).collect();
        for (name, key) in &plans {
            self.table(name, *key, &plans);
        }
        let audit = self.audit();
        for table in &self.schema.tables.clone()[..count] {
            for _ in 0..self.random.below(6) {
                match self.random.below(8) {
                    0 | 1 => self.index(table),
                    2..=4 => self.trigger(table, &audit),
                    5 => self.view(table),
                    6 => self.external_search(table),
                    _ => self.virtual_table(),
                }
            }
        }
        self.schema
    }

    pub fn add(&mut self, statement: String) {
        self.schema.statements.push(statement);
    }

    fn table(&mut self, name: &str, key: Key, plans: &[(String, Key)]) {
        let is_strict = self.random.percent(25);
        let mut names = Names::default();
        let mut columns = Vec::new();
        let mut definitions = Vec::new();
        let count = 3 + self.random.below(4);
        for index in 0..count {
            // Columns may hide aliases of the rowid, but at least one alias must stay usable.
            let may_hide = index < count - 1 && ROWIDS.iter().filter(|rowid| !names.has(rowid)).count() > 1;
            let name = if may_hide && self.random.percent(12) {
                names.like(self.random.one(&ROWIDS))
            } else {
                names.any(self.random)
            };
            let (definition, content) = match index {
                0 => self.key_column(key),
                1 => self.plain_column(is_strict),
                _ if index == count - 1 => ("TEXT".into(), Content::Words),
                _ => self.other_column(is_strict, &columns[1], plans),
            };
            let comment = self.random.one(&["", "", "", "", " /* ; */", " -- it's\n"]);
            definitions.push(format!("{} {definition}{comment}", identifier(&name)));
            columns.push(Column { name, content });
        }
        definitions.push(format!("{NUMBER} INT"));
        if matches!(key, Key::Composite | Key::CompositeWithoutRowid) {
            let [first, second] = [0, 1].map(|index| identifier(&columns[index].name));
            definitions.push(format!("PRIMARY KEY({second}, {first} DESC)"));
        }
        let has_rowid = !matches!(key, Key::WithoutRowid | Key::CompositeWithoutRowid);
        let options = [(!has_rowid).then_some(" WITHOUT ROWID"), is_strict.then_some(" STRICT")];
        let options = options.into_iter().flatten().collect::<Vec<_>>().join(",");
        let end = self.end();
        self.add(format!("CREATE TABLE {}({}){options}{end}", identifier(name), definitions.join(", ")));
        let rowid = ROWIDS.into_iter().find(|rowid| has_rowid && !names.has(rowid));
        self.describe(name, Kind::Ordinary { key, is_strict }, columns, rowid, Vec::new()).is_numbered = true;
    }

    fn key_column(&mut self, key: Key) -> (String, Content) {
        let collation = self.random.one(COLLATIONS);
        match key {
            Key::None | Key::Composite | Key::CompositeWithoutRowid => ("INT".into(), Content::Integer),
            Key::Unique => ("INT UNIQUE".into(), Content::Integer),
            Key::Integer => ("INTEGER PRIMARY KEY".into(), Content::Integer),
            Key::Autoincrement => ("INTEGER PRIMARY KEY AUTOINCREMENT".into(), Content::Integer),
            Key::Descending => ("INTEGER PRIMARY KEY DESC".into(), Content::Integer),
            Key::Text | Key::WithoutRowid => (format!("TEXT{collation} PRIMARY KEY"), Content::Text),
        }
    }

    fn plain_column(&mut self, is_strict: bool) -> (String, Content) {
        let types = if is_strict { STRICT_TYPES } else { TYPES };
        let (name, content) = types[self.random.below(types.len())].clone();
        let constraint = self.random.one(&["", "", "", "", " NOT NULL", " UNIQUE", " DEFAULT NULL"]);
        (format!("{name}{}{constraint}", self.random.one(COLLATIONS)), content)
    }

    /// Returns a column that may be computed from `input`, or refer to one of the tables.
    fn other_column(&mut self, is_strict: bool, input: &Column, plans: &[(String, Key)]) -> (String, Content) {
        let any = if is_strict { "ANY" } else { "" };
        let input = identifier(&input.name);
        let parent = self.random.below(plans.len());
        let (parent_name, parent_key) = &plans[parent];
        match self.random.below(6) {
            0 | 1 if !matches!(parent_key, Key::None | Key::Unique | Key::Composite | Key::CompositeWithoutRowid) => {
                let on_delete = self.random.one(ACTIONS);
                let on_update = self.random.one(ACTIONS);
                let deferred = self.random.one(&["", "", " DEFERRABLE INITIALLY DEFERRED"]);
                let name = spelling(self.random, parent_name);
                let definition =
                    format!("{any} REFERENCES {name} ON DELETE {on_delete} ON UPDATE {on_update}{deferred}");
                (definition, Content::Reference(parent))
            }
            2 => {
                let expression =
                    self.random.one(&["typeof(#)", "coalesce(#, 7)", "iif(typeof(#) = 'text', hex(#), 0)"]);
                let storage = self.random.one(&["VIRTUAL", "STORED"]);
                (format!("{any} AS ({}) {storage}", expression.replace('#', &input)), Content::Generated)
            }
            3 => (format!("{any} DEFAULT 'it''s;' CHECK ({input} IS NOT 13)"), Content::Any),
            _ => self.plain_column(is_strict),
        }
    }

    /// Returns an optional comment for the end of a statement. SQLite stores such a comment in the schema, as a part of
    /// the statement.
    fn end(&mut self) -> &'static str {
        self.random.one(&["", "", "", " -- the end", " /* the end */"])
    }

    /// Adds the table that triggers write to, and returns its name in quotes.
    fn audit(&mut self) -> String {
        let name = self.names.like("audit");
        self.add(format!("CREATE TABLE {name}(id, value, note TEXT)"));
        let columns = [("id", Content::Integer), ("value", Content::Any), ("note", Content::Words)];
        let columns = columns.map(|(name, content)| Column { name: name.into(), content }).into();
        self.describe(&name, Kind::Ordinary { key: Key::None, is_strict: false }, columns, Some("rowid"), Vec::new());
        identifier(&name)
    }

    fn index(&mut self, table: &Table) {
        let name = identifier(&self.names.any(self.random));
        let [one, other] = [(); 2].map(|()| table.column(self.random.below(table.columns.len())));
        let all: Vec<_> = (0..table.columns.len()).rev().map(|index| table.column(index)).collect();
        let (unique, rest) = match self.random.below(5) {
            0 => ("", format!("({one} COLLATE NOCASE DESC, {other})")),
            1 => ("", format!("(typeof({one}), {other})")),
            2 => ("", format!("({})", all.join(", "))),
            3 => ("UNIQUE ", format!("({}, {one}) WHERE {other} IS NOT NULL", table.column(0))),
            _ => ("", format!("({one})")),
        };
        let on = spelling(self.random, &table.name);
        let end = self.end();
        self.add(format!("CREATE {unique}INDEX {name} ON {on}{rest}{end}"));
    }

    fn trigger(&mut self, table: &Table, audit: &str) {
        let name = self.names.any(self.random);
        let (event, row) = self.random.one(&[
            ("AFTER INSERT", "new"),
            ("AFTER INSERT", "new"),
            ("AFTER UPDATE", "new"),
            ("BEFORE DELETE", "old"),
        ]);
        let on = spelling(self.random, &table.name);
        let key = table.column(0);
        let value = table.column(1);
        self.add(format!(
            "CREATE TRIGGER {} {event} ON {on} BEGIN\n  INSERT INTO {audit} VALUES({row}.{key}, {row}.{value}, {});\n  \
             SELECT CASE WHEN {row}.{value} IS 17 THEN raise(ABORT, 'constraint failed; END;') END;\nEND",
            identifier(&name),
            literal(&name),
        ));
    }

    fn view(&mut self, table: &Table) {
        let name = self.names.any(self.random);
        let view = identifier(&name);
        let source = identifier(&table.name);
        let end = self.end();
        let key = table.column(0);
        let value = table.column(1);
        let words = table.words_column();
        self.add(format!("CREATE VIEW {view}(id, value, body) AS SELECT {key}, {value}, {words} FROM {source}{end}"));
        for (event, action) in [
            ("INSERT", format!("INSERT INTO {source}({key}, {value}, {words}) VALUES(new.id, new.value, new.body)")),
            ("DELETE", format!("DELETE FROM {source} WHERE {words} = old.body")),
        ] {
            let trigger = identifier(&self.names.any(self.random));
            let on = spelling(self.random, &name);
            self.add(format!("CREATE TRIGGER {trigger} INSTEAD OF {event} ON {on} BEGIN {action}; END"));
        }
        let columns = [("id", 0), ("value", 1), ("body", table.columns.len() - 1)];
        let columns =
            columns.map(|(name, at)| Column { name: name.into(), content: table.columns[at].content.clone() });
        let query = Query { columns: vec!["body".into(), "count(*)".into()], from: format!("{view} GROUP BY body") };
        let columns = columns.into();
        let sources = vec![table.name.clone()];
        let queries = vec![query];
        let view = Table { name, kind: Kind::View, columns, is_numbered: false, rowid: None, sources, queries };
        self.schema.tables.push(view);
    }

    /// Adds the description of a table, with a query for all its rows.
    pub fn describe(
        &mut self,
        name: &str,
        kind: Kind,
        columns: Vec<Column>,
        rowid: Option<&'static str>,
        sources: Vec<String>,
    ) -> &mut Table {
        let mut table =
            Table { name: name.into(), kind, columns, is_numbered: false, rowid, sources, queries: Vec::new() };
        let columns = (0..table.columns.len()).map(|index| table.column(index));
        let columns = rowid.map(String::from).into_iter().chain(columns).collect();
        table.queries.push(Query { columns, from: format!("{} ORDER BY {}", identifier(name), table.identity()) });
        self.schema.tables.push(table);
        self.schema.tables.last_mut().expect("it was just added")
    }
}
