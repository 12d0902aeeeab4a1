//! Respells statements at random. Their class must stay the same, and SQLite's authorizer must see the same actions.

use std::sync::Arc;

use parking_lot::Mutex;
use proptest::prelude::*;
use rusqlite::Connection;
use rusqlite::hooks::{AuthContext, Authorization};

use super::*;
use crate::sql::statements;

/// Returns statements with their classes. Spaces divide their words; `~` marks a name, and `~~` one that may get a
/// schema.
fn examples() -> Vec<(&'static str, Class)> {
    let pragma =
        |name: &str, value: Option<&str>| Class::Pragma(Pragma { name: name.into(), value: value.map(String::from) });
    let write = |verb, table: &str| Class::Write(verb, Some(table.into()));
    vec![
        ("", Class::Empty),
        ("BEGIN IMMEDIATE TRANSACTION ~to", Class::Begin),
        ("COMMIT", Class::Commit),
        ("END TRANSACTION", Class::Commit),
        ("ROLLBACK TRANSACTION ~to", Class::Rollback),
        ("ROLLBACK TRANSACTION ~a TO SAVEPOINT ~s", Class::RollbackTo("s".into())),
        ("SAVEPOINT ~savepoint", Class::Savepoint("savepoint".into())),
        ("RELEASE SAVEPOINT ~s", Class::Release("s".into())),
        ("PRAGMA ~~foreign_keys", pragma("foreign_keys", None)),
        ("PRAGMA ~~foreign_keys = ~off", pragma("foreign_keys", Some("off"))),
        ("PRAGMA ~~foreign_keys == + 1", pragma("foreign_keys", Some("1"))),
        ("PRAGMA ~~cache_size ( - 20 )", pragma("cache_size", Some("-20"))),
        ("VACUUM", Class::Vacuum),
        ("VACUUM ~main", Class::Vacuum),
        ("VACUUM ~temp", Class::Other),
        ("VACUUM ~main INTO ?1", Class::Other),
        ("EXPLAIN QUERY PLAN DELETE FROM ~~t", Class::Explain),
        ("VALUES ( 'INSERT' , $a(;) )", Class::Select),
        ("WITH ~replace ( ~a ) AS ( SELECT ( 1 ) ) , ~b AS NOT MATERIALIZED ( VALUES ( 1 ) ) SELECT 1", Class::Select),
        ("WITH ~n AS ( SELECT replace ( 1 , 2 , 3 ) ) INSERT INTO ~~t SELECT * FROM ~n", write(Verb::Insert, "t")),
        ("INSERT OR IGNORE INTO ~~it's\"`; DEFAULT VALUES", write(Verb::Insert, "it's\"`;")),
        ("INSERT OR REPLACE INTO ~~t VALUES ( 1 )", write(Verb::Replace, "t")),
        ("REPLACE INTO ~~t VALUES ( 1 )", write(Verb::Replace, "t")),
        ("UPDATE OR FAIL ~~t SET ~a = 1", write(Verb::Update, "t")),
        ("DELETE FROM ~~t", write(Verb::Delete, "t")),
        ("CREATE TABLE IF NOT EXISTS ~~größe ( ~a )", write(Verb::Create, "größe")),
        ("CREATE TRIGGER ~~r AFTER UPDATE ON ~t BEGIN DELETE FROM ~t ; END", Class::Write(Verb::Create, None)),
        ("ALTER TABLE ~~t ADD ~b", write(Verb::Alter, "t")),
        ("DROP TABLE IF EXISTS ~~t", write(Verb::Drop, "t")),
        ("ANALYZE ~~t", Class::Other),
    ]
}

