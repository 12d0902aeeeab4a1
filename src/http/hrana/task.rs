//! Converts the Hrana requests of a pipeline into *tasks*, which the runner executes. In a task, each statement is a
//! classified *step*, and ids of stored SQL texts have been replaced by the texts.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::messages::{self, Condition, Error, Named, Request, Response, SqlRef, Statement};
use super::state::Stream;
use rqlite_base::sql::{self, Class, Pragma, classify};
use rqlite_db::command::Parameter;
use rqlite_db::stream_settings::StreamSettings;
use rqlite_store::query_log::QueryLog;

pub(crate) enum Task {
    /// Consecutive requests of the type `execute`.
    Execute(Vec<Step>),
    Batch(Vec<Step>),
    Sequence(Result<Arc<str>, Error>),
    Describe(Result<Arc<str>, Error>),
    GetAutocommit,
    Close,
    /// The response to a request that was handled during the conversion, because it doesn't depend on the statements
    /// before it.
    Done(Result<Response, Error>),
}

/// One statement.
pub(crate) struct Step {
    pub condition: Option<Condition>,
    /// An SQL text that contains exactly this one statement. If this is an error, the step fails with that error when
    /// it is due to run.
    text: Result<Arc<str>, Error>,
    /// The position of the statement in `text`.
    range: Range<usize>,
    pub class: Class,
    pub arguments: Vec<Parameter>,
    pub wanted: Wanted,
}

/// Which parts of a statement's result the client gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    Rows,
    /// Everything but the rows.
    Counts,
    /// Only whether the statement has failed.
    Nothing,
}

/// Converts the requests of a pipeline into tasks. `store_sql` and `close_sql` take effect on the stream right here.
pub(crate) fn tasks(stream: &mut Stream, requests: Vec<Request>) -> Vec<Task> {
    let mut tasks = Vec::new();
    let mut is_closed = false;
    for request in requests {
        let task = match request {
            _ if is_closed => Task::Done(Err(Error::new("STREAM_CLOSED", "the stream is closed"))),
            Request::Execute(statement) => {
                let step = Step::of(stream, None, statement);
                if let Some(Task::Execute(steps)) = tasks.last_mut() {
                    steps.push(step);
                    continue;
                }
                Task::Execute(vec![step])
            }
            Request::Batch(batch) => {
                let step = |step: messages::Step| Step::of(stream, step.condition, step.stmt);
                Task::Batch(batch.steps.0.into_iter().map(step).collect())
            }
            Request::Sequence(text) => Task::Sequence(stream.text(text)),
            Request::Describe(text) => Task::Describe(stream.text(text)),
            Request::StoreSql { sql_id, sql } => {
                Task::Done(stream.store_text(sql_id, sql).map(|()| Response::StoreSql))
            }
            Request::CloseSql { sql_id } => {
                stream.close_text(sql_id);
                Task::Done(Ok(Response::CloseSql))
            }
            Request::GetAutocommit => Task::GetAutocommit,
            Request::Close => {
                is_closed = true;
                Task::Close
            }
        };
        tasks.push(task);
    }
    tasks
}

/// Whether a request may write or commit, whatever the state of its stream.
pub(crate) fn may_write(request: &Request) -> bool {
    let may_write = |statement: &Statement| {
        let class = statement.sql.as_deref().map(classify);
        !matches!(class, Some(Class::Select | Class::Explain | Class::Empty | Class::Begin | Class::Rollback))
    };
    match request {
        Request::Execute(statement) => may_write(statement),
        Request::Batch(batch) => batch.steps.0.iter().any(|step| may_write(&step.stmt)),
        Request::Sequence(_) => true,
        _ => false,
    }
}

impl Task {
    /// Returns the classes of the statements that this task may run.
    pub(crate) fn classes(&self) -> impl Iterator<Item = Class> {
        let (steps, text) = match self {
            Task::Execute(steps) | Task::Batch(steps) => (&steps[..], ""),
            Task::Sequence(Ok(text)) => (&[][..], &**text),
            _ => (&[][..], ""),
        };
        steps.iter().map(|step| step.class.clone()).chain(sql::statements(text).map(classify))
    }
}

