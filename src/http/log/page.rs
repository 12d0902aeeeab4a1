//! Chooses the writes for an answer of `/db/log`, and limits their number and their size.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::values::hidden;
use crate::moment;
use crate::params::Params;
use rqlite_backup::history::archiver::has_begun;
use rqlite_backup::history::writes::SKEW;
use rqlite_base::go::time::rfc3339;
use rqlite_base::sql::{self, Class, classify};
use rqlite_storage::command::writes::{self, Origin, Write, Written};
use rqlite_storage::command::{self, Author, Parameter};
use rqlite_store::history::Archived;
use rqlite_store::writes::Outcome;

/// Number of writes in an answer, unless the client wants another one, and the largest number that it can get.
const WRITES: usize = 100;
const WRITES_MAX: usize = 1000;

/// Bytes of SQL and values in an answer, and of a single write. A longer write is cut off.
const BYTES_MAX: usize = 1 << 20;
const WRITE_BYTES_MAX: usize = 16 << 10;

/// Which writes the client wants.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Wish {
    from: Option<Duration>,
    pub until: Option<Duration>,
    /// In lower case.
    text: Option<String>,
    table: Option<String>,
    /// Only writes that have changed, or deleted, more rows than this.
    changed: Option<u32>,
    deleted: Option<u32>,
    limit: usize,
    /// The line and the entry before which to go on. The line may be empty.
    next: Option<(String, u64)>,
}

impl Wish {
    /// Reads the parameters of a request. `now` is the time since 1970.
    pub(crate) fn of(params: &Params, now: Duration) -> Result<Self, String> {
        let time = |name, text: &Option<String>| text.as_ref().map(|text| moment::time(name, text, now)).transpose();
        let rows = |name, text: &Option<String>| {
            text.as_ref().map(|text| text.parse().map_err(|_| format!("{name} must be a number of rows"))).transpose()
        };
        let limit = match params.limit.as_deref().map(str::parse::<usize>) {
            None => WRITES,
            Some(Ok(limit @ 1..=WRITES_MAX)) => limit,
            Some(_) => return Err(format!("limit must be a number from 1 to {WRITES_MAX}")),
        };
        let next = params.next.as_deref().map(|next| {
            let (line, index) = next.split_once('/').unwrap_or(("", next));
            // The line becomes a part of the names of objects.
            let is_name = line.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            let index = index.parse::<u64>().ok().filter(|_| is_name);
            index.map(|index| (line.to_string(), index)).ok_or("next must be the value that another answer has there")
        });
        Ok(Self {
            from: time("from", &params.from)?,
            until: time("until", &params.until)?,
            text: params.text.as_deref().map(str::to_lowercase),
            table: params.table.as_deref().map(str::to_lowercase),
            changed: rows("changed", &params.changed)?,
            deleted: rows("deleted", &params.deleted)?,
            limit,
            next: next.transpose()?,
        })
    }

    /// Whether a write has enough rows, or may have.
    fn has_rows(&self, write: Write<'_>, outcome: Outcome) -> bool {
        let exceeds = |rows, least: Option<u32>| least.is_none_or(|least| rows > least);
        let may_delete = |one: Written<'_>| has_word(&one.sql.to_lowercase(), "delete");
        match outcome {
            Outcome::Rows { changed, deleted } => exceeds(changed, self.changed) && exceeds(deleted, self.deleted),
            // The other statements of a request have their effect, although one fails.
            Outcome::Unknown | Outcome::Failed => {
                self.deleted.is_none() || !write.is_whole || write.statements().any(may_delete)
            }
        }
    }

    fn has(&self, sql: &str) -> bool {
        let sql = sql.to_lowercase();
        let has_text = self.text.as_ref().is_none_or(|text| sql.contains(text));
        has_text && self.table.as_ref().is_none_or(|table| has_word(&sql, table))
    }
}

/// Whether `word` is in `text`, and not only a part of another word.
fn has_word(text: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(word)
        .any(|(at, _)| !text[..at].ends_with(is_part) && !text[at + word.len()..].starts_with(is_part))
}

