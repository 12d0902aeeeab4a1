//! Tab completion of commands, files, SQL keywords, and the names of tables and columns, which come from the node.

use std::path::Path;
use std::time::Duration;

use rustyline::completion::{Completer, Pair};
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use crate::command;
use crate::connection::client::{Client, Request};
use crate::connection::query_string::escape;
use crate::connection::results::{Names, Spool};
use rqlite_base::sql::identifier;
use rqlite_import::words::{first, in_quotes};

/// How long Tab waits for the node's names.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of names that the node is asked for.
const NAMES_MAX: usize = 200;

pub(crate) const KEYWORDS: &str = "ALTER TABLE ANALYZE AND AS ASC BEGIN BETWEEN BY CASE CAST CHECK COLLATE COMMIT CONFLICT CONSTRAINT \
    CREATE CROSS JOIN DEFAULT DELETE DESC DISTINCT DROP ELSE END ESCAPE EXCEPT EXISTS EXPLAIN FOREIGN KEY FROM FULL GLOB \
    GROUP HAVING IGNORE IN INDEX INNER INSERT INTEGER INTERSECT INTO IS LEFT LIKE LIMIT NATURAL NOT NOTHING NULL OFFSET \
    ON OR ORDER OUTER PRAGMA PRIMARY REFERENCES RENAME REPLACE RETURNING RIGHT ROLLBACK SELECT SET TEXT THEN TRIGGER \
    UNION UNIQUE UPDATE USING VACUUM VALUES VIEW VIRTUAL WHEN WHERE WITH WITHOUT";

pub(crate) struct Completion {
    client: Client,
}

impl Completion {
    pub(crate) fn new(client: Client) -> Completion {
        Completion { client }
    }

    /// Asks the node for tables and columns that begin with `prefix`. Returns nothing if the node doesn't answer within
    /// [`LOOKUP_TIMEOUT`].
    fn names(&self, prefix: &str) -> Vec<String> {
        // The prefix needs no quoting, because it has only letters, digits and underscores.
        let sql = format!(
            "SELECT name FROM sqlite_schema WHERE name LIKE '{prefix}%' AND name NOT LIKE 'sqlite_%' UNION \
             SELECT c.name FROM sqlite_schema t, pragma_table_info(t.name) c \
             WHERE t.type IN ('table', 'view') AND c.name LIKE '{prefix}%' LIMIT {NAMES_MAX}"
        );
        let lookup = async {
            let response =
                self.client.clone().send(Request::get(format!("db/query?level=none&q={}", escape(&sql)))).await?;
            let mut names = Names::default();
            Spool::take(response).await?.parse(&mut names)?;
            // Names with control characters are left out, because the editor would print them unescaped.
            let names = names.0.into_iter().filter(|name| rqlite_base::escape::line(name) == name.as_str());
            Ok::<_, crate::Error>(names.map(as_typed).collect())
        };
        // The editor calls this synchronously on a thread of the runtime, where `block_on` needs `block_in_place`.
        let answered = block_in_place(|| Handle::current().block_on(tokio::time::timeout(LOOKUP_TIMEOUT, lookup)));
        answered.ok().and_then(Result::ok).unwrap_or_default()
    }
}

impl Completer for Completion {
    type Candidate = Pair;

    fn complete(&self, line: &str, at: usize, _: &rustyline::Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let before = &line[..at];
        if before.starts_with('.') {
            let Some((name, argument)) = before.split_once(' ') else {
                let names = command::names().into_iter().map(String::from);
                return Ok((0, pairs(names.filter(|it| it.starts_with(before)))));
            };
            let takes = |what| command::all().any(|it| it.name == name && it.arguments.contains(what));
            let (start, word) = last_word(argument);
            if takes("FILE") && (start == 0 || !takes("TABLE") || argument[..start].trim_end() == "--file") {
                return Ok((name.len() + 1 + start, files(&word)));
            }
            if !takes("TABLE") {
                return Ok((at, Vec::new()));
            }
        }
        let start = before.trim_end_matches(|character: char| character.is_alphanumeric() || character == '_').len();
        let word = &before[start..];
        if word.is_empty() {
            return Ok((at, Vec::new()));
        }
        let mut found = self.names(word);
        if !before.starts_with('.') {
            found.extend(keywords(word));
        }
        Ok((start, pairs(found.into_iter())))
    }
}

