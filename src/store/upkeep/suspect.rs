//! Handles *suspect* entries: log entries that were being applied when an earlier process of this node ended, and that
//! may have crashed it.
//!
//! At startup, the node logs which entry it was. If that has happened at least twice in a row, the node also waits,
//! with exponential backoff, before it applies the entry again. This avoids a tight crash loop. A healthy node that was
//! merely killed twice during a long entry loses one second.

use std::time::Duration;

use prost::Message;
use tokio::time::sleep;

use crate::StartupBlocker;
use rqlite_db::command::{Command, Kind};
use rqlite_raft::log::Log;
use rqlite_raft::machine::Suspect;
use rqlite_raft::types::{Entry, EntryPayload};

/// Longest wait before the entry is applied again.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// With this many bytes of memory, a node can apply any statement that the limits allow.
const MEMORY_ENOUGH: u64 = 2 << 30;

/// Number of characters of an entry's SQL that are shown.
const SQL_SHOWN: usize = 100;

/// Logs the suspected entries, and waits if at least two processes have ended there. Meanwhile `blocker` holds the
/// reason.
pub(crate) async fn report(log: &Log, suspect: Suspect, memory: u64, blocker: &StartupBlocker) {
    let (first, last) = suspect.entries();
    let times = match suspect.ends {
        1 => "the previous process ended".to_string(),
        ends => format!("the last {ends} processes ended"),
    };
    let text = if first == last {
        let entry = log.entry(first).await.ok().flatten();
        let what = entry.as_ref().map_or_else(String::new, |entry| format!(" ({})", describe(entry)));
        format!(
            "{times} while log entry {first}{what} was applied; this is harmless if somebody killed the process. If it \
             happens again, start all nodes with -skip-entry {first}; what the entry writes is then lost"
        )
    } else {
        format!(
            "{times} while one of the log entries {first} to {last} was applied; this is harmless if somebody killed \
             the process. They are now applied one by one, so that the next start can name the entry"
        )
    };
    let text = if memory < MEMORY_ENOUGH {
        format!(
            "{text}. Too little memory can be the reason, too: this node has {} MB, and an entry needs up to {} MB",
            memory >> 20,
            MEMORY_ENOUGH >> 20
        )
    } else {
        text
    };
    let wait = wait(suspect.ends);
    if wait.is_zero() {
        tracing::warn!("{text}");
        return;
    }
    tracing::error!("{text}; next attempt in {} s", wait.as_secs());
    blocker.set(Some(text));
    sleep(wait).await;
    blocker.set(None);
}

/// Returns how long to wait after `ends` processes in a row have ended during the same entries.
fn wait(ends: u64) -> Duration {
    match ends.checked_sub(2) {
        None => Duration::ZERO,
        Some(more) => Duration::from_secs(1 << more.min(16)).min(WAIT_MAX),
    }
}

/// Returns what an entry does: the beginning of its SQL, if it has any.
fn describe(entry: &Entry) -> String {
    let EntryPayload::Normal(payload) = &entry.payload else { return "no SQL".into() };
    match Command::decode(payload.0.clone()).ok().and_then(|command| command.kind) {
        Some(Kind::Execute(request) | Kind::Request(request)) => {
            beginning(request.statements.texts().next().unwrap_or_default(), request.statements.len())
        }
        Some(Kind::Transaction(transaction)) => {
            beginning(transaction.steps.first().map_or("", |step| &step.sql), transaction.steps.len())
        }
        Some(Kind::LoadCommit(_)) => "the end of a load".into(),
        _ => "no SQL".into(),
    }
}

/// Returns the beginning of `sql`, the first of `count` statements.
fn beginning(sql: &str, count: usize) -> String {
    let shown: String = sql.chars().take(SQL_SHOWN).collect();
    let more = if shown.len() < sql.len() { "…" } else { "" };
    match count {
        0 | 1 => format!("{shown}{more}"),
        count => format!("{shown}{more}, the first of {count} statements"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_db::command::{Execute, Statement};
    use rqlite_raft::convert::log_id;
    use rqlite_raft::types::Payload;

    #[test]
    fn waits_double() {
        assert_eq!([0, 1, 2, 3, 4, 10, 11, 1000].map(|ends| wait(ends).as_secs()), [0, 0, 1, 2, 4, 256, 300, 300]);
    }

    #[test]
    fn an_entry_is_known_by_its_sql() {
        let entry = |sqls: &[&str]| {
            let statement = |sql: &&str| Statement { sql: sql.to_string(), parameters: Vec::new() };
            let request = Execute { statements: sqls.iter().map(statement).collect(), transaction: false };
            let command = Command { kind: Some(Kind::Execute(request)), ..Command::default() };
            Entry { log_id: log_id(1, 7), payload: EntryPayload::Normal(Payload::from(&command)) }
        };
        assert_eq!(describe(&entry(&["DROP TABLE t"])), "DROP TABLE t");
        assert_eq!(describe(&entry(&["A", "B"])), "A, the first of 2 statements");
        assert_eq!(describe(&entry(&[&"é".repeat(101)])), format!("{}…", "é".repeat(100)));
        assert_eq!(describe(&Entry { log_id: log_id(1, 7), payload: EntryPayload::Blank }), "no SQL");
    }
}
