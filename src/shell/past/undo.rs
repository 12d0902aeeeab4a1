//! `.undo`: finds the write that is meant, and does what `.restore --write` does.

use serde_json::Value;

use super::{compare, log};
use crate::error::Error;
use crate::session::Session;
use rqlite_base::sql;

pub(crate) async fn undo(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    session.refuse_in_transaction(".undo")?;
    let argument = argument.unwrap_or_default().trim();
    let argument = argument.strip_prefix("--write ").unwrap_or(argument);
    if !argument.is_empty() && !argument.starts_with("--") {
        return compare::restore(session, Some(&format!("--write {argument}"))).await;
    }
    // A follower that lags would take an earlier write for the last one.
    let writes = log::latest(session, "&sync").await?;
    let missing = || Error::Usage("there is no recent write to undo; .log searches for one".into());
    let last = writes.iter().find(|write| may_have_changed_data(write)).ok_or_else(missing)?;
    session.print(&log::describe(last))?;
    compare::restore(session, Some(&format!("--write {} {argument}", log::number(last)))).await
}

fn may_have_changed_data(write: &Value) -> bool {
    // If a request with several statements has failed, the others may have run.
    let texts = write["statements"].as_array().into_iter().flatten().filter_map(|statement| statement["sql"].as_str());
    let statements: Vec<&str> = texts.flat_map(sql::statements).collect();
    let is_void = statements == ["PRAGMA optimize"]
        || statements.len() == 1 && write["failed"] == true && write["truncated"] != true;
    write["kind"] != "vacuum" && !is_void
}