/// Returns where the last word of an argument begins, and that word without its quotes. The closing one may be missing.
fn last_word(argument: &str) -> (usize, String) {
    let mut start = 0;
    loop {
        let rest = &argument[start..];
        let end = match (in_quotes(rest), rest.starts_with(['"', '\''])) {
            (Some((word, "")), _) => return (start, word),
            (Some((_, after)), _) => rest.len() - after.len(),
            (None, true) => return (start, first(&format!("{rest}{}", &rest[..1])).0),
            (None, false) => match rest.find(' ') {
                Some(space) => space + 1,
                None => return (start, rest.into()),
            },
        };
        start += end;
    }
}

/// Returns the files whose paths begin with `prefix`, written as arguments of a command. They are quoted if any of them
/// needs quotes. A directory gets no closing quote, so that the user can type the rest of the path.
fn files(prefix: &str) -> Vec<Pair> {
    let (directory, begin) = prefix.split_at(prefix.rfind('/').map_or(0, |slash| slash + 1));
    let entries = Path::new(".").join(directory).read_dir().into_iter().flatten().flatten();
    let named = entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok().filter(|name| name.starts_with(begin))?;
        Some(if entry.path().is_dir() { name + "/" } else { name })
    });
    let mut names: Vec<String> = named.filter(|name| rqlite_base::escape::line(name) == name.as_str()).collect();
    names.sort();
    let needs_quotes = names.iter().map(String::as_str).chain([directory]).any(|name| name.contains([' ', '"', '\'']));
    let typed = |name: &str| match format!("{directory}{name}") {
        path if !needs_quotes => path,
        path => format!("\"{}{}", path.replace('"', "\"\""), if path.ends_with('/') { "" } else { "\"" }),
    };
    names.into_iter().map(|name| Pair { replacement: typed(&name), display: name }).collect()
}

/// Returns the keywords that begin with `prefix`, in the same case as `prefix`.
fn keywords(prefix: &str) -> impl Iterator<Item = String> {
    let is_lower = prefix.chars().any(char::is_lowercase);
    let upper = prefix.to_uppercase();
    let words = KEYWORDS.split_whitespace().filter(move |word| word.starts_with(&upper));
    words.map(move |word| if is_lower { word.to_lowercase() } else { word.to_string() })
}

/// Adds quotes if the name needs them.
fn as_typed(name: String) -> String {
    let is_bare = name.chars().all(|character| character.is_alphanumeric() || character == '_')
        && !keywords(&name).any(|word| word.eq_ignore_ascii_case(&name));
    if is_bare { name } else { identifier(&name) }
}

fn pairs(texts: impl Iterator<Item = String>) -> Vec<Pair> {
    texts.map(|text| Pair { display: text.clone(), replacement: text }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_completed_file_is_the_word_that_commands_read() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().display();
        std::fs::create_dir(directory.path().join("my files")).unwrap();
        for name in ["plain.csv", "sales 2026.csv", "it's \"so\".csv", "my files/a.csv"] {
            let path = format!("{root}/{name}");
            std::fs::write(&path, "").unwrap();
            // A second Tab continues inside the directory.
            let complete = |typed: &str| files(&last_word(typed).1).remove(0).replacement;
            let completed = complete(&complete(&format!("--skip 1 {root}/{}", &name[..2])));
            assert_eq!(first(&format!("{completed} table")), (path, "table"));
        }
    }

    #[test]
    fn words_keep_their_case() {
        assert_eq!(keywords("SEL").collect::<Vec<_>>(), ["SELECT"]);
        assert_eq!(keywords("re").collect::<Vec<_>>(), ["references", "rename", "replace", "returning"]);
        assert_eq!(keywords("x").count(), 0);
    }
}