/// An answer while it grows. It gets the entries of the log from the newest to the oldest.
pub(crate) struct Page {
    pub(crate) wish: Wish,
    sees_values: bool,
    /// What comes next: the entries of this line before `end`. The line is empty if there is no archive.
    pub line: String,
    pub end: u64,
    writes: Vec<Value>,
    bytes: usize,
    /// When the oldest known command was proposed.
    since: Option<Duration>,
    state: State,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    /// Everything before may still be wanted.
    Looking,
    /// There is no room for more, or no time.
    Paused,
    /// What comes before is older than the client wants.
    Complete,
}

impl Page {
    /// Begins where the client wants to go on, or else before the entry at `end` of `line`. The last command there was proposed at
    /// `time`. The log may be empty, for example after a load.
    pub(crate) fn new(mut wish: Wish, sees_values: bool, (line, end): (&str, u64), time: Option<Duration>) -> Self {
        let since = time.filter(|_| wish.next.is_none());
        let (line, end) = wish.next.take().unwrap_or_else(|| (line.into(), end));
        let (writes, bytes, state) = (Vec::new(), 0, State::Looking);
        Self { wish, sees_values, line, end, writes, bytes, since, state }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Number of writes for which there is still room.
    pub(crate) fn room(&self) -> usize {
        self.wish.limit - self.writes.len()
    }

    /// Whether older entries are wanted now.
    pub(crate) fn goes_on(&mut self, deadline: Instant) -> bool {
        if self.state == State::Looking && Instant::now() >= deadline {
            self.state = State::Paused;
        }
        self.state == State::Looking
    }

    /// Ends the answer here. The client can go on with another request.
    pub(crate) fn pause(&mut self) {
        self.state = State::Paused;
    }

    /// Whether the client wants to see this entry, and there is room for it.
    pub(crate) fn wants(&self, entry: &Archived, outcome: Outcome) -> bool {
        let Wish { from, until, text, table, .. } = &self.wish;
        let is_possible = self.state == State::Looking && entry.index < self.end;
        let Some(command) = entry.command.as_deref().filter(|_| is_possible) else { return false };
        let time = writes::time(command);
        let is_in_time = from.is_none_or(|from| time >= from) && until.is_none_or(|until| time < until);
        let Some(write) = Write::of(command).filter(|_| is_in_time) else { return false };
        match write.origin {
            // These concern all tables.
            Origin::Load(_) | Origin::Boot => true,
            _ if !self.wish.has_rows(write, outcome) => false,
            _ if text.is_none() && table.is_none() => true,
            _ if self.sees_values => write.statements().any(|one| self.wish.has(&one.sql)),
            // Otherwise somebody could find out values by looking for them.
            _ => write.statements().any(|one| self.wish.has(&hidden(&one.sql))),
        }
    }

    /// Adds the next entry that the client wants to see, as long as there is room.
    pub(crate) fn add(&mut self, entry: &Archived, outcome: Outcome) {
        let Some(command) = entry.command.as_deref().filter(|_| self.state == State::Looking) else { return };
        let Some(write) = Write::of(command) else { return };
        let (shown, bytes) = self.describe(entry.index, command, write, outcome);
        self.writes.push(shown);
        self.bytes += bytes;
        self.end = entry.index;
        if self.room() == 0 || self.bytes + WRITE_BYTES_MAX > BYTES_MAX {
            self.state = State::Paused;
        }
    }

    /// Notes that everything from the entry at `first` on was looked at. The first command there was proposed at `time`.
    pub(crate) fn turn(&mut self, first: u64, time: Option<Duration>) {
        if self.state != State::Looking {
            return;
        }
        (self.end, self.since) = (first, time.or(self.since));
        if time.is_some_and(|time| self.wish.from.is_some_and(|from| time + SKEW < from)) {
            self.state = State::Complete;
        }
    }

    /// Returns the answer.
    pub(crate) fn finish(self) -> Value {
        let mut answer = json!({"writes": self.writes});
        match self.state {
            State::Paused if self.line.is_empty() => answer["next"] = self.end.to_string().into(),
            State::Paused => answer["next"] = format!("{}/{}", self.line, self.end).into(),
            State::Looking if self.since.is_some() => answer["known_since"] = rfc3339(self.since).into(),
            State::Looking | State::Complete => {}
        }
        answer
    }

    /// Returns a write as clients see it, and about how many bytes that takes.
    fn describe(&self, index: u64, command: &[u8], write: Write<'_>, outcome: Outcome) -> (Value, usize) {
        let kind = match write.origin {
            Origin::Execute => "execute",
            Origin::Request => "request",
            Origin::Transaction => "transaction",
            Origin::Load(_) => "load",
            Origin::Boot => "boot",
            Origin::Vacuum => "vacuum",
        };
        let mut shown = json!({"index": index, "time": rfc3339(Some(writes::time(command))), "kind": kind});
        let author = if self.sees_values { writes::author(command) } else { Author::default() };
        if !author.user.is_empty() {
            shown["user"] = author.user.as_str().into();
        }
        if let Some(address) = author.ip() {
            shown["address"] = address.to_string().into();
        }
        match outcome {
            Outcome::Unknown => {}
            Outcome::Rows { changed, deleted } => {
                shown["rows_changed"] = changed.into();
                if deleted > 0 {
                    shown["rows_deleted"] = deleted.into();
                }
            }
            Outcome::Failed => shown["failed"] = true.into(),
        }
        if let Origin::Load(bytes) = write.origin {
            shown["bytes"] = bytes.into();
        }
        if has_begun(&self.line) {
            shown["before"] = format!("{}/{}", self.line, index.saturating_sub(1)).into();
        }
        let mut room = Room { bytes: WRITE_BYTES_MAX, is_exceeded: !write.is_whole };
        let (mut statements, mut names) = (Vec::new(), Vec::new());
        for written in write.statements() {
            if room.bytes == 0 {
                room.is_exceeded = true;
                break;
            }
            for class in sql::statements(&written.sql[..written.sql.floor_char_boundary(room.bytes)]).map(classify) {
                if let Class::Write(_, Some(name)) = class
                    && !names.contains(&name)
                {
                    room.take(name.len());
                    names.push(name);
                }
            }
            statements.push(self.statement(&written, &mut room));
        }
        if !names.is_empty() {
            shown["tables"] = names.into();
        }
        if !statements.is_empty() {
            shown["statements"] = statements.into();
        }
        if room.is_exceeded {
            shown["truncated"] = true.into();
        }
        (shown, WRITE_BYTES_MAX - room.bytes + 200)
    }

    fn statement(&self, written: &Written<'_>, room: &mut Room) -> Value {
        if !self.sees_values {
            return json!({"sql": room.text(&hidden(&written.sql))});
        }
        let mut statement = json!({"sql": room.text(&written.sql)});
        let (mut named, mut values) = (Map::new(), Vec::new());
        for Parameter { name, value } in written.parameters() {
            if room.bytes == 0 {
                room.is_exceeded = true;
                break;
            }
            let value = match value {
                None => Value::Null,
                Some(command::Value::Integer(integer)) => integer.into(),
                Some(command::Value::Real(real)) if real.is_finite() => real.into(),
                // JSON has no infinity.
                Some(command::Value::Real(real)) => real.to_string().into(),
                Some(command::Value::Text(text)) => room.text(&text).into(),
                Some(command::Value::Blob(blob)) => {
                    let most = room.bytes / 4 * 3;
                    room.is_exceeded |= blob.len() > most;
                    room.text(&BASE64_STANDARD.encode(&blob[..blob.len().min(most)])).into()
                }
            };
            room.take(8);
            match name.is_empty() {
                true => values.push(value),
                false => drop(named.insert(name, value)),
            }
        }
        if !named.is_empty() {
            statement["parameters"] = named.into();
        } else if !values.is_empty() {
            statement["parameters"] = values.into();
        }
        statement
    }
}

/// What is left of the bytes that a write may take in the answer.
struct Room {
    bytes: usize,
    is_exceeded: bool,
}

impl Room {
    fn take(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Cuts a text off if it is too long.
    fn text(&mut self, text: &str) -> String {
        let fitting = &text[..text.floor_char_boundary(self.bytes)];
        self.is_exceeded |= fitting.len() < text.len();
        // The quotes, and the name of the field.
        self.take(fitting.len() + 8);
        fitting.into()
    }
}
