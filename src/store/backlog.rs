//! Keeps writes out of the log while the writer is far behind.
//!
//! An entry that is in the log has to be applied, whether its client still waits or not. The log takes entries much faster than the
//! writer can apply costly ones. Without a limit, ten seconds of overload could leave minutes of work behind, and every later write would
//! time out behind it. So a write waits *before* the log, in a [line](super::line), where it ends without a trace if its client leaves.
//!
//! The limit is a time, not a number of entries: thousands of small writes may be on their way at once, but only a few large ones.
//! There are two estimates of the time that the waiting entries will take, and the larger one counts:
//!
//! - The writer's recent average for an entry, times their number. This covers entries of every kind.
//! - The sum of what each write's [shape](costs) has cost before. This notices a burst of costly writes before the first one has run.

mod costs;

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::Error;
use super::line::{Line, Place};
use costs::Costs;
pub(crate) use costs::Shape;

/// How much work may wait in the log for the writer, beyond what is on its way to the other nodes.
const WORK_MAX: Duration = Duration::from_millis(200);

/// This many entries may always be in the log without being applied, so that the writer doesn't run dry.
const ENTRIES_MIN: u64 = 4;

/// How long a write waits at most. A single statement before it may take minutes.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// How often the first write in the line looks for room.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// What the writer has before it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Load {
    /// Entries in the log that aren't applied yet.
    pub entries: u64,
    /// How long the writer has lately needed for one entry.
    pub apply_time: Duration,
}

/// See the module documentation.
#[derive(Default)]
pub(crate) struct Backlog {
    line: Line,
    admitted: Mutex<Admitted>,
}

/// The writes that have an admission. Their entries may not have reached the log yet.
#[derive(Default)]
struct Admitted {
    count: u64,
    /// The predicted costs of writes whose clients have left, oldest first. Their entries are in the log nevertheless.
    abandoned: VecDeque<Duration>,
    /// The sum of the predicted costs of both kinds.
    work: Duration,
    costs: Costs,
}

impl Admitted {
    /// Forgets the abandoned writes that must have been applied, because only this many `entries` are left.
    fn forget_applied(&mut self, entries: u64) {
        while self.abandoned.len() as u64 > entries {
            self.work -= self.abandoned.pop_front().expect("there are more than none");
        }
    }
}

/// The right to propose one entry. It is kept until the entry is applied.
pub(crate) struct Admission<'a> {
    admitted: &'a Mutex<Admitted>,
    shape: Option<Shape>,
    predicted: Duration,
    is_finished: bool,
    /// `None`: the write didn't have to wait.
    place: Option<Place<'a>>,
}

impl Backlog {
    /// Waits until there is room for another entry. `commit_time` returns how long an entry takes to be committed.
    ///
    /// Errors: [`Error::EnqueueTimeout`]; the write was not done.
    pub(crate) async fn admit(
        &self,
        shape: Option<Shape>,
        load: impl Fn() -> Load,
        commit_time: impl Fn() -> Duration,
    ) -> Result<Admission<'_>, Error> {
        let has_room = || {
            let Load { entries, apply_time } = load();
            let mut admitted = self.admitted.lock();
            admitted.forget_applied(entries);
            let entries = entries.max(admitted.count);
            let work = apply_time.saturating_mul(u32::try_from(entries).unwrap_or(u32::MAX)).max(admitted.work);
            drop(admitted);
            entries < ENTRIES_MIN || work < WORK_MAX || work < WORK_MAX + commit_time()
        };
        if self.line.is_empty() && has_room() {
            return Ok(self.admission(shape));
        }
        let wait = async {
            let mut place = self.line.enter().await;
            while !has_room() {
                sleep(POLL_INTERVAL).await;
            }
            // The next write has to see this one.
            let mut admission = self.admission(shape);
            place.pass_on();
            admission.place = Some(place);
            admission
        };
        // Boxed, so that each write's future doesn't have to hold it.
        Box::pin(timeout(WAIT_MAX, wait)).await.map_err(|_| Error::EnqueueTimeout)
    }

    fn admission(&self, shape: Option<Shape>) -> Admission<'_> {
        let mut admitted = self.admitted.lock();
        let predicted = shape.map_or(Duration::ZERO, |shape| admitted.costs.predict(shape));
        admitted.count += 1;
        admitted.work += predicted;
        Admission { admitted: &self.admitted, shape, predicted, is_finished: false, place: None }
    }
}

impl Admission<'_> {
    /// Records how long the write's statements have run.
    pub(crate) fn record_cost(&self, cost: Duration) {
        if let Some(shape) = self.shape {
            self.admitted.lock().costs.record(shape, cost);
        }
    }

    /// Notes that the client gets an answer. An admission that is merely dropped tells the line that its client has given up.
    pub(crate) fn finish(mut self) {
        self.is_finished = true;
        if let Some(place) = self.place.take() {
            place.finish();
        }
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        let mut admitted = self.admitted.lock();
        admitted.count -= 1;
        if self.is_finished {
            admitted.work -= self.predicted;
        } else {
            admitted.abandoned.push_back(self.predicted);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Returns how many writes are admitted at once, up to 10,000.
    fn room(entries: u64, apply_us: u64, commit_ms: u64) -> usize {
        let backlog = Backlog::default();
        let load = Load { entries, apply_time: Duration::from_micros(apply_us) };
        let admit = || backlog.admit(None, || load, || Duration::from_millis(commit_ms)).now_or_never();
        std::iter::from_fn(admit).take(10_000).collect::<Vec<_>>().len()
    }

    #[tokio::test(start_paused = true)]
    async fn the_room_depends_on_the_cost_of_a_write_and_on_the_distance() {
        assert_eq!([room(0, 10, 0), room(0, 20_000, 0), room(0, 5_000_000, 0)], [10_000, 10, 4]);
        assert_eq!(room(0, 20_000, 400), 30, "distance would leave the writer idle");
        assert_eq!(room(10, 20_000, 0), 0, "entries count although their clients have left");
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_of_a_new_or_costly_shape_waits_although_recent_writes_were_cheap() {
        let backlog = Backlog::default();
        let admit = |shape| backlog.admit(Some(Shape(shape)), Load::default, Duration::default).now_or_never();
        let room = |shape| std::iter::from_fn(|| admit(shape)).take(1000).collect::<Vec<_>>().len();
        let run = |shape, micros| admit(shape).unwrap().unwrap().record_cost(Duration::from_micros(micros));
        run(1, 10);
        run(2, 300_000);
        assert_eq!([room(1), room(2), room(3)], [1000, 4, 8]);
        (100..300).for_each(|shape| run(shape, 10));
        assert_eq!(room(3), 1000, "statements that never repeat are slowed down for good");
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_writes_count_until_they_are_applied() {
        let backlog = Backlog::default();
        let admit = |entries| {
            let load = Load { entries, ..Load::default() };
            backlog.admit(Some(Shape(1)), move || load, Duration::default).now_or_never().is_some()
        };
        assert_eq!((0..100).take_while(|entries| admit(*entries)).count(), 8);
        assert!(admit(7));
    }
}
