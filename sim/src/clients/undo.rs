//! A client that undoes writes, and rolls tables or the whole database back, while others go on writing.

use std::ops::Range;
use std::time::Duration;

use generator::{Kind, NUMBER};
use rqlite::world::Event;
use tokio::time::sleep;

use super::http::Client;
use super::writes;
use crate::checks::operations::{Answer, Index, Operations, Target, Work};
use crate::cluster::shared::{Phase, Shared};
use crate::database::execute::statement;
use crate::database::generated;
use crate::database::ops::{OpId, append};
use crate::plan::workload::Workload;
use crate::random::Random;

/// Sends undo requests (`/db/restore`) until the chaos phase ends. The run waits for this task like for any other
/// client.
pub async fn run(mut client: Client, mut random: Random, workload: Workload, shared: &Shared) {
    let mut tables = generated::schema(&workload).expect("this client comes with a schema").tables;
    tables.retain(|table| matches!(table.kind, Kind::Ordinary { .. }));
    shared.wait_for(Phase::Chaos).await;
    while shared.phase() == Phase::Chaos {
        sleep(Duration::from_millis(random.between(100, 1_500))).await;
        if random.chance(1, 4) {
            undo_contested(&mut client, &mut random, shared).await;
            continue;
        }
        let Some((op, name)) = mistake(shared.history().operations(), &mut random) else { continue };
        let before = shared.history().operations().index_of[&op] - 1;
        let sent = shared.history().baseline();
        let (target, parameters) = match random.below(16) {
            0 if shared.history().may_replace_data() => (Target::Database(before), format!("at=recent/{before}")),
            1..4 => {
                let table = &tables[random.below(tables.len() as u64) as usize].name;
                let encoded: String = table.bytes().map(|byte| format!("%{byte:02x}")).collect();
                (
                    Target::Table([before, sent.max(before)], table.clone()),
                    format!("at=recent/{before}&table={encoded}&partial"),
                )
            }
            4..8 => (Target::Write(op, sent), format!("write={name}")),
            _ => (Target::Write(op, sent), format!("write={name}&partial")),
        };
        client.switch_to(random.below(client.servers() as u64) as usize);
        // A user may send the same request twice. The second undo of a write must then find nothing left to do.
        let first = restore(&mut client, target.clone(), &parameters, shared).await;
        if random.chance(1, 4) {
            let second = restore(&mut client, target.clone(), &parameters, shared).await;
            let mut history = shared.history();
            if let (Some(first), Some(second), Target::Write(..)) = (first, second, target)
                && is_quiet(history.operations(), first + 1..second)
            {
                history.record_violation(format!("undo: {parameters} has written twice, at {first} and {second}"));
            }
        }
    }
    shared.finish_client();
}

