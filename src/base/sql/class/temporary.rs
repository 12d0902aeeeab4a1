//! Tracks which temporary tables, views and triggers a sequence of statements creates and drops.

use std::collections::{BTreeMap, BTreeSet};

use super::{Parser, first_statement};
use crate::sql::Token;

/// The temporary objects that exist if all statements so far succeed.
#[derive(Debug, Default)]
pub struct TemporaryObjects {
    /// Each has its kind, and its name in lower case.
    objects: BTreeSet<(&'static str, String)>,
    /// The names of the temporary triggers on each table or view. They are dropped with it.
    triggers: BTreeMap<String, Vec<String>>,
}

/// An object as a statement names it.
struct Named {
    /// In lower case, like the name.
    schema: Option<String>,
    object: (&'static str, String),
}

impl TemporaryObjects {
    /// Whether `text` may create a temporary object. This is much faster than splitting it into words.
    pub fn may_be_created_by(text: &str) -> bool {
        let text = text.as_bytes();
        let is_in_word =
            |m: usize| text.get(m.wrapping_sub(2)..m + 2).is_some_and(|word| word.eq_ignore_ascii_case(b"temp"));
        memchr::memchr2_iter(b'm', b'M', text).any(is_in_word)
    }

    /// Whether the first statement of `sql` creates a temporary object.
    pub fn are_created_by(sql: &str) -> bool {
        first_statement(sql).created_temporary().is_some()
    }

    /// Updates the objects with the effect of the first statement of `sql`.
    pub fn follow(&mut self, sql: &str) {
        let mut statement = first_statement(sql);
        if statement.take("ROLLBACK") {
            // A rollback may have undone any of the objects, and only SQLite knows which, so forget them all.
            *self = Self::default();
        } else if statement.take("DROP") {
            self.drop(&mut statement);
        } else if statement.take("ALTER") {
            self.rename(&mut statement);
        } else if let Some((kind, name)) = statement.created_temporary() {
            if kind == "trigger" && statement.0.any(|word| word.is("ON")) {
                let table = statement.name_in_schema().unwrap_or_default().to_ascii_lowercase();
                self.triggers.entry(table).or_default().push(name.clone());
            }
            self.objects.insert((kind, name));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// Returns kind and name of one of the objects.
    pub fn first(&self) -> Option<(&str, &str)> {
        self.objects.first().map(|(kind, name)| (*kind, name.as_str()))
    }

    fn drop<'a>(&mut self, statement: &mut Parser<impl Iterator<Item = Token<'a>>>) -> Option<()> {
        let dropped = statement.named()?;
        self.remove(&dropped);
        let (kind, name) = &dropped.object;
        for trigger in (*kind != "trigger").then(|| self.triggers.remove(name))?? {
            self.objects.remove(&("trigger", trigger));
        }
        Some(())
    }

    fn rename<'a>(&mut self, statement: &mut Parser<impl Iterator<Item = Token<'a>>>) -> Option<()> {
        let table = statement.named()?;
        let name = (statement.take("RENAME") && statement.take("TO")).then(|| statement.lower_case_name())??;
        if let Some(triggers) = self.triggers.remove(&table.object.1) {
            self.triggers.insert(name.clone(), triggers);
        }
        self.remove(&table).then(|| _ = self.objects.insert(("table", name)))
    }

    /// Removes the object, and returns whether it was a temporary one. SQLite looks up a name without a schema in
    /// `temp` first.
    fn remove(&mut self, named: &Named) -> bool {
        named.schema.as_ref().is_none_or(|schema| schema == "temp") && self.objects.remove(&named.object)
    }
}

impl<'a, I: Iterator<Item = Token<'a>>> Parser<I> {
    fn created_temporary(&mut self) -> Option<(&'static str, String)> {
        self.take("CREATE").then_some(())?;
        let has_keyword = self.take("TEMP") || self.take("TEMPORARY");
        self.take("VIRTUAL");
        let Named { schema, object } = self.named()?;
        (has_keyword || schema.is_some_and(|schema| schema == "temp")).then_some(object)
    }

    /// Reads `TABLE IF NOT EXISTS schema.name`, or the like.
    fn named(&mut self) -> Option<Named> {
        let kind = ["table", "view", "trigger"].into_iter().find(|kind| self.take(kind))?;
        if self.take("IF") {
            self.take("NOT");
            self.take("EXISTS");
        }
        let first = self.lower_case_name()?;
        let (schema, name) = if self.take(".") { (Some(first), self.lower_case_name()?) } else { (None, first) };
        Some(Named { schema, object: (kind, name) })
    }

    fn lower_case_name(&mut self) -> Option<String> {
        Some(self.0.next()?.name()?.to_ascii_lowercase())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::statements;

    #[test]
    fn what_is_left_after_the_statements() {
        check("CREATE TEMP TABLE t(a)", Some(("table", "t")));
        check("create temporary view if not exists [V] as select 1", Some(("view", "v")));
        check("CREATE VIRTUAL TABLE \"Temp\".words USING fts5(a)", Some(("table", "words")));
        check("CREATE TEMP TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END; DROP TABLE g", Some(("trigger", "g")));
        check("CREATE TEMP TABLE t(a); DROP TABLE main.t", Some(("table", "t")));
        check("CREATE TEMP TABLE t(a); ALTER TABLE t RENAME TO u; DROP TABLE IF EXISTS t", Some(("table", "u")));
        check("CREATE TEMP TABLE t(a); ALTER TABLE t RENAME a TO b; DROP TABLE IF EXISTS temp.'T'", None);
        check(
            "CREATE TEMP TRIGGER g UPDATE OF a ON main.T BEGIN SELECT 1; END; ALTER TABLE t RENAME TO u; DROP TABLE u",
            None,
        );
        check("BEGIN; CREATE TEMP TABLE t(a); ROLLBACK", None);
        check("CREATE TABLE temp(a); CREATE TABLE main.temp_b(temp); ALTER TABLE temp RENAME TO u", None);
        assert!(!TemporaryObjects::may_be_created_by("m; INSERT INTO team VALUES('empty', 'tem"));

        #[track_caller]
        fn check(text: &str, want: Option<(&str, &str)>) {
            let mut objects = TemporaryObjects::default();
            statements(text).for_each(|statement| objects.follow(statement));
            assert_eq!(objects.first(), want, "{text}");
            assert!(TemporaryObjects::may_be_created_by(text));
        }
    }
}
