//! Writes with SQL statements, and what their answers mean.

use std::time::Duration;

use bytes::Bytes;
use generator::Schema;
use rqlite::world::Event;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::http::{Answer, CallOptions, Client, Disconnect, Reply};
use crate::checks::history::History;
use crate::checks::invariants::forwarding;
use crate::checks::operations::{self, Claim, Seen, Work};
use crate::cluster::shared::{Phase, Shared};
use crate::database::execute::{Statement, statement};
use crate::database::ops::{self, OpId};
use crate::database::{generated, schema};
use crate::plan::workload::Workload;
use crate::random::Random;

/// How long most clients wait for an answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The shortest heartbeat timeout of any run. A leader that has lost its quorum must not give up a pending write sooner
/// than this.
const PATIENCE_MIN: Duration = Duration::from_millis(600);
const GIVEN_UP: Event = Event::WritePendingAtLeaseExpiry;

/// Creates the schema. Returns whether there was an answer.
pub async fn create_schema(client: &mut Client, workload: &Workload, shared: &Shared) -> bool {
    let statements =
        schema::create(shared.history().next_id(), workload.filler_bytes, generated::schema(workload).as_ref());
    execute(client, statements, true, Duration::from_secs(2), shared).await.is_some()
}

/// Sends a random write. Returns whether there was an answer.
pub async fn write(client: &mut Client, random: &mut Random, options: &Workload, shared: &Shared) -> bool {
    let op = shared.history().next_id();
    if random.chance(1, 30) {
        return execute(client, schema::long(op, random), false, CALL_TIMEOUT, shared).await.is_some();
    }
    let (mut statements, transaction) = schema::write(op, random, options.value_bytes);
    // The server lets requests share a transaction only if they have no transaction of their own. Only there could
    // SQLite's counters leak from one request to another.
    if options.are_counted && !transaction {
        statements.insert(1, schema::count(op));
    }
    // Now and then a client gives up early.
    let timeout = if random.chance(1, 20) { Duration::from_millis(random.below(30)) } else { CALL_TIMEOUT };
    if random.chance(1, 40) {
        send_truncated(client, random, statements, transaction, shared).await;
        return true;
    }
    match random.below(8) {
        // Queue only writes without a transaction. A client isn't told if a queued transaction fails, so the history
        // would count it as acknowledged.
        kind if !transaction && (kind == 0 || options.are_queued) => {
            let statements = if options.queue_is_transaction { schema::changes(op, random, 100) } else { statements };
            queue(client, statements, timeout, shared).await
        }
        1 => request(client, statements, transaction, timeout, shared).await,
        _ => {
            let more = if options.limits_forwarding { "&timeout=3s" } else { "" };
            execute_with(more, client, statements, transaction, timeout, shared).await.is_some()
        }
    }
}

/// Sends writes that the generator has made. Returns whether there was an answer.
pub async fn generated(
    client: &mut Client,
    application: &Schema,
    random: &mut Random,
    options: &Workload,
    shared: &Shared,
) -> bool {
    let mut write = || generated::writes(shared.history().next_id(), application, random);
    shared.history().reached.note(Event::GeneratedWrite);
    let statements = write();
    let kind = shared.history().next_id() % 6;
    match kind {
        // Queue two writes, so that they share an entry unless the queue's settings prevent it.
        0 if !options.queue_is_transaction => {
            push(client, statements, false, CALL_TIMEOUT, shared).await;
            push(client, write(), true, CALL_TIMEOUT, shared).await.is_some()
        }
        kind => execute(client, statements, kind < 3, CALL_TIMEOUT, shared).await.is_some(),
    }
}

/// Sends only a part of a write's body, and disconnects. The node must not execute the write, even if the part that
/// arrived is valid.
async fn send_truncated(
    client: &mut Client,
    random: &mut Random,
    statements: Vec<Statement>,
    transaction: bool,
    shared: &Shared,
) {
    let body = body(&statements);
    let sent = random.below(body.len() as u64) as usize;
    let path = if random.chance(1, 3) { "/db/execute?queue&wait".into() } else { path("/db/execute", transaction) };
    let id = shared.history().call(Work::Execute { statements, transaction });
    shared.history().deny(id);
    let body_delay = Duration::from_millis(random.below(300));
    let call_options =
        CallOptions::new(CALL_TIMEOUT).delaying_body(body_delay).disconnecting(Disconnect::Sending(sent));
    let result = client.post(&path, body, call_options).await;
    let mut history = shared.history();
    history.reached.note(Event::WriteClientVanished);
    if result.is_ok_and(|answer| answer.status == 200 && answer.body.starts_with(b"{\"results\":[{")) {
        history
            .record_violation(format!("refused: operation {id} was answered, but only {sent} bytes of it were sent"));
    }
}

/// Sends a queued write, and usually waits until it is written. Returns whether the node accepted it.
async fn queue(client: &mut Client, statements: Vec<Statement>, timeout: Duration, shared: &Shared) -> bool {
    let waits = !shared.history().next_id().is_multiple_of(4);
    push(client, statements, waits, timeout, shared).await.is_some()
}

