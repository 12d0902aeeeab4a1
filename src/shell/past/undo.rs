//! `.undo`: finds the write that is meant, and does what `.restore --write` does.
//!
//! The last write of a cluster may be an application's, so the shell never takes it without asking.

use serde_json::Value;

use super::{compare, log};
use crate::error::Error;
use crate::names;
use crate::session::Session;
use rqlite_base::sql;

/// By how many seconds the search for this shell's writes goes back beyond its start, because clocks differ.
const CLOCK_SKEW: u64 = 60;

const WHICH_WRITE: &str = "nothing was changed: .undo needs the number of a write, as .log shows it, or a filter that \
                           matches exactly one, such as --text 'DELETE FROM orders'";

/// What the user has typed after `.undo`.
#[derive(Debug, Default, PartialEq)]
struct Arguments {
    /// The number of a write, or a range.
    write: Option<String>,
    /// The names and values of those options that `.log` has too.
    filters: Vec<(&'static str, String)>,
    /// The rest, for `.restore`: tables, `--partial` and `--beside`.
    rest: String,
}

impl Arguments {
    fn parse(mut argument: &str) -> Result<Self, Error> {
        let mut parsed = Self::default();
        while !argument.trim().is_empty() {
            let (word, after) = names::first(argument.trim_start());
            let option = |name| match names::option(argument, &format!("--{name}")) {
                (Some(value), after) => Some((name, value, after)),
                (None, _) => None,
            };
            let typed = |after: &str| format!(" {}", argument[..argument.len() - after.len()].trim());
            argument = match log::OPTIONS.into_iter().chain(["write", "beside"]).find_map(option) {
                Some(("write", ..)) if parsed.write.is_some() => {
                    return Err(Error::Usage("nothing was changed: two writes are named; undo one at a time".into()));
                }
                Some(("write", write, after)) => {
                    parsed.write = Some(write);
                    after
                }
                Some(("beside", _, after)) => {
                    parsed.rest += &typed(after);
                    after
                }
                Some((name, ..)) if parsed.filters.iter().any(|(earlier, _)| *earlier == name) => {
                    return Err(Error::Usage(format!("nothing was changed: --{name} is given twice")));
                }
                Some((name, value, after)) => {
                    parsed.filters.push((name, value));
                    after
                }
                None if word.starts_with('-') && word != "--partial" => {
                    let known = log::OPTIONS.map(|name| format!("--{name}")).join(", ");
                    return Err(Error::Usage(format!(
                        "nothing was changed: {word} is no option of .undo, or lacks its value. It has --partial, --beside, {known}; \
                         .help undo has examples"
                    )));
                }
                None if word != "--partial" && parsed.write.is_none() => {
                    parsed.write = Some(word);
                    after
                }
                None => {
                    parsed.rest += &typed(after);
                    after
                }
            };
        }
        Ok(parsed)
    }
}

pub(crate) async fn undo(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    session.refuse_in_transaction(".undo")?;
    let Arguments { write, filters, rest } = Arguments::parse(argument.unwrap_or_default())?;
    let (write, narrowing) = match write {
        Some(write) => (write, filters),
        None if !filters.is_empty() => (only_match(session, filters).await?, Vec::new()),
        None if session.behaviour.confirms => (offer(session).await?, Vec::new()),
        None => return Err(Error::Usage(WHICH_WRITE.into())),
    };
    compare::restore_writes(session, &write, narrowing, &rest).await
}

/// Shows the only write that matches the `filters`, and returns its number.
async fn only_match(session: &mut Session, filters: Vec<(&str, String)>) -> Result<String, Error> {
    let has_text = filters.iter().any(|(name, _)| *name == "text");
    let query = filters.into_iter().map(|(name, value)| log::filter(name, value)).collect::<Result<String, _>>()?;
    let found = latest(session, &query).await?;
    // At the prompt, the user sees the write before it is undone. Without one, it has to be known to be the only match.
    if !session.behaviour.confirms
        && let Some(why) = &found.warning
    {
        session.print(&found.writes.iter().rev().map(log::describe).collect::<String>())?;
        return Err(Error::Usage(format!(
            "nothing was changed: older writes may match too, and they can't be searched: {why}. Give .undo the number of a \
             write, or search only recent ones, as with --from 10m"
        )));
    }
    let mut writes = found.with_notice();
    let is_whole = writes.len() < log::WRITES;
    // `.log` lists a load under any text, because it may have changed anything.
    writes.retain(|write| may_have_changed_data(write) && !(has_text && write["statements"].is_null()));
    session.print(&writes.iter().rev().map(log::describe).collect::<String>())?;
    match &writes[..] {
        [write] if is_whole => Ok(log::number(write)),
        [] if is_whole => Err(Error::Usage("nothing was changed: no write matches; .log shows the latest ones".into())),
        _ => Err(Error::Usage("nothing was changed: several writes match; give .undo the number of one".into())),
    }
}

/// Shows this shell's last write, or if it has none, the last of anybody. Returns its number.
async fn offer(session: &mut Session) -> Result<String, Error> {
    let own = format!("&own&from={}s", session.client.began.elapsed().as_secs() + CLOCK_SKEW);
    for filters in [&own, ""] {
        let writes = latest(session, filters).await?.with_notice();
        if let Some(write) = writes.iter().find(|write| may_have_changed_data(write)) {
            let whose = match write["own"] == true {
                true => "The last write of this shell:",
                false => "No write of this shell was found. This is somebody else's write:",
            };
            session.print(&format!("{whose}\n{}", log::describe(write)))?;
            return Ok(log::number(write));
        }
    }
    Err(Error::Usage("there is no recent write to undo; .log searches for one".into()))
}

async fn latest(session: &mut Session, filters: &str) -> Result<log::Found, Error> {
    // A follower that lags would miss the newest writes.
    log::latest(session, &format!("&sync{filters}")).await
}

fn may_have_changed_data(write: &Value) -> bool {
    // If a request with several statements has failed, the others may have run.
    let texts = write["statements"].as_array().into_iter().flatten().filter_map(|statement| statement["sql"].as_str());
    let statements: Vec<&str> = texts.flat_map(sql::statements).collect();
    let is_void = statements == ["PRAGMA optimize"]
        || statements.len() == 1 && write["failed"] == true && write["truncated"] != true;
    write["kind"] != "vacuum" && !is_void
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_stand_anywhere() {
        let parse = |argument| Arguments::parse(argument).unwrap();
        let want = Arguments { write: Some("57".into()), filters: Vec::new(), rest: " --partial".into() };
        for argument in ["57 --partial", "--partial 57", "--partial --write 57", " --write=57  --partial "] {
            assert_eq!(parse(argument), want, "{argument}");
        }
        let filters = vec![("user", "ada".into()), ("text", "SET --partial".into())];
        let want = Arguments { write: Some("5..9".into()), filters, rest: " a, \"b c\"".into() };
        assert_eq!(parse("--user ada 5..9 a, \"b c\" --text 'SET --partial'"), want);
    }

    #[test]
    fn an_unknown_or_repeated_option_is_refused() {
        for argument in
            ["--help", "-h", "57 --partail", "--text", "57 --partial=no", "--text a --text b", "57 --write 58"]
        {
            assert!(Arguments::parse(argument).is_err(), "{argument}");
        }
    }
}
