//! What a stream is asked, and what it answers.

use std::fmt;

use rusqlite::types::Value;

/// One HTTP request.
pub(super) struct Request {
    pub form: Form,
    pub statements: Vec<Statement>,
    /// Whether the stream is closed after the statements. The next request then opens a new stream.
    pub closes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// One `execute` for each statement. All of them run.
    Pipeline,
    /// The statements run if their conditions are met.
    Batch,
    /// One text, which runs up to its first error. That error is its only answer.
    Sequence,
}

#[derive(Clone, Debug)]
pub(super) struct Statement {
    pub sql: String,
    pub arguments: Arguments,
    pub condition: Option<Condition>,
    pub wants_rows: bool,
    /// Whether the text is sent with `store_sql`.
    pub is_stored: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Arguments {
    Positional(Vec<Value>),
    Named(Vec<(&'static str, Value)>),
}

#[derive(Clone, Debug)]
pub(super) enum Condition {
    Ok(usize),
    Error(usize),
    Not(Box<Condition>),
    And(Vec<Condition>),
    Or(Vec<Condition>),
    IsAutocommit,
}

#[derive(Debug, PartialEq)]
pub(super) struct Response {
    /// `None`: the statement hasn't run.
    pub answers: Vec<Option<Answer>>,
    pub is_autocommit: bool,
}

pub(super) type Answer = Result<Rows, Codes>;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Rows {
    pub columns: Vec<String>,
    pub rows: Vec<Vec<Value>>,
    pub affected: u64,
    /// 0 if the answer has none.
    pub last_rowid: i64,
}

/// The name of an error's primary code, and the name of its extended code if that differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Codes(pub String, pub Option<String>);

impl Request {
    pub(super) fn new(form: Form, statements: Vec<Statement>) -> Self {
        Self { form, statements, closes: false }
    }
}

impl Statement {
    pub(super) fn new(sql: impl Into<String>) -> Self {
        let arguments = Arguments::Positional(Vec::new());
        Self { sql: sql.into(), arguments, condition: None, wants_rows: true, is_stored: false }
    }

    pub(super) fn starts_with(&self, beginnings: &[&str]) -> bool {
        beginnings.iter().any(|beginning| self.sql.starts_with(beginning))
    }

    /// Whether it reports affected rows and the last rowid.
    pub(super) fn counts_rows(&self) -> bool {
        self.starts_with(&["INSERT", "REPLACE", "UPDATE", "DELETE"])
    }

    pub(super) fn writes(&self) -> bool {
        self.counts_rows() || self.starts_with(&["CREATE", "DROP", "ALTER", "PRAGMA user_version="])
    }

    pub(super) fn commits(&self) -> bool {
        self.starts_with(&["COMMIT", "END"])
    }
}

impl fmt::Display for Statement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(condition) = &self.condition {
            write!(f, "if {condition:?}: ")?;
        }
        write!(f, "{}", self.sql.replace('\n', "\\n"))?;
        match &self.arguments {
            Arguments::Positional(values) if values.is_empty() => {}
            arguments => write!(f, " {arguments:?}")?,
        }
        if self.wants_rows { Ok(()) } else { write!(f, " (without rows)") }
    }
}

impl Codes {
    pub(super) fn primary(name: &str) -> Self {
        Self(name.into(), None)
    }

    pub(super) fn is_busy(&self) -> bool {
        self.0 == "SQLITE_BUSY"
    }
}

pub(super) fn summary(answer: &Option<Answer>) -> String {
    match answer {
        None => "-".into(),
        Some(Ok(Rows { rows, affected, last_rowid, .. })) => {
            format!("{affected} affected, rowid {last_rowid}, {rows:?}")
        }
        Some(Err(Codes(primary, extended))) => extended.as_ref().unwrap_or(primary).clone(),
    }
}
