//! Filters the writes for a page of `/db/log`, and limits their number and size.

use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::redact::redact;
use super::time;
use crate::requests::params::parameters;
use crate::responses::error::Failure;
use rqlite_backup::archive::archiver::has_begun;
use rqlite_backup::time_travel::own_timeline;
use rqlite_backup::writes::LEADER_CLOCK_SKEW;
use rqlite_base::go::time::rfc3339;
use rqlite_base::sql::{self, Class, Verb, classify};
use rqlite_base::typed_time;
use rqlite_base::world::UnixTime;
use rqlite_db::command::selection::Selection;
use rqlite_db::command::writes::{self, Origin, Write, Written};
use rqlite_db::command::{self, Author, Outline, Parameter};
use rqlite_store::archive::Archived;
use rqlite_store::ids::TimelineId;
use rqlite_store::writes::Outcome;

/// Default and maximum number of writes on a page.
const WRITES_DEFAULT: usize = 100;
const WRITES_MAX: usize = 1000;

/// Maximum bytes of SQL and values on a page, and in a single write. A longer write is truncated.
const BYTES_MAX: usize = 1 << 20;
const WRITE_BYTES_MAX: usize = 16 << 10;

parameters! {
    /// A [`Filter`] as the client writes it.
    pub(crate) struct Wanted {
        /// Only writes since this time, such as `2026-12-21T14:03:00Z`, `14:03`, or `10m` for ten minutes ago.
        from: Option<String>,
        /// Only writes before this time.
        until: Option<String>,
        /// The offset from UTC of those of these two times that name none, such as `+01:00`.
        zone: Option<String>,
        /// Only writes whose SQL names this table.
        table: Option<String>,
        /// Only writes with this text in their SQL.
        text: Option<String>,
        /// Only writes of this user. Needs the permission `history`.
        user: Option<String>,
        /// Only writes from this IP address. Needs the permission `history`.
        address: Option<String>,
        /// Only writes that have changed more rows than this.
        changed: Option<String>,
        /// Only writes that have deleted more rows than this.
        deleted: Option<String>,
        /// The number of writes to return, at most 1000.
        limit: Option<String>,
        /// Continues a list: the value of `next` in the previous response.
        next: Option<String>,
    }
}

/// Which writes the client wants.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Filter {
    from: Option<UnixTime>,
    pub until: Option<UnixTime>,
    pub selection: Selection,
    /// Only writes whose [`Author`] has this number.
    pub client: Option<u64>,
    table: Option<String>,
    /// Only writes that have changed, or deleted, more rows than this.
    changed: Option<u32>,
    deleted: Option<u32>,
    limit: usize,
    next: Option<Continuation>,
}

/// Where a list continues that an earlier response has begun.
#[derive(Clone, Debug, PartialEq)]
struct Continuation {
    /// May be empty.
    timeline: TimelineId,
    /// The list continues with the entries before this index.
    end: u64,
}

/// Parses the parameters `text`, `user` and `address`.
pub(crate) fn selection([text, user, address]: [&Option<String>; 3]) -> Result<Selection, Failure> {
    let address = address.as_deref().map(str::parse::<IpAddr>).transpose();
    let address =
        address.map_err(|_| Failure::invalid("address must be an IP address without a port, as /db/log shows it"))?;
    Ok(Selection {
        text: text.as_deref().map(str::to_lowercase),
        user: user.clone(),
        address: address.map(|address| address.to_canonical()),
    })
}

/// Returns what an undo has reverted. Its selection is as private as the values and the authors of writes.
fn undone(outline: &Outline, sees_values: bool) -> String {
    let hide = |parameter: &str| match parameter.split_once('=') {
        Some((name @ ("text" | "user" | "address"), _)) if !sees_values => format!("{name}=?"),
        _ => parameter.into(),
    };
    Vec::from_iter(outline.undone.split('&').map(hide)).join("&")
}

