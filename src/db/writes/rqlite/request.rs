//! A request from rqlite's log.

use std::time::Duration;

use bytes::Bytes;

use super::release::Stamp;
use crate::command::Parameter;
use rqlite_base::sql::{Class, classify, statements, words};

/// The first words of the statements that rqlite logs for its own maintenance. They read neither a clock nor a random
/// number.
const MAINTENANCE: [&str; 3] = ["ANALYZE", "PRAGMA", "VACUUM"];

/// A request to `/db/execute` or `/db/request`, or an SQL text for `/db/load`.
#[derive(Debug, Default)]
pub struct Request {
    pub texts: Vec<Text>,
    pub is_transaction: bool,
    /// The request is for `/db/request`.
    pub may_read: bool,
    /// Whether an error ends the request, and rolls back any transaction that the request's SQL has begun.
    pub rolls_back: bool,
    /// The timeout for each of the `texts`. Zero means no timeout.
    pub timeout: Duration,
    /// The seed of the request's random numbers. `None`: rqlite drew numbers that the log doesn't have.
    pub seed: Option<Bytes>,
    pub stamp: Stamp,
}

/// One or more statements.
#[derive(Debug, Default)]
pub struct Text {
    pub sql: Bytes,
    pub parameters: Vec<Parameter>,
    /// The log says that the text runs as a query, because it has RETURNING.
    pub is_query: bool,
    /// The time that the text sees, in milliseconds since 1970. `None`: rqlite read its clock.
    pub time_ms: Option<u64>,
}

impl Request {
    /// Splits the request into the smallest requests that have the same effect when they run in order. A request with a
    /// seed stays whole, because its texts share one stream of random numbers.
    pub fn split(self) -> Vec<Self> {
        if self.is_transaction || self.rolls_back || self.seed.is_some() {
            return vec![self];
        }
        let Self { texts, may_read, timeout, stamp, .. } = self;
        texts.into_iter().map(|text| Self { texts: vec![text], may_read, timeout, stamp, ..Self::default() }).collect()
    }

    /// Whether the log has every time and every random number that SQLite can have given to this request.
    pub fn is_exact(&self) -> bool {
        let is_maintenance = |statement: &str| {
            words(statement).next().is_some_and(|first| MAINTENANCE.iter().any(|word| first.is(word)))
        };
        self.texts.iter().all(|text| {
            (self.seed.is_some() && text.time_ms.is_some())
                || statements(&String::from_utf8_lossy(&text.sql)).all(is_maintenance)
        })
    }

    /// Returns an upper bound on the number of transactions that the request can have committed. The bound holds for
    /// any content of the database, and whichever statements have failed.
    pub fn commits_max(&self) -> u64 {
        let mut count = 0;
        let mut is_one = self.is_transaction;
        for text in &self.texts {
            for statement in statements(&String::from_utf8_lossy(&text.sql)) {
                match classify(statement) {
                    Class::Empty | Class::Select | Class::Explain => {}
                    Class::Write(..) => count += 1,
                    _ => {
                        count += 1;
                        is_one = false;
                    }
                }
            }
        }
        if is_one { count.min(1) } else { count }
    }
}
