//! Makes full-text tables of each kind, and R-Trees.

use crate::names::spelling;
use crate::schema::Builder;
use crate::values::WORDS;
use crate::{Column, Content, Kind, Query, Search, Table, identifier, literal};

/// The first SQLite with `contentless_delete`.
const CONTENTLESS_DELETE: u32 = 3_043_000;

impl Builder<'_> {
    /// Adds a virtual table that needs no other table.
    pub fn virtual_table(&mut self) {
        let name = self.names.any(self.random);
        let (search, definition) = match self.random.below(9) {
            0 | 1 => return self.r_tree(&name),
            2 => (Search::Own, "fts3(body)"),
            3 => (Search::Own, "fts4(body, tokenize=porter, prefix=2)"),
            4 | 5 if self.sqlite_version >= CONTENTLESS_DELETE && self.random.percent(50) => {
                (Search::ContentlessDelete, "fts5(body, content='', contentless_delete=1)")
            }
            4 | 5 => (Search::Contentless, "fts5(body, content='')"),
            6 => (Search::Own, "fts5(body, tokenize='trigram')"),
            7 => (Search::Own, "fts5(body, tokenize='porter unicode61', prefix='2 3', detail=column, columnsize=0)"),
            _ => (Search::Own, "fts5(body)"),
        };
        self.add(format!("CREATE VIRTUAL TABLE {} USING {definition}", identifier(&name)));
        let columns = vec![Column { name: "body".into(), content: Content::Words }];
        let table = self.describe(&name, Kind::Search(search), columns, Some("rowid"), Vec::new());
        let name = identifier(&name);
        let score = if definition.starts_with("fts5") { "rank".into() } else { format!("offsets({name})") };
        table.queries.extend(WORDS.iter().map(|word| Query {
            columns: vec!["rowid".into(), score.clone()],
            from: format!("{name} WHERE {name} MATCH '{word}' ORDER BY rowid"),
        }));
    }

    /// Adds a search index for the words in `table`, which refers to its rows by their rowids.
    pub fn external_search(&mut self, table: &Table) {
        let Some(rowid) = table.rowid else { return };
        let name = self.names.like("search");
        let source = identifier(&table.name);
        let words = table.words_column();
        let mut sources = vec![table.name.clone()];
        match self.random.below(4) {
            // This index has no triggers, so only a rebuild brings it up to date.
            0 if rowid == "rowid" => {
                self.add(format!("CREATE VIRTUAL TABLE {name} USING fts4({words}, content={source})"));
            }
            1 => {
                let view = self.names.like("searched");
                self.add(format!("CREATE VIEW {view} AS SELECT {rowid} AS id, {words} FROM {source}"));
                self.add(format!("CREATE VIRTUAL TABLE {name} USING fts5({words}, content={view}, content_rowid=id)"));
                self.synchronize(&name, table, rowid);
                sources.push(view);
            }
            _ => {
                let content =
                    if self.random.percent(50) { literal(&table.name) } else { spelling(self.random, &table.name) };
                let options = format!("content = {content}, content_rowid={rowid}");
                self.add(format!("CREATE VIRTUAL TABLE {name} USING fts5({words}, {options})"));
                self.synchronize(&name, table, rowid);
            }
        }
        let columns = table.columns[table.columns.len() - 1..].to_vec();
        let index = self.describe(&name, Kind::Search(Search::External), columns, Some("rowid"), sources);
        index.queries.extend(WORDS.iter().map(|word| Query {
            columns: vec!["found".into(), format!("t.{}", table.column(0)), format!("t.{words}")],
            from: format!(
                "(SELECT rowid AS found FROM {name} WHERE {name} MATCH '{word}') LEFT JOIN {source} t ON t.{rowid} = found \
                 ORDER BY found"
            ),
        }));
    }

    /// Adds the triggers that keep the FTS5 table `index` up to date.
    fn synchronize(&mut self, index: &str, table: &Table, rowid: &str) {
        let words = table.words_column();
        let insert = format!("INSERT INTO {index}(rowid, {words}) VALUES(new.{rowid}, new.{words});");
        let delete =
            format!("INSERT INTO {index}({index}, rowid, {words}) VALUES('delete', old.{rowid}, old.{words});");
        let update =
            format!("WHEN new.{rowid} <> old.{rowid} OR new.{words} IS NOT old.{words} BEGIN {delete} {insert}");
        for (event, rest) in
            [("INSERT", format!("BEGIN {insert}")), ("DELETE", format!("BEGIN {delete}")), ("UPDATE", update)]
        {
            let trigger = self.names.like("synchronize");
            let on = spelling(self.random, &table.name);
            self.add(format!("CREATE TRIGGER {trigger} AFTER {event} ON {on} {rest} END"));
        }
    }

    fn r_tree(&mut self, name: &str) {
        let quoted = identifier(name);
        let module = self.random.one(&["rtree", "rtree_i32"]);
        self.add(format!("CREATE VIRTUAL TABLE {quoted} USING {module}(id, low, high, +note)"));
        let columns =
            [("id", Content::Integer), ("low", Content::Real), ("high", Content::Real), ("note", Content::Any)];
        let columns = columns.map(|(name, content)| Column { name: name.into(), content }).into();
        let table = self.describe(name, Kind::RTree, columns, Some("rowid"), Vec::new());
        let from = format!("{quoted} WHERE low <= 60 AND high >= 40 ORDER BY id");
        table.queries.push(Query { columns: vec!["id".into()], from });
    }
}