impl Filter {
    /// Parses the parameters of a request. `now` is the Unix time.
    pub(crate) fn parse(params: &Wanted, now: UnixTime) -> Result<Self, Failure> {
        let zone = typed_time::offset(params.zone.as_deref().unwrap_or("Z"));
        let zone = zone.ok_or_else(|| Failure::invalid("zone must be an offset from UTC, such as +01:00"))?;
        let time =
            |name, text: &Option<String>| text.as_ref().map(|text| time::parse(name, text, now, zone)).transpose();
        let rows = |name, text: &Option<String>| {
            let rows = text.as_deref().map(str::parse).transpose();
            rows.map_err(|_| Failure::invalid(format!("{name} must be a number of rows")))
        };
        let limit = match params.limit.as_deref().map(str::parse::<usize>) {
            None => WRITES_DEFAULT,
            Some(Ok(limit @ 1..=WRITES_MAX)) => limit,
            Some(_) => return Err(Failure::invalid(format!("limit must be a number from 1 to {WRITES_MAX}"))),
        };
        let next = params.next.as_deref().map(|next| {
            let (timeline, index) = next.split_once('/').unwrap_or(("", next));
            // The timeline becomes part of object names in the object store, so only safe characters are accepted.
            let is_name = timeline.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            let index = index.parse::<u64>().ok().filter(|_| is_name);
            index
                .map(|end| Continuation { timeline: timeline.into(), end })
                .ok_or("next must be the value of next in an earlier response")
        });
        Ok(Self {
            from: time("from", &params.from)?,
            until: time("until", &params.until)?,
            selection: selection([&params.text, &params.user, &params.address])?,
            client: None,
            table: params.table.as_deref().map(str::to_lowercase),
            changed: rows("changed", &params.changed)?,
            deleted: rows("deleted", &params.deleted)?,
            limit,
            next: next.transpose().map_err(Failure::invalid)?,
        })
    }

    /// Returns the filter for the last write up to the entry at `index`.
    pub(crate) fn up_to(timeline: &TimelineId, index: u64) -> Self {
        Self { limit: 1, next: Some(Continuation { timeline: timeline.clone(), end: index + 1 }), ..Self::default() }
    }

    /// Whether an undo or a load matches the filters for text and table. The log doesn't have the full SQL of these
    /// writes, so the filters are applied to their outline.
    fn matches_outline(&self, write: Write<'_>, outline: &Outline, sees_values: bool) -> bool {
        let is_named = |table: &String| outline.tables.iter().any(|name| name.to_lowercase() == *table);
        let texts = write.statements().map(|one| if sees_values { one.sql.to_string() } else { redact(&one.sql) });
        let mut texts =
            texts.chain((write.origin == Origin::Undo).then(|| format!("undo {}", undone(outline, sees_values))));
        let has_text = self.selection.text.is_none() || texts.any(|sql| self.selection.has_text(&sql));
        has_text && self.table.as_ref().is_none_or(is_named)
    }

    /// Whether a write exceeds the filter's thresholds for changed and deleted rows. A write whose counts aren't known
    /// matches if it may have exceeded them.
    fn matches_rows(&self, write: Write<'_>, outcome: Outcome) -> bool {
        let exceeds = |rows, threshold: Option<u32>| threshold.is_none_or(|threshold| rows > threshold);
        let may_delete = |one: Written<'_>| has_word(&one.sql.to_lowercase(), "delete");
        let fits = match outcome {
            Outcome::Rows { changed, deleted } => exceeds(changed, self.changed) && exceeds(deleted, self.deleted),
            // A failed request may have changed rows too: if one of its statements fails, the others still take effect.
            Outcome::Unknown | Outcome::Failed => {
                self.deleted.is_none() || !write.is_whole || write.statements().any(may_delete)
            }
        };
        fits || write.statements().any(|one| sql::statements(&one.sql).any(drops_rows))
    }

    fn matches_sql(&self, sql: &str) -> bool {
        self.selection.has_text(sql) && self.table.as_ref().is_none_or(|table| has_word(&sql.to_lowercase(), table))
    }
}

/// Whether a statement drops a table or a column. Such a statement destroys data, but SQLite doesn't count the affected
/// rows as changed or deleted.
fn drops_rows(statement: &str) -> bool {
    match classify(statement) {
        Class::Write(Verb::Drop, Some(_)) => true,
        Class::Write(Verb::Alter, _) => sql::words(statement).any(|word| word.is("DROP")),
        _ => false,
    }
}

/// Whether `word` is in `text`, and not only a part of another word.
fn has_word(text: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(word)
        .any(|(at, _)| !text[..at].ends_with(is_part) && !text[at + word.len()..].starts_with(is_part))
}

/// A page that is being built from log entries, newest first.
pub(crate) struct Page {
    pub(crate) filter: Filter,
    sees_values: bool,
    /// The search continues with the entries of this timeline before `end`. The timeline is empty if there is no log
    /// archive.
    pub timeline: TimelineId,
    pub end: u64,
    /// Whether the search has gone on in an earlier timeline than it began in.
    pub has_left_timeline: bool,
    /// The timeline that the cluster writes.
    own: TimelineId,
    /// The first recovery point in the node's recent past, if it has one.
    pub recent_from: Option<u64>,
    writes: Vec<Value>,
    bytes: usize,
    /// When the oldest known command was proposed.
    since: Option<UnixTime>,
    progress: Progress,
    /// Why the search has ended before the page was full.
    warning: Option<String>,
}

#[derive(Clone, Copy, PartialEq)]
enum Progress {
    /// Older entries may still match.
    Searching,
    /// The page is full, or the search has timed out.
    Paused,
    /// All remaining entries are older than `from`.
    Complete,
}

