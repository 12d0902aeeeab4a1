//! Admission control: keeps writes out of the log while the writer, which applies the entries, is far behind.
//!
//! An entry that is in the log has to be applied, whether its client still waits or not. The log accepts entries much
//! faster than the writer can apply costly ones. Without a limit, ten seconds of overload could leave minutes of work
//! in the log, and every later write would time out behind that work. A write therefore waits *before* it is proposed,
//! in a [line](super::line). If its client disconnects there, the write is dropped and has no effect.
//!
//! The limit is a time, not a number of entries: thousands of small writes may be in flight at once, but only a few
//! large ones. There are two estimates of the time that the pending entries will take, and the larger estimate is used:
//!
//! - The writer's recent average time per entry, multiplied by the number of pending entries. This covers entries of
//!   every kind.
//! - The sum of what earlier writes of the same [shapes](costs) have cost. This detects a burst of costly writes before
//!   the first write of the burst has run.

mod costs;

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::line::{Line, Place};
use crate::Error;
use costs::Costs;
pub(crate) use costs::Shape;

/// How much work may wait in the log for the writer. The commit latency is added to this, to allow for entries that are
/// still being replicated.
const WORK_MAX: Duration = Duration::from_millis(200);

/// Number of unapplied entries that are always allowed, however costly they are, so that the writer never runs out of
/// work.
const ENTRIES_MIN: u64 = 4;

/// Maximum time that a write waits for admission. It is long because a single statement ahead of the write may take
/// minutes.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// How often the write at the head of the line checks for room.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The writer's pending work.
#[derive(Clone, Copy, Default)]
pub(crate) struct Load {
    /// Entries in the log that aren't applied yet.
    pub entries: u64,
    /// The writer's recent average time per entry.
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
    /// The predicted costs of writes whose clients have disconnected, oldest first. Their entries are still in the log
    /// and will be applied.
    abandoned: VecDeque<Duration>,
    /// Sum of the predicted costs of the admitted and the abandoned writes.
    work: Duration,
    costs: Costs,
}

impl Admitted {
    /// Forgets the oldest abandoned writes. Only `entries` entries are still unapplied, so any abandoned writes beyond
    /// that number must have been applied.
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
            // Count this write before passing the turn on, so that the next write's estimate includes it.
            let mut admission = self.admission(shape);
            place.pass_on();
            admission.place = Some(place);
            admission
        };
        // Boxed to keep the future of every write small; most writes never get here.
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

    /// Records that the client gets an answer. If an admission is dropped without this call, the line assumes that the
    /// client has given up.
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
