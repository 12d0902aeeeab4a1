//! Finds the tables that SQL text changes, as far as it names them.

use rqlite_base::split;

/// Words between the one that announces a table and its name.
const BETWEEN: [&str; 10] = ["OR", "ROLLBACK", "ABORT", "REPLACE", "FAIL", "IGNORE", "IF", "NOT", "EXISTS", "FROM"];

/// What follows UPDATE in an upsert or a foreign key.
const NO_TABLE: [&str; 4] = ["SET", "CASCADE", "RESTRICT", "NO"];

/// Returns the names of the tables, in their order, and perhaps more than once. What a trigger will do later doesn't count.
pub(crate) fn changed(sql: &str) -> Vec<String> {
    let is = |word: &str, known: &[&str]| known.iter().any(|known| known.eq_ignore_ascii_case(word));
    let (mut words, mut names) = (split::words(sql).take_while(|word| !is(word, &["TRIGGER"])).peekable(), Vec::new());
    while let Some(word) = words.next() {
        let is_delete = is(word, &["DELETE"]) && words.peek().is_some_and(|next| is(next, &["FROM"]));
        if !is_delete && !is(word, &["INTO", "UPDATE", "TABLE"]) {
            continue;
        }
        while words.next_if(|word| is(word, &BETWEEN)).is_some() {}
        let mut name = words.next_if(|word| !is(word, &NO_TABLE)).map(String::from);
        if words.next_if_eq(&".").is_some() {
            name = words.next().map(String::from);
        }
        let Some(mut name) = name else { continue };
        // A doubled quote ends one word, and begins the next.
        while name.starts_with('"')
            && let Some(more) = words.next_if(|word| word.starts_with('"'))
        {
            name.push_str(more);
        }
        names.extend(unquoted(&name));
    }
    names
}

/// Returns `None` for a word that is no name, or may be a value.
fn unquoted(name: &str) -> Option<String> {
    let inside = || name.get(1..name.len() - 1);
    match name.chars().next()? {
        '"' => Some(inside()?.replace("\"\"", "\"")),
        '`' | '[' => Some(inside()?.into()),
        first => (first.is_alphabetic() || first == '_').then(|| name.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_found_behind_their_verbs() {
        check("insert or replace into main.orders SELECT * FROM old", &["orders"]);
        check(
            "WITH n AS (SELECT 1 FROM a) DELETE FROM \"my \"\"b\"\"\"; UPDATE OR FAIL [c d] SET x = 1",
            &["my \"b\"", "c d"],
        );
        check("INSERT INTO t VALUES('delete from u') ON CONFLICT DO UPDATE SET a = 1 -- into v", &["t"]);
        check("CREATE TABLE IF NOT EXISTS größe(a REFERENCES b ON DELETE CASCADE ON UPDATE NO ACTION)", &["größe"]);
        check("DROP TABLE IF EXISTS `t`", &["t"]);
        check("CREATE TRIGGER x AFTER UPDATE ON t BEGIN DELETE FROM u; END", &[]);
        for cut_off in ["UPDATE", "UPDATE \"", "DELETE FROM main.", "INSERT INTO \"ü"] {
            check(cut_off, &[]);
        }

        #[track_caller]
        fn check(sql: &str, want: &[&str]) {
            assert_eq!(changed(sql), want);
        }
    }
}