impl Step {
    fn of(stream: &Stream, condition: Option<Condition>, statement: Statement) -> Self {
        let Statement { sql, sql_id, args, named_args, want_rows } = statement;
        let named = named_args.map_or_else(Vec::new, |list| list.0);
        let mut text = stream.text(SqlRef { sql, sql_id });
        if named.iter().any(|argument| argument.name.is_empty()) {
            text = Err(Error::arguments("the name of an argument is empty"));
        }
        let by_position = args.into_iter().flat_map(|list| list.0).map(|value| Parameter {
            value: value.0,
            name: String::new(),
            is_spelled: false,
        });
        let by_name =
            named.into_iter().map(|Named { name, value }| Parameter { value: value.0, name, is_spelled: false });
        let wanted = if want_rows == Some(false) { Wanted::Counts } else { Wanted::Rows };
        Self { condition, arguments: by_position.chain(by_name).collect(), wanted, ..Self::new(text) }
    }

    /// Returns a step without a condition and without arguments. The client learns only whether the step has failed.
    pub(crate) fn new(text: Result<Arc<str>, Error>) -> Self {
        let mut range = 0..0;
        let text = text.and_then(|text| {
            let mut statements = sql::statements(&text);
            // Only the statement itself is run, without what follows it. As in `/db/request`, a comment or a semicolon
            // after the statement would replace the statement's result with an empty result.
            if let Some(first) = statements.next() {
                let start = first.as_ptr().addr() - text.as_ptr().addr();
                range = start..start + first.len();
            }
            match statements.next() {
                None => Ok(text.clone()),
                Some(_) => Err(Error::new("SQL_MANY_STATEMENTS", "only one statement may be sent at once")),
            }
        });
        let classified = text.and_then(|text| {
            let class = classify(&text);
            refuse_misleading(&class, &text).map(|()| (text, class))
        });
        let (text, class) =
            classified.map_or_else(|error| (Err(error), Class::Other), |(text, class)| (Ok(text), class));
        Self { condition: None, text, range, class, arguments: Vec::new(), wanted: Wanted::Nothing }
    }

    pub(crate) fn sql(&self) -> Result<&str, Error> {
        self.text.as_ref().map(|text| &text[self.range.clone()]).map_err(Error::clone)
    }

    /// Writes the statement, which has taken `time`, to the query log.
    pub(crate) fn log(&self, log: QueryLog, time: Duration) {
        if let Ok(sql) = self.sql() {
            log.log(sql, &self.arguments, time);
        }
    }

    /// Whether the SQL alone, without the schema, shows that the step only reads.
    pub(crate) fn is_plain_read(&self) -> bool {
        matches!(self.class, Class::Select | Class::Explain | Class::Empty)
    }

    /// Whether the step's condition is met. `succeeded` takes the index of an earlier step, and returns whether that
    /// step has succeeded, or `None` if it hasn't run.
    pub(crate) fn is_due(&self, succeeded: &impl Fn(usize) -> Option<bool>, is_autocommit: bool) -> bool {
        self.condition.as_ref().is_none_or(|condition| condition.is_met(succeeded, is_autocommit))
    }
}

/// Refuses a statement that would return a misleading result, because it would use the state of whichever connection it
/// runs on, instead of the state of the stream.
fn refuse_misleading(class: &Class, sql: &str) -> Result<(), Error> {
    let why = match class {
        Class::Explain if Pragma::named(sql).is_some_and(|(name, _)| StreamSettings::known(&name).is_some()) => {
            "send this pragma without EXPLAIN".into()
        }
        Class::Pragma(Pragma { name, .. }) if name == "data_version" => {
            "data_version can't tell a stream's own writes from those of others".into()
        }
        Class::Pragma(Pragma { name, value: Some(_) })
            if ["application_id", "user_version"].contains(&name.as_str()) && Pragma::is_for_temp(sql) =>
        {
            "a stream has no temporary database".into()
        }
        _ => {
            match Pragma::functions(sql).find(|name| name != "foreign_keys" && StreamSettings::known(name).is_some()) {
                Some(name) => format!("pragma_{name} doesn't know the stream; use PRAGMA {name}"),
                None => return Ok(()),
            }
        }
    };
    Err(Error::refused(&why))
}

impl Condition {
    fn is_met(&self, succeeded: &impl Fn(usize) -> Option<bool>, is_autocommit: bool) -> bool {
        let is_met = |condition: &Condition| condition.is_met(succeeded, is_autocommit);
        match self {
            Condition::Ok { step } => succeeded(*step) == Some(true),
            Condition::Error { step } => succeeded(*step) == Some(false),
            Condition::Not { cond } => !is_met(cond),
            Condition::And { conds } => conds.iter().all(is_met),
            Condition::Or { conds } => conds.iter().any(is_met),
            Condition::IsAutocommit => is_autocommit,
        }
    }
}