/// Spells an example in the way that `choices` say. Zeros give its plain form.
fn respell(example: &str, choices: &[usize]) -> String {
    let mut choices = choices.iter().cycle();
    let mut choose = |options: &[&str]| options[choices.next().unwrap() % options.len()].to_string();
    let blanks = [" ", "\t\r\n", "/* ; VACUUM ' */", " -- \" ; TO\n", " \u{feff}"];
    let mut sql = choose(&["", "\u{feff}", ";", "/**/ ; ;"]);
    for word in example.split_whitespace() {
        let name = word.trim_start_matches('~');
        if word.starts_with("~~") {
            sql += &choose(&["", "main.", "\"MAIN\" /**/ . ", "'main'."]);
        }
        let quoted = |quote: &str| format!("{quote}{}{quote}", name.replace(quote, &quote.repeat(2)));
        let can_be_bare = name != "to" && !name.contains(';');
        sql += &if word.starts_with('~') {
            let bare = if can_be_bare { name.into() } else { quoted("\"") };
            choose(&[&bare, &quoted("\""), &quoted("'"), &quoted("`"), &format!("[{name}]")])
        } else {
            choose(&[word, &word.to_ascii_lowercase()])
        };
        sql += &choose(&blanks);
    }
    sql + &choose(&["", ";", "; ;\n", "; -- done", "/* open"])
}

/// Returns what SQLite asks its authorizer while it prepares `sql`. Fails unless that is at most one statement.
fn actions(sql: &str) -> Vec<String> {
    let mut connection = Connection::open_in_memory().unwrap();
    connection.execute_batch("CREATE TABLE t(a); CREATE TABLE [it's\"`;](a)").unwrap();
    let actions = Arc::new(Mutex::new(Vec::new()));
    let noted = actions.clone();
    let note = move |asked: AuthContext<'_>| {
        noted.lock().push(format!("{:?}", asked.action));
        Authorization::Allow
    };
    connection.authorizer(Some(note)).unwrap();
    let prepared = connection.prepare(sql).map(drop);
    assert!(matches!(prepared, Ok(()) | Err(rusqlite::Error::Empty)), "{sql}: {prepared:?}");
    std::mem::take(&mut actions.lock())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn spelling_changes_neither_the_class_nor_what_sqlite_does(
        (example, class) in prop::sample::select(examples()),
        choices in prop::collection::vec(0..20_usize, 60),
    ) {
        let sql = respell(example, &choices);
        prop_assert_eq!(actions(&sql), actions(&respell(example, &[0])), "{}", sql);
        prop_assert_eq!(&classify(&sql), &class, "{}", sql);
        let twice = format!("{sql}\n/**/;{sql}");
        prop_assert_eq!(statements(&twice).map(classify).collect::<Vec<_>>(), vec![class; 2 * usize::from(!example.is_empty())]);
    }
}

#[test]
fn names_and_values_are_those_that_sqlite_reports() {
    for (example, class) in examples() {
        let reported = match class {
            Class::Begin | Class::Rollback => format!("Transaction {{ operation: {class:?} }}"),
            Class::Savepoint(name) => format!("operation: Begin, savepoint_name: {name:?}"),
            Class::Release(name) => format!("operation: Release, savepoint_name: {name:?}"),
            Class::RollbackTo(name) => format!("operation: Rollback, savepoint_name: {name:?}"),
            Class::Pragma(Pragma { name, value }) => format!("pragma_name: {name:?}, pragma_value: {value:?}"),
            Class::Write(_, Some(table)) => format!("table_name: {table:?}"),
            _ => continue,
        };
        let actions = actions(&respell(example, &[0]));
        assert!(actions.iter().any(|action| action.contains(&reported)), "{example}: {actions:?}");
    }
}

#[test]
fn an_explained_pragma_has_its_effect() {
    for sql in ["PRAGMA Foreign_Keys=0", "EXPLAIN PRAGMA foreign_keys(0)", "explain query plan PRAGMA foreign_keys=0"] {
        let connection = Connection::open_in_memory().unwrap();
        connection.execute_batch("PRAGMA foreign_keys=1").unwrap();
        connection.prepare(sql).unwrap();
        assert_eq!(connection.query_row("PRAGMA foreign_keys", [], |row| row.get(0)), Ok(0), "{sql}");
        assert_eq!(Pragma::assigned(sql, "foreign_keys").as_deref(), Some("0"), "{sql}");
        assert_eq!(Pragma::assigned(sql, "encoding"), None);
    }
}

#[test]
fn a_statement_that_is_cut_off_names_no_table() {
    for cut_off in ["UPDATE", "UPDATE \"", "DELETE FROM main.", "INSERT INTO \"ü"] {
        assert!(matches!(classify(cut_off), Class::Write(_, None)), "{cut_off}");
    }
    assert_eq!(classify("WITH n AS (SELECT 1"), Class::Other);
}
