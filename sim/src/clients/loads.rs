//! Loads of database files and of SQL text, both valid and invalid.

use std::time::Duration;

use bytes::Bytes;
use rqlite::world::Event;

use super::http::{Answer, CallOptions, Client, Disconnect};
use crate::checks::operations::Work;
use crate::cluster::shared::Shared;
use crate::database::images;
use crate::database::schema;
use crate::plan::workload::{WRITES, Workload};
use crate::random::Random;

const TIMEOUT: Duration = Duration::from_secs(15);

/// Loads a valid file, or boots from it. Returns whether there was an answer.
pub async fn load(client: &mut Client, random: &mut Random, workload: &Workload, shared: &Shared) -> bool {
    if random.chance(1, 8) {
        disconnect_during_load(client, random, shared).await;
        return true;
    }
    let image = images::good(shared.history().next_id(), random, workload, &shared.scratch);
    // A load goes through the log, a boot doesn't. Both replace the whole database.
    let is_boot = random.chance(1, 4);
    let (path, done) = if is_boot { ("/boot", "") } else { ("/db/load", r#"{"results":[]}"#) };
    let id = shared.history().call(Work::Load { file: image.file.clone(), hash: image.hash, is_boot });
    let pause = Duration::from_millis(if random.chance(1, 8) { random.below(50) } else { 0 });
    let result = client.post(path, image.file, CallOptions::new(TIMEOUT).slow(pause)).await;
    let mut history = shared.history();
    match result {
        Ok(answer) if answer.status == 200 && answer.body == done => {
            history.reached.note(if done.is_empty() { Event::Boot } else { Event::Load });
            history.acknowledge(id, None);
            true
        }
        Ok(answer) if is_certain_refusal(&answer) => {
            history.reached.note(Event::LoadRefused);
            if answer.body.starts_with(b"load already in progress") {
                history.reached.note(Event::LoadAlreadyInProgress);
            }
            history.refuse(id);
            true
        }
        Ok(answer) if answer.status == 400 => {
            let text = answer.text();
            history.record_violation(format!("loads: the good file of operation {id} was refused: {text}"));
            false
        }
        _ => {
            history.reached.note(Event::LoadUnknown);
            false
        }
    }
}

/// Sends two loads at the same time. The cluster allows only one load to be in progress.
pub async fn two_loads(clients: [&mut Client; 2], random: &mut Random, workload: &Workload, shared: &Shared) -> bool {
    let [first, second] = clients;
    let mut of_first = random.fork("first");
    let mut of_second = random.fork("second");
    let both = (load(first, &mut of_first, workload, shared), load(second, &mut of_second, workload, shared));
    let (first, second) = futures::join!(both.0, both.1);
    // `fork` doesn't advance `random`: without this, the next two loads would be the same as these.
    random.next();
    first && second
}

/// Whether the answer promises that nothing was loaded, and that nothing will be.
///
/// Source: `docs/reference/backup-and-restore.md`.
fn is_certain_refusal(answer: &Answer) -> bool {
    let refusals: [(u16, &[u8]); 5] = [
        (503, b"not single-node"),
        (503, b"load already in progress"),
        (503, b"leader not found"),
        (503, b"not leader"),
        (500, b"insufficient disk space: need "),
    ];
    refusals.iter().any(|(status, text)| answer.status == *status && answer.body.starts_with(text))
}

/// Sends only a part of a valid file or SQL text, and disconnects. The node must not load that part, even if it is
/// valid by itself.
pub async fn disconnect_during_load(client: &mut Client, random: &mut Random, shared: &Shared) {
    let op = shared.history().next_id();
    let body: Bytes = if random.chance(1, 2) {
        schema::text(op, random, 100).text.into()
    } else {
        images::good(op, random, &WRITES, &shared.scratch).file
    };
    shared.history().call(Work::BadLoad);
    shared.history().deny(op);
    let sent = random.below(body.len() as u64) as usize;
    let length = body.len();
    let result =
        client.post("/db/load", body, CallOptions::new(TIMEOUT).disconnecting(Disconnect::Sending(sent))).await;
    let mut history = shared.history();
    history.reached.note(Event::LoadClientVanished);
    if let Ok(answer) = result
        && answer.status == 200
    {
        history.record_violation(format!("loads: the client sent only {sent} of {length} bytes, and they were loaded"));
    }
}

/// Loads SQL text, which must take effect as a whole or not at all. Returns whether the answer says what happened.
pub async fn text(client: &mut Client, random: &mut Random, value_bytes: u64, shared: &Shared) -> bool {
    let schema::Text { text, statements } = schema::text(shared.history().next_id(), random, value_bytes);
    let is_good = statements.is_some();
    let work = statements.map_or(Work::BadLoad, |statements| Work::Execute { statements, transaction: true });
    let id = shared.history().call(work);
    let result = client.post("/db/load", text, TIMEOUT).await;
    let mut history = shared.history();
    let Ok(answer) = result else {
        history.reached.note(Event::LoadUnknown);
        return false;
    };
    let parsed = answer.json().filter(|_| answer.status == 200);
    // An error without any results isn't about the SQL: it comes from a node whose database isn't open yet.
    match parsed.as_ref().and_then(|parsed| parsed["results"].get(0)) {
        Some(result) if result["error"].is_null() => {
            if is_good {
                history.reached.note(Event::SqlTextLoad);
                history.acknowledge(id, None);
            } else {
                history.record_violation(format!("loads: the bad text of operation {id} was loaded"));
            }
        }
        Some(_) => {
            history.reached.note(Event::SqlTextLoadRefused);
            history.refuse(id);
        }
        None if answer.status == 503 && is_certain_refusal(&answer) => history.deny(id),
        None if is_certain_refusal(&answer) => history.refuse(id),
        None => {
            history.reached.note(Event::LoadUnknown);
            return false;
        }
    }
    true
}

/// Loads an invalid file. Returns whether there was an answer about the file.
pub async fn bad_load(client: &mut Client, random: &mut Random, shared: &Shared) -> bool {
    let (bad, bytes) = images::bad(shared.history().next_id(), random, &shared.scratch);
    let id = shared.history().call(Work::BadLoad);
    let result = client.post("/db/load", bytes, TIMEOUT).await;
    let mut history = shared.history();
    let Ok(answer) = result else { return false };
    let text = answer.text();
    match answer.status {
        400 if text.starts_with("invalid SQLite data") => history.refuse(id),
        500..600 => return false,
        // A node whose database isn't open yet doesn't check the file.
        200 if text.contains("\"error\"") => return false,
        status => {
            history.record_violation(format!("loads: {bad:?} of operation {id} was answered {status} {text:?}"));
        }
    }
    history.reached.note(Event::GarbageLoadRefused);
    true
}