impl Page {
    /// Starts at the client's cursor, or else before index `end` of `timeline`, whose last command was proposed at
    /// `time`. The log may be empty, for example after a load.
    pub(crate) fn new(
        mut filter: Filter,
        sees_values: bool,
        (timeline, end): (&TimelineId, u64),
        time: Option<UnixTime>,
    ) -> Self {
        let since = if filter.next.is_none() { time } else { None };
        let own = timeline.clone();
        let Continuation { timeline, end } =
            filter.next.take().unwrap_or_else(|| Continuation { timeline: timeline.clone(), end });
        let writes = Vec::new();
        let bytes = 0;
        let progress = Progress::Searching;
        Self {
            filter,
            sees_values,
            timeline,
            end,
            has_left_timeline: false,
            own,
            recent_from: None,
            writes,
            bytes,
            since,
            progress,
            warning: None,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Number of writes that still fit on the page.
    pub(crate) fn remaining(&self) -> usize {
        self.filter.limit - self.writes.len()
    }

    /// Whether to search older entries. Pauses the search at `deadline`.
    pub(crate) fn should_continue(&mut self, deadline: Instant) -> bool {
        if self.progress == Progress::Searching && Instant::now() >= deadline {
            self.progress = Progress::Paused;
        }
        self.progress == Progress::Searching
    }

    /// Ends the page here, with a cursor for the next one.
    pub(crate) fn pause(&mut self) {
        self.progress = Progress::Paused;
    }

    /// Ends the page here, because the older entries can't be read.
    pub(crate) fn interrupt(&mut self, why: String) {
        self.warning = Some(why);
        self.pause();
    }

    /// Whether the entry matches the filter, and the search is still running.
    pub(crate) fn matches(&self, entry: &Archived, outcome: Outcome) -> bool {
        let Filter { from, until, selection, client, table, .. } = &self.filter;
        let is_possible = self.progress == Progress::Searching && entry.index < self.end;
        let (Some(command), true) = (entry.command.as_deref(), is_possible) else { return false };
        let time = UnixTime::from_millis(writes::time_ms(command));
        let is_in_time = from.is_none_or(|from| time >= from) && until.is_none_or(|until| time < until);
        let author = writes::author(command);
        if !is_in_time || !selection.has_author(&author) || client.is_some_and(|client| client != author.client) {
            return false;
        }
        let Some(write) = Write::of(command) else { return false };
        if let Some(outline) = write.outline() {
            return self.filter.matches_rows(write, outcome)
                && self.filter.matches_outline(write, &outline, self.sees_values)
                || outline.tables.is_empty();
        }
        match write.origin {
            // A load or a boot affects all tables, so it matches any filter for tables, text or rows.
            Origin::Load(_) | Origin::Boot => true,
            _ if !self.filter.matches_rows(write, outcome) => false,
            _ if selection.text.is_none() && table.is_none() => true,
            _ if self.sees_values => write.statements().any(|one| self.filter.matches_sql(&one.sql)),
            // Only the redacted SQL is searched. Otherwise a client could discover the hidden values by searching for
            // them.
            _ => write.statements().any(|one| self.filter.matches_sql(&redact(&one.sql))),
        }
    }

    /// Adds a matching entry, unless the page is full.
    pub(crate) fn add(&mut self, entry: &Archived, outcome: Outcome) {
        let Some(command) = entry.command.as_deref().filter(|_| self.progress == Progress::Searching) else { return };
        let Some(write) = Write::of(command) else { return };
        let (json, bytes) = self.describe(entry.index, command, write, outcome);
        self.writes.push(json);
        self.bytes += bytes;
        self.end = entry.index;
        if self.remaining() == 0 || self.bytes + WRITE_BYTES_MAX > BYTES_MAX {
            self.progress = Progress::Paused;
        }
    }

    /// Records that all entries from index `first` on were searched. The first command among them was proposed at
    /// `time`.
    pub(crate) fn advance(&mut self, first: u64, time: Option<UnixTime>) {
        if self.progress != Progress::Searching {
            return;
        }
        self.end = first;
        self.since = time.or(self.since);
        if time.is_some_and(|time| self.filter.from.is_some_and(|from| time + LEADER_CLOCK_SKEW < from)) {
            self.progress = Progress::Complete;
        }
    }

    /// Returns the page as JSON.
    pub(crate) fn finish(self) -> Value {
        let mut page = json!({"writes": self.writes});
        // Return the times of the filter, so that the client sees how they were interpreted.
        for (name, time) in [("from", self.filter.from), ("until", self.filter.until)] {
            time.into_iter().for_each(|time| page[name] = rfc3339(Some(time)).into());
        }
        match self.progress {
            Progress::Paused if self.timeline.is_empty() => page["next"] = self.end.to_string().into(),
            Progress::Paused => page["next"] = format!("{}/{}", self.timeline, self.end).into(),
            Progress::Searching if self.since.is_some() => page["known_since"] = rfc3339(self.since).into(),
            Progress::Searching | Progress::Complete => {}
        }
        self.warning.into_iter().for_each(|warning| page["warning"] = warning.into());
        page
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
            Origin::Undo => "undo",
        };
        let mut json = json!({"index": index, "time": rfc3339(Some(UnixTime::from_millis(writes::time_ms(command)))), "kind": kind});
        if self.timeline != self.own && has_begun(&self.timeline) {
            json["write"] = format!("{}:{index}", self.timeline).into();
        }
        if self.filter.client.is_some() {
            json["own"] = true.into();
        }
        let author = if self.sees_values { writes::author(command) } else { Author::default() };
        if !author.user.is_empty() {
            json["user"] = author.user.as_str().into();
        }
        if let Some(address) = author.ip() {
            json["address"] = address.to_string().into();
        }
        match outcome {
            Outcome::Unknown => {}
            Outcome::Rows { changed, deleted } => {
                json["rows_changed"] = changed.into();
                if deleted > 0 {
                    json["rows_deleted"] = deleted.into();
                }
            }
            Outcome::Failed => json["failed"] = true.into(),
        }
        if let Origin::Load(bytes) = write.origin {
            json["bytes"] = bytes.into();
        }
        if has_begun(&self.timeline) || self.recent_from.is_some_and(|first| index > first) {
            json["before"] = format!("{}/{}", own_timeline(&self.timeline), index.saturating_sub(1)).into();
        }
        let mut budget = Budget { bytes: WRITE_BYTES_MAX, is_exceeded: !write.is_whole };
        let mut statements = Vec::new();
        let outline = write.outline().unwrap_or_default();
        let borders = write.borders();
        if write.origin == Origin::Undo {
            json["undone"] = undone(&outline, self.sees_values).into();
        }
        if !borders.is_empty() {
            json["requests"] = (borders.len() + 1).into();
        }
        let mut names = outline.tables;
        for (number, written) in (0..).zip(write.statements()) {
            if budget.bytes == 0 {
                budget.is_exceeded = true;
                break;
            }
            for class in sql::statements(&written.sql[..written.sql.floor_char_boundary(budget.bytes)]).map(classify) {
                if let Class::Write(_, Some(name)) = class
                    && !names.contains(&name)
                {
                    budget.take(name.len());
                    names.push(name);
                }
            }
            let mut statement = self.statement(&written, &mut budget);
            if !borders.is_empty() {
                statement["request"] = (borders.partition_point(|before| *before <= number) + 1).into();
            }
            statements.push(statement);
        }
        if !names.is_empty() {
            json["tables"] = names.into();
        }
        if !statements.is_empty() {
            json["statements"] = statements.into();
        }
        if budget.is_exceeded {
            json["truncated"] = true.into();
        }
        (json, WRITE_BYTES_MAX - budget.bytes + 200)
    }

    fn statement(&self, written: &Written<'_>, budget: &mut Budget) -> Value {
        if !self.sees_values {
            return json!({"sql": budget.text(&redact(&written.sql))});
        }
        let mut statement = json!({"sql": budget.text(&written.sql)});
        let mut named = Map::new();
        let mut values = Vec::new();
        for Parameter { name, value, .. } in written.parameters() {
            if budget.bytes == 0 {
                budget.is_exceeded = true;
                break;
            }
            let value = match value {
                None => Value::Null,
                Some(command::Value::Integer(integer)) => integer.into(),
                Some(command::Value::Real(real)) if real.is_finite() => real.into(),
                // JSON has no infinity.
                Some(command::Value::Real(real)) => real.to_string().into(),
                Some(command::Value::Text(text)) => budget.text(&text).into(),
                Some(command::Value::Blob(blob)) => {
                    let limit = budget.bytes / 4 * 3;
                    budget.is_exceeded |= blob.len() > limit;
                    budget.text(&BASE64_STANDARD.encode(&blob[..blob.len().min(limit)])).into()
                }
            };
            budget.take(8);
            if name.is_empty() {
                values.push(value);
            } else {
                named.insert(name, value);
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

/// The bytes that a write may still take on the page.
struct Budget {
    bytes: usize,
    is_exceeded: bool,
}

impl Budget {
    fn take(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Truncates `text` to the remaining budget, charges it to the budget, and returns it.
    fn text(&mut self, text: &str) -> String {
        let fitting = &text[..text.floor_char_boundary(self.bytes)];
        self.is_exceeded |= fitting.len() < text.len();
        // The 8 bytes are for the quotes and the name of the JSON field.
        self.take(fitting.len() + 8);
        fitting.into()
    }
}