/// Sends a queued write. If `waits` is set, also waits until it is written. Returns the number of the operation if the
/// node accepted it.
pub async fn push(
    client: &mut Client,
    statements: Vec<Statement>,
    waits: bool,
    timeout: Duration,
    shared: &Shared,
) -> Option<OpId> {
    let body = body(&statements);
    let path = format!("/db/execute?queue{}&timeout={}ms", if waits { "&wait" } else { "" }, timeout.as_millis());
    let id = shared.history().call(Work::Execute { statements, transaction: false });
    let result = client.post(&path, body, timeout).await;
    let mut history = shared.history();
    // Status 200 alone is not enough: a node whose database isn't open yet reports that error with status 200 too.
    let is_queued = |answer: &Answer| answer.text().contains("sequence_number");
    match result {
        Ok(answer) if answer.status == 200 && is_queued(&answer) && !waits => {
            // Without `wait`, the answer doesn't promise that the write will be applied, so its outcome stays unknown.
            history.reached.note(Event::WriteQueuedWithoutWait);
            Some(id)
        }
        Ok(answer) if answer.status == 200 && is_queued(&answer) => {
            history.reached.note(Event::WriteQueued);
            history.acknowledge(id, None);
            Some(id)
        }
        Ok(answer) if is_refusal(&answer) => {
            history.deny(id);
            None
        }
        _ => {
            note_unknown(&mut history, timeout);
            None
        }
    }
}

/// Sends queued writes to the leader until the chaos phase ends, always several at once, so that its queue nearly
/// always has a batch in flight. A leader that loses its quorum then has a batch with an unknown outcome.
pub async fn stream(client: &mut Client, random: &mut Random, shared: &Shared) {
    while shared.phase() == Phase::Chaos {
        let leader = shared.history().leader().filter(|leader| client.knows(leader)).map(str::to_string);
        leader.iter().for_each(|leader| client.switch_to_machine(leader));
        let count = random.between(2, 8);
        for number in 1..=count {
            let op = shared.history().next_id();
            let is_last = number == count;
            let pushed = push(client, vec![ops::append(op)], is_last, CALL_TIMEOUT, shared).await;
            shared.history().reached.note(Event::Call);
            if pushed.is_none() {
                tokio::time::sleep(Duration::from_millis(random.between(50, 250))).await;
                break;
            }
        }
        tokio::time::sleep(Duration::from_millis(random.below(100))).await;
    }
}

/// Sends an operation to /db/request, followed in the same request by a read of the resulting state.
async fn request(
    client: &mut Client,
    statements: Vec<Statement>,
    transaction: bool,
    timeout: Duration,
    shared: &Shared,
) -> bool {
    let mut with_read = statements.clone();
    with_read.push(statement(ops::MARK, vec![]));
    let body = body(&with_read);
    let count = with_read.len();
    let id = shared.history().call(Work::Execute { statements, transaction });
    let baseline = shared.history().baseline();
    let result = client.post(&path("/db/request", transaction), body, timeout).await;
    let Some(results) = record_reply(id, transaction, result, timeout, shared) else { return false };
    if let Some(read) = results.get(count - 1) {
        let mut history = shared.history();
        history.reached.note(Event::WriteWithRead);
        match ops::mark_in(&read["values"][0]) {
            Some(mark) => history.read("request", baseline, mark),
            None => history.record_violation(format!("reads: the read in a request was answered {read}")),
        }
    }
    true
}

fn path(endpoint: &str, transaction: bool) -> String {
    format!("{endpoint}?raft_index{}", if transaction { "&transaction" } else { "" })
}

pub fn body(statements: &[Statement]) -> Bytes {
    let statement = |statement: &Statement| {
        let mut parts = vec![json!(statement.sql)];
        parts.extend(statement.parameters.iter().cloned());
        json!(parts)
    };
    statements.iter().map(statement).collect::<Value>().to_string().into()
}

/// Sends an operation to /db/execute. Returns its results if it was answered.
pub async fn execute(
    client: &mut Client,
    statements: Vec<Statement>,
    transaction: bool,
    timeout: Duration,
    shared: &Shared,
) -> Option<Vec<Value>> {
    execute_with("", client, statements, transaction, timeout, shared).await
}

