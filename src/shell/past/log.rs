//! The command `.log`, which lists the latest writes.

use chrono::{DateTime, Local, SecondsFormat};
use serde_json::Value;

use crate::connection::client::Request;
use crate::connection::query_string;
use crate::error::Error;
use crate::names;
use crate::operations::cluster::responded;
use crate::past::recovery_point::RecoveryPoint;
use crate::session::Session;
use rqlite_base::escape;

/// Number of writes that are shown.
pub(super) const WRITES: usize = 20;

/// Options that filter writes. The node has parameters with the same names.
pub(super) const OPTIONS: [&str; 8] = ["text", "from", "until", "table", "changed", "deleted", "user", "address"];

/// The result of a search.
pub(super) struct Found {
    /// The newest write comes first.
    pub writes: Vec<Value>,
    /// Why the older writes can't be searched, if they can't.
    pub warning: Option<String>,
}

impl Found {
    /// Returns the writes, and tells the user if older ones are left out.
    pub(super) fn with_notice(self) -> Vec<Value> {
        if let Some(why) = self.warning {
            notice!("Older writes are left out: {why}");
        }
        self.writes
    }
}

/// Shows the latest writes that match the options and the text. The newest one comes last, right above the prompt.
pub(crate) async fn log(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let writes = latest(session, &parameters(argument.unwrap_or_default())?).await?.with_notice();
    let shown = writes.iter().rev().map(describe).collect::<String>();
    session.print(if shown.is_empty() { "nothing found\n" } else { &shown })
}

/// Returns the latest writes. `filters` is a part of the query string.
pub(super) async fn latest(session: &mut Session, filters: &str) -> Result<Found, Error> {
    let mut writes = Vec::new();
    let mut next = Some(String::new());
    // The node searches for a few seconds per request, and then returns a cursor.
    while let Some(from) = next.filter(|_| writes.len() < WRITES) {
        let request = Request::get(format!("db/log?limit={}{filters}{from}", WRITES - writes.len()));
        let body = session.client.fetch(request).await?.map_err(responded)?;
        let response: Value = serde_json::from_slice(&body)?;
        let found = response["writes"].as_array().ok_or_else(|| Error::Unexpected("no list of writes".into()))?;
        writes.extend_from_slice(found);
        if let Some(why) = response["warning"].as_str() {
            if writes.is_empty() {
                return Err(Error::Usage(format!(
                    "no recent write matches, and the older ones can't be searched: {why}"
                )));
            }
            return Ok(Found { writes, warning: Some(why.into()) });
        }
        next = response["next"].as_str().map(|next| format!("&next={}", query_string::escape(next)));
    }
    Ok(Found { writes, warning: None })
}

/// Returns what an argument adds to the query string. Options may stand before the text and after it.
fn parameters(mut argument: &str) -> Result<String, Error> {
    let mut parameters = String::new();
    let mut text = String::new();
    while !argument.is_empty() {
        let option = |name| match names::option(argument, &format!("--{name}")) {
            (Some(value), rest) => Some((name, value, rest)),
            (None, _) => None,
        };
        let Some((name, value, rest)) = OPTIONS.into_iter().find_map(option) else {
            let (word, rest) = argument.split_at(argument.find(' ').map_or(argument.len(), |at| at + 1));
            if word.strip_prefix("--").is_some_and(|name| name.starts_with(char::is_alphabetic)) {
                let known = OPTIONS.map(|name| format!("--{name}")).join(", ");
                return Err(Error::Usage(format!("{} is no option with a value. These are: {known}", word.trim())));
            }
            text += word;
            argument = rest;
            continue;
        };
        match name {
            "text" => text += &value,
            _ => parameters += &filter(name, value)?,
        }
        argument = rest.trim_start();
    }
    if !text.trim().is_empty() {
        parameters += &format!("&text={}", query_string::escape(text.trim()));
    }
    Ok(parameters)
}

/// Returns what one of the [`OPTIONS`] adds to the query string.
pub(super) fn filter(name: &str, value: String) -> Result<String, Error> {
    let value = match name {
        "from" | "until" => RecoveryPoint::parse(&value, &Local::now())?.value,
        "changed" | "deleted" if value.parse::<u32>().is_err() => {
            return Err(Error::Usage(format!("--{name} takes a number of rows, not {value}")));
        }
        _ => value,
    };
    Ok(format!("&{name}={}", query_string::escape(&value)))
}

/// Converts a time to the local zone, in which `.at` also interprets times.
fn local(time: &str) -> String {
    let local = DateTime::parse_from_rfc3339(time).map(|time| time.with_timezone(&Local));
    local.map_or_else(|_| time.into(), |time| time.to_rfc3339_opts(SecondsFormat::Millis, true))
}

/// Returns the number that `.undo` takes. That of an earlier timeline includes its name.
pub(super) fn number(write: &Value) -> String {
    write["write"].as_str().map_or_else(|| write["index"].to_string(), String::from)
}

/// Returns a line about the write, and one for each statement.
pub(super) fn describe(write: &Value) -> String {
    let text = |key: &str| write[key].as_str().unwrap_or_default();
    let number = number(write);
    let mut lines = format!("write {number}  {}  {}", local(text("time")), text("kind"));
    if !text("undone").is_empty() {
        // The tables follow below.
        let undone = text("undone").split("&table=").next().unwrap_or_default();
        let undone = undone.replacen("write=", "write ", 1).replacen("at=", "all since ", 1);
        lines += &format!(" of {}", escape::line(&undone));
    }
    if matches!(text("kind"), "undo" | "load")
        && let Some(tables) = write["tables"].as_array()
    {
        lines +=
            &format!(" in {}", escape::line(&tables.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", ")));
    }
    for (word, key) in [("by", "user"), ("from", "address")] {
        if !text(key).is_empty() {
            lines += &format!(" {word} {}", escape::line(text(key)));
        }
    }
    match (&write["rows_changed"], &write["failed"]) {
        (_, Value::Bool(true)) => lines += ", failed",
        (Value::Number(rows), _) => lines += &format!(", rows changed: {rows}"),
        _ => {}
    }
    if !text("before").is_empty() {
        lines += &format!(", before it: {}", text("before"));
    }
    lines.push('\n');
    for statement in write["statements"].as_array().into_iter().flatten() {
        let parameters = match &statement["parameters"] {
            Value::Null => String::new(),
            parameters => format!("  {parameters}"),
        };
        let sql = statement["sql"].as_str().unwrap_or_default().trim_end_matches("\n;");
        let request = statement["request"].as_u64().map_or(String::new(), |request| format!("{number}.{request}: "));
        lines += &format!("    {request}{}\n", escape::line(&format!("{sql}{parameters}")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::parameters;

    #[test]
    fn options_stand_anywhere() {
        for argument in [
            "--table t --deleted 5 delete from",
            "delete from --table t --deleted=5",
            "delete --table t from --deleted 5",
        ] {
            assert_eq!(parameters(argument).unwrap(), parameters("--table t --deleted 5 delete from").unwrap());
        }
        assert_eq!(parameters("delete --table t").unwrap(), "&table=t&text=delete");
        assert!(parameters("delete --form 10m").is_err() && parameters("-- a comment").is_ok());
    }
}