/// Undoes an update of several rows, of which a later write changes one again. That write comes before the undo, or
/// while the undo is being planned. The generator's writes seldom meet in the same value.
async fn undo_contested(client: &mut Client, random: &mut Random, shared: &Shared) -> Option<()> {
    let create = format!(r#"CREATE TABLE IF NOT EXISTS "contested"(k TEXT PRIMARY KEY, a, b, c, {NUMBER})"#);
    let fill = format!(r#"INSERT OR IGNORE INTO "contested"(k, {NUMBER}) VALUES ('one', 1), ('two', 2)"#);
    let update = |columns: &str, rows: &str| {
        format!(
            r#"UPDATE "contested" SET {} WHERE {rows}"#,
            columns.replace('?', &shared.history().next_id().to_string())
        )
    };
    write(client, &[create.as_str(), fill.as_str()], shared).await?;
    let (mistake, index) = write(client, &[&update("a = ?, b = ?", "TRUE")], shared).await?;

    let later = update(random.one_of(["a = ?", "c = ?", "a = ?, b = ?", "b = ?, c = ?"]), "k = 'one'");
    let [write_delay, undo_delay] = [100, 300].map(|most_ms| Duration::from_millis(random.below(most_ms)));
    let mut other = client.sibling();
    let writing = async {
        sleep(write_delay).await;
        write(&mut other, &[&later], shared).await
    };
    let undoing = async {
        sleep(undo_delay).await;
        let sent = shared.history().baseline();
        restore(client, Target::Write(mistake, sent), &format!("write={index}&partial"), shared).await
    };
    futures::join!(writing, undoing).0?;
    shared.history().reached.note(Event::ContestedUndo);
    Some(())
}

/// Runs statements in a transaction. Returns its operation and its index if it was applied.
async fn write(client: &mut Client, texts: &[&str], shared: &Shared) -> Option<(OpId, Index)> {
    let op = shared.history().next_id();
    let statements = [append(op)].into_iter().chain(texts.iter().map(|sql| statement(sql, vec![]))).collect();
    writes::execute(client, statements, true, Duration::from_secs(5), shared).await?;
    Some((op, *shared.history().operations().index_of.get(&op)?))
}

/// Whether none of the entries at `indexes` has changed the tables of the generated schema.
fn is_quiet(operations: &Operations, indexes: Range<Index>) -> bool {
    let is_other = |op: &OpId| match &operations.by_id[op].work {
        Work::Execute { statements, .. } | Work::Stream { statements, .. } => !generated::is_write(statements),
        _ => false,
    };
    operations.changes.range(indexes.clone()).next().is_none()
        && operations.by_index.range(indexes).flat_map(|(_, ops)| ops).all(is_other)
}

/// Chooses a write to undo: one of the most recent operations on the tables of the generated schema. Returns the
/// operation, and its name for the parameter `write`.
fn mistake(operations: &Operations, random: &mut Random) -> Option<(OpId, String)> {
    let is_mistake = |op: &&OpId| match &operations.by_id[op].work {
        Work::Execute { statements, .. } | Work::Stream { statements, .. } => generated::is_write(statements),
        work => matches!(work, Work::Undo(Target::Write(..))),
    };
    let back = random.one_of([1, 1, 3, 10]);
    let op = *operations.by_index.values().flatten().rev().filter(is_mistake).nth(random.below(back) as usize)?;
    let index = operations.index_of[&op];
    let shared = &operations.by_index[&index];
    // If several requests share the entry, the name needs the request's number within the entry. Sometimes leave the
    // number out, in which case the server has to refuse the undo.
    if shared.len() == 1 || random.chance(1, 4) {
        return Some((op, index.to_string()));
    }
    Some((op, format!("{index}.{}", shared.iter().position(|other| *other == op)? + 1)))
}

/// Sends an undo request, and records its outcome. Returns its index if it has written something and is complete.
async fn restore(client: &mut Client, target: Target, parameters: &str, shared: &Shared) -> Option<Index> {
    let event = match target {
        Target::Write(..) => Event::WriteUndone,
        Target::Table(..) => Event::TableUndone,
        Target::Database(_) => Event::DatabaseUndone,
    };
    shared.history().reached.note(Event::TimeTravelRequested);
    let op = shared.history().call(Work::Undo(target));
    let answer =
        client.post(&format!("/db/restore?{parameters}&timeout=5s"), "", Duration::from_secs(10)).await.ok()?;
    shared.trace.line(format_args!("undo {op} {:?}", answer.text()));
    let mut history = shared.history();
    match answer.json().filter(|parsed| answer.status == 200 && parsed["complete"].is_boolean()) {
        Some(parsed) => {
            let index = parsed["index"].as_u64();
            history.reached.add(event, index.is_some().into());
            history.reached.add(Event::UndoLeftRows, (parsed["complete"] == false).into());
            if !parameters.ends_with("&partial") && parsed["complete"] == false {
                history.record_violation(format!("undo: {parameters} was done in part: {parsed}"));
            }
            let is_complete = parsed["complete"] == true;
            history.end_undo(op, Answer { index, results: vec![parsed] });
            return index.filter(|_| is_complete);
        }
        None if answer.status == 400 => {
            history.reached.note(Event::UndoRefused);
            history.refuse(op);
        }
        None => {}
    }
    None
}
