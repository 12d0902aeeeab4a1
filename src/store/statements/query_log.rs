//! Logs the statements that this node runs for clients (`-query-log`).

use std::path::Path;
use std::time::Duration;

use serde::Deserialize;

use crate::{Cause, Store};
use rqlite_base::sql::{TokenKind, tokens};
use rqlite_base::world::Disk;
use rqlite_base::{encoding, escape, go, reload};
use rqlite_db::command::{Parameter, Statements, Value};
use rqlite_db::dump::write_value;
use rqlite_db::value::ValueRef;

/// Target of the log lines. They are written whatever the log level is.
pub const TARGET: &str = "db-query";

/// Maximum length of a logged statement, in bytes.
const TEXT_MAX: usize = 10_000;

/// Which statements are logged, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueryLog {
    min_duration: Duration,
    shows_arguments: bool,
}

/// The file of settings.
#[derive(Default, Deserialize)]
#[serde(default)]
struct File {
    min_duration: serde_json::Value,
    no_expanded_sql: bool,
}

impl Store {
    /// Returns the query log, if it is on.
    pub fn query_log(&self) -> Option<QueryLog> {
        self.parts.core.options.query_log
    }
}

impl QueryLog {
    /// Returns the settings for the flag's value, which is `stderr` or the path of a file.
    pub fn read(disk: &dyn Disk, given: &str) -> Result<Self, Cause> {
        if given == "stderr" {
            return Ok(Self { min_duration: Duration::ZERO, shows_arguments: true });
        }
        let bytes = reload::content(disk, Path::new(given))?;
        let file: File = go::json::parse(&encoding::decode(&bytes)?)?;
        let min_duration = go::json::duration(&file.min_duration)?.unwrap_or(Duration::from_secs(1));
        Ok(Self { min_duration, shows_arguments: !file.no_expanded_sql })
    }

    /// Logs the statements of a request. `times` has a duration for each result; an empty statement has no result.
    pub fn log_all(&self, statements: &Statements, times: impl IntoIterator<Item = Duration>) {
        let with_result = statements.iter().flatten().filter(|statement| !statement.sql.is_empty());
        for (statement, time) in with_result.zip(times) {
            self.log(statement.sql, &statement.parameters, time);
        }
    }

    /// Logs a statement that has taken `time`, if that is long enough.
    pub fn log(&self, sql: &str, arguments: &[Parameter], time: Duration) {
        if time >= self.min_duration {
            let text = expanded(sql, if self.shows_arguments { arguments } else { &[] });
            tracing::info!(target: TARGET, "{} ({})", escape::line(&text), go::Duration::from_std(time));
        }
    }
}

/// Returns the beginning of `sql`, with its `arguments` in the place of its parameters.
fn expanded(sql: &str, arguments: &[Parameter]) -> String {
    let mut text = String::new();
    // As in SQLite, a `?` or a new name gets the number after the highest one so far.
    let mut highest: usize = 0;
    let mut names: Vec<(&str, usize)> = Vec::new();
    for token in tokens(&sql[..sql.floor_char_boundary(TEXT_MAX)]) {
        if text.len() >= TEXT_MAX {
            break;
        }
        if token.kind != TokenKind::Parameter {
            text += token.text;
            continue;
        }
        let name = token.text.get(1..).unwrap_or_default();
        let given = token.text.strip_prefix('?').and_then(|digits| digits.parse::<usize>().ok());
        let known = names.iter().find(|(known, _)| *known == token.text).map(|(_, number)| *number);
        let number = given.or(known).unwrap_or(highest.saturating_add(1));
        highest = highest.max(number);
        if token.text != "?" && known.is_none() {
            names.push((token.text, number));
        }
        let is_named =
            |argument: &&Parameter| !name.is_empty() && (argument.name == name || argument.name == token.text);
        let by_number = arguments.get(number.wrapping_sub(1)).filter(|argument| argument.name.is_empty());
        match arguments.iter().find(is_named).or(by_number) {
            Some(argument) => text += &literal(argument),
            None => text += token.text,
        }
    }
    text.truncate(text.floor_char_boundary(TEXT_MAX));
    text
}

fn literal(argument: &Parameter) -> String {
    let value = match &argument.value {
        None => ValueRef::Null,
        Some(Value::Integer(integer)) => ValueRef::Integer(*integer),
        Some(Value::Real(real)) => ValueRef::Real(*real),
        Some(Value::Text(text)) => ValueRef::Text(&text.as_bytes()[..text.floor_char_boundary(TEXT_MAX)]),
        Some(Value::Blob(blob)) => ValueRef::Blob(&blob[..blob.len().min(TEXT_MAX)]),
    };
    let mut bytes = Vec::new();
    write_value(value, &mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_take_the_place_of_their_parameters() {
        check("VALUES(?, '?', ?)", &["", ""], "VALUES(1, '?', 2)");
        check("VALUES(?2, ?1, ?)", &["", "", ""], "VALUES(2, 1, 3)");
        check("VALUES(:b, @a, :b)", &["a", "b"], "VALUES(2, 1, 2)");
        check("VALUES(:a, :a, ?)", &["", ""], "VALUES(1, 1, 2)");
        check("VALUES(?, :a, ?0)", &[], "VALUES(?, :a, ?0)");

        /// The arguments have these `names`, and the values 1, 2 and so on.
        #[track_caller]
        fn check(sql: &str, names: &[&str], want: &str) {
            let argument = |(value, name): (i64, &&str)| Parameter {
                name: name.to_string(),
                value: Some(Value::Integer(value)),
                ..Parameter::default()
            };
            assert_eq!(expanded(sql, &(1..).zip(names).map(argument).collect::<Vec<_>>()), want);
        }
    }
}