/// Like [`execute`], with `more` at the end of the query string.
async fn execute_with(
    more: &str,
    client: &mut Client,
    statements: Vec<Statement>,
    transaction: bool,
    timeout: Duration,
    shared: &Shared,
) -> Option<Vec<Value>> {
    let body = body(&statements);
    let is_limited = statements.iter().any(|statement| statement.sql == schema::LONG);
    let id = shared.history().call(Work::Execute { statements, transaction });
    let mut path = path("/db/execute", transaction) + more;
    if is_limited {
        path += "&db_timeout=2ms";
    }
    let wants_redirect = client.servers() > 1 && id.is_multiple_of(4);
    if wants_redirect {
        path += "&redirect";
    }
    let mut node = client.server().to_string();
    let term = shared.history().term(client.server());
    // Some clients send the body later than the headers, or send slowly.
    let call_options = match id % 16 {
        3 => CallOptions::new(timeout).delaying_body(Duration::from_millis(id % 900)),
        7 => CallOptions::new(timeout).slow(Duration::from_millis(id % 40)),
        _ => CallOptions::new(timeout),
    };
    let events = || [Event::TermWithLeader, GIVEN_UP].map(|event| shared.history().reached.count(event));
    let began = Instant::now();
    let before = events();
    let mut result = client.post(&path, body.clone(), call_options).await;
    let is_early = began.elapsed() < PATIENCE_MIN && events()[0] == before[0] && events()[1] > before[1];
    if is_early && result.as_ref().is_ok_and(|answer| answer.text().contains("leadership lost")) {
        shared.history().record_violation(format!("answers: operation {id} is given up before anybody can be elected"));
    }
    if let Ok(Answer { status: 301, location, .. }) = &result {
        // A node that redirects has done nothing, so the client can safely resend the write to the leader.
        let leader = shared.history().redirect(location.as_deref().unwrap_or_default(), term)?;
        if client.knows(&leader) {
            client.switch_to_machine(&leader);
            node = leader;
        } else {
            path = path.replace("&redirect", "");
        }
        result = client.post(&path, body, timeout).await;
    }
    if let Ok(answer) = &result
        && let Some(index) =
            answer.json().filter(|parsed| parsed["error"].is_null()).and_then(|parsed| parsed["raft_index"].as_u64())
    {
        let mut history = shared.history();
        let has_proposed = history.proposers(index).any(|proposer| *proposer == node);
        let checked = forwarding::check(&node, has_proposed, answer.is_forwarded, path.contains("&redirect"));
        history.check("forwarding: only the leader runs a write", checked);
        history.reached.add(Event::ForwardingChecked, answer.is_forwarded.into());
    }
    record_reply(id, transaction, result, timeout, shared)
}

fn note_unknown(history: &mut History, timeout: Duration) {
    history.reached.note(Event::WriteUnknown);
    if timeout >= CALL_TIMEOUT {
        history.reached.note(Event::WriteUnknownToPatientClient);
    }
}

/// Whether the answer promises that nothing was written, and that nothing will be. After such an answer, a client may
/// safely resend the write.
///
/// Source: `docs/guide/clusters.md#what-is-promised`.
fn is_refusal(answer: &Answer) -> bool {
    let refusals: [(u16, &[u8]); 8] = [
        // A second redirect: the node to which the client was redirected has lost its leadership meanwhile.
        (301, b""),
        (503, b"leader not found"),
        // A client that asked for a redirect gets this error with status 500 instead of 503.
        (500, b"leader not found"),
        (503, b"too busy"),
        (503, b"store not open"),
        (503, b"store not ready"),
        (507, b"insufficient disk space"),
        (200, br#"{"results":[],"error":"timed out enqueuing operation""#),
    ];
    refusals.iter().any(|(status, text)| answer.status == *status && answer.body.starts_with(text))
}

/// Records what an answer says about an operation. Returns the operation's results if it was answered.
fn record_reply(id: OpId, transaction: bool, result: Reply, timeout: Duration, shared: &Shared) -> Option<Vec<Value>> {
    let mut history = shared.history();
    if let Ok(answer) = &result
        && is_refusal(answer)
    {
        match answer.status {
            503 if answer.body.starts_with(b"leader") => history.reached.note(Event::WriteRefusedWithoutLeader),
            507 => history.reached.note(Event::WriteRefusedForSpace),
            _ => {}
        }
        history.deny(id);
        return None;
    }
    let parsed = result.ok().filter(|answer| answer.status == 200).and_then(|answer| answer.json());
    let results = parsed.as_ref().and_then(|parsed| parsed["results"].as_array()).filter(|results| !results.is_empty());
    let Some(results) = results else {
        note_unknown(&mut history, timeout);
        return None;
    };
    let index = parsed.as_ref().and_then(|parsed| parsed["raft_index"].as_u64());
    if results.iter().any(|result| result["error"] == schema::TIMEOUT) {
        history.reached.note(Event::WriteTimedOut);
    }
    history.answer(id, operations::Answer { index, results: results.clone() });
    // Without a transaction, only the first statement decides the outcome, because it appends the operation to `ops`.
    let failed = |result: &Value| result.get("error").is_some();
    let is_refused = if transaction { results.iter().any(failed) } else { failed(&results[0]) };
    if is_refused {
        history.reached.note(Event::WriteRefused);
        // A failed transaction leaves no row in `ops`, so only the index in its answer tells its position in the log.
        // The model checks its results at that index.
        if let (Some(index), Work::Execute { statements, .. }) = (index, &history.operations().by_id[&id].work) {
            let statements =
                statements.iter().take(results.iter().position(failed).unwrap_or(0) + 1).cloned().collect();
            let seen = Seen::Results { statements, foreign_keys: None, results: results.clone() };
            history.claim(Claim {
                what: format!("answers: that of operation {id}"),
                indexes: index..=index,
                mark: None,
                seen,
            });
        }
        history.refuse(id);
    } else {
        history.reached.note(Event::Write);
        history.acknowledge(id, index);
    }
    Some(results.clone())
}
