//! Time travel: queries and backups of earlier states, from a node's recent past or from the log archive.

use std::time::Duration;

use rqlite::go::time::rfc3339;
use rqlite::world::{Clock, Event, UnixTime};
use tokio::time::sleep;

use super::http::Client;
use super::reads;
use crate::checks::clocks;
use crate::checks::operations::{Claim, Index};
use crate::cluster::shared::{Phase, Shared};
use crate::database::backup_form::Form;
use crate::database::execute::statement;
use crate::database::generated;
use crate::database::ops::{MARK, OpId};
use crate::plan::options::Options;
use crate::random::Random;
use crate::world::clock::{SimClock, elapsed};

/// Pause before and after the client reads the clock. Entries have their times in whole milliseconds, so without the
/// pause, an entry could have the same time as that reading.
const MARGIN: Duration = Duration::from_millis(3);

/// A wall time, the highest index that clients had seen before that time, and the first operation that was sent after
/// it.
struct Moment(Duration, Index, OpId);

/// Asks for the state at random indexes and times until the chaos phase ends. A node may refuse such a request, but any
/// data that it returns must be correct.
pub async fn travel(mut client: Client, mut random: Random, options: &Options, shared: &Shared) {
    let application = generated::schema(&options.workload);
    let clock = SimClock::new(options.clock_offset_ms, options.clock_drift_ms);
    shared.wait_for(Phase::Chaos).await;
    let mut moments = Vec::new();
    while shared.phase() == Phase::Chaos {
        sleep(Duration::from_millis(random.between(300, 3_000))).await;
        let last = shared.history().baseline();
        sleep(MARGIN).await;
        let now = Duration::from_millis(clock.unix_now().as_millis() as u64);
        sleep(MARGIN).await;
        if last == 0 {
            continue;
        }
        moments.push(Moment(now, last, shared.history().next_id()));
        client.switch_to(random.below(client.servers() as u64) as usize);
        let back = if random.chance(1, 2) { 20 } else { last };
        let index = last.saturating_sub(random.below(back + 1)).max(moments[0].1);
        let query =
            application.as_ref().map_or(statement(MARK, vec![]), |schema| generated::query(schema, &mut random));
        shared.history().reached.note(Event::TimeTravelRequested);
        match random.below(3) {
            0 => back_up(&mut client, Form::draw(&mut random), index, shared).await,
            1 => {
                let Some(result) = reads::rows(&mut client, &format!("at=recent/{index}&timeout=5s"), &query).await
                else {
                    continue;
                };
                shared.history().reached.note(Event::TimeTravelQuery);
                shared.history().claim(Claim::of_query("past: a query".into(), index..=index, query, result));
            }
            _ => {
                let Moment(time, first, later) = moments[random.below(moments.len() as u64) as usize];
                let at = format!("at={}&timeout=5s", rfc3339(Some(UnixTime::after_epoch(time))));
                let Some(result) = reads::rows(&mut client, &at, &query).await else { continue };
                let mut history = shared.history();
                let end = history.operations().index_of.range(later..).map(|(_, index)| index - 1).min();
                // An entry gets its time from the leader's clock. If that was wrong, the client can't tell which
                // entries come before `time`.
                let is_excused = clocks::may_mislead(&history, client.server(), elapsed());
                if history.reached.tally("past: a query by time", is_excused) {
                    history.reached.note(Event::TimeTravelQueryByTime);
                    let indexes = first..=end.unwrap_or(history.operations().applied());
                    history.claim(Claim::of_query(format!("past: a query with {at}"), indexes, query, result));
                }
            }
        }
    }
}

async fn back_up(client: &mut Client, form: Form, index: Index, shared: &Shared) {
    let answer = client.get(&format!("{}&at=recent/{index}&timeout=5s", form.path()), Duration::from_secs(8)).await;
    if let Some(answer) = answer.as_ref().ok().filter(|answer| answer.body.starts_with(b"parameter ")) {
        shared.history().record_violation(format!("past: a backup is refused: {}", answer.text()));
    }
    if let Some(answer) = answer.ok().filter(|answer| answer.status == 200) {
        shared.check_backup(None, form, Some(index), &answer.body);
        shared.history().reached.note(Event::TimeTravelReadFromNode);
    }
}
