//! Holds back new work while the leader prepares a transfer of leadership, so that the transfer interrupts nothing.
//!
//! ```text
//!   open ──► draining ─────────────────────────────► closed ───────────────────────► transfer, and open again
//!            new transactions and loads wait;        all writes wait, so that the
//!            those that have begun may finish        successor can catch up
//! ```
//!
//! Work of several steps holds a [`Pass`] while it runs, and draining waits until all passes are returned.
//!
//! Waiting work continues when the gate opens. If the transfer was abandoned, its client notices only the delay.
//! Otherwise the work finds that this node no longer leads, and its request is sent to the new leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The gate of a node; see the module documentation.
#[derive(Default)]
pub(crate) struct Gate(watch::Sender<State>);

#[derive(Default)]
struct State {
    passes: usize,
    /// Number of [`Restriction`]s (`draining`), and number of restrictions that also hold back single writes
    /// (`closed`).
    draining: usize,
    closed: usize,
    drain: Option<Drain>,
}

/// The times from which the limits of a drain count.
#[derive(Clone, Copy, Debug)]
struct Drain {
    began: Instant,
    /// When a pass was last returned, or `began` if none has been returned since.
    progressed: Instant,
}

/// Held by work of several steps that a transfer of leadership would interrupt. The pass is returned when all its
/// clones are dropped.
#[derive(Clone)]
pub struct Pass {
    _held: Arc<HeldPass>,
}

struct HeldPass(watch::Sender<State>);

/// Holds back work until it is dropped.
pub struct Restriction {
    gate: watch::Sender<State>,
    is_closed: bool,
}

impl Gate {
    /// Returns a pass, unless the gate is draining.
    pub(crate) fn try_enter(&self) -> Option<Pass> {
        let mut has_entered = false;
        // The closure returns false to wake no waiter, because none waits for the number of passes to rise.
        self.0.send_if_modified(|state| {
            has_entered = state.draining == 0;
            state.passes += usize::from(has_entered);
            false
        });
        has_entered.then(|| Pass { _held: Arc::new(HeldPass(self.0.clone())) })
    }

    /// Waits until the gate is open, and returns a pass.
    pub(crate) async fn enter(&self) -> Pass {
        loop {
            match self.try_enter() {
                Some(pass) => return pass,
                None => self.wait_until_open().await,
            }
        }
    }

    /// Waits until the gate isn't draining.
    pub(crate) async fn wait_until_open(&self) {
        self.wait_for(|state| state.draining == 0).await;
    }

    /// Waits until a single write may go ahead. It needs no pass, because a transfer waits for all entries that are in
    /// the log.
    pub(crate) async fn admit_write(&self) {
        self.wait_for(|state| state.closed == 0).await;
    }

    async fn wait_for(&self, condition: fn(&State) -> bool) {
        if !condition(&self.0.borrow()) {
            // Boxed to keep the future of every write small; most writes never get here.
            Box::pin(async { self.0.subscribe().wait_for(condition).await.is_ok() }).await;
        }
    }

    /// Stops giving out passes, and waits until all passes are returned. Stops waiting if no pass is returned for
    /// `idle_max`, or after `total_max`. If the gate is already draining, the limits count from the start of that
    /// earlier drain.
    pub(crate) async fn drain(&self, idle_max: Duration, total_max: Duration) -> Restriction {
        self.0.send_modify(|state| {
            state.draining += 1;
            state.drain.get_or_insert_with(|| Drain { began: Instant::now(), progressed: Instant::now() });
        });
        let restriction = Restriction { gate: self.0.clone(), is_closed: false };
        let mut changes = self.0.subscribe();
        loop {
            let (passes, drain) = {
                let state = changes.borrow_and_update();
                (state.passes, state.drain)
            };
            let Drain { began, progressed } = drain.expect("the gate drains while the restriction exists");
            let deadline = (began + total_max).min(progressed + idle_max);
            if passes == 0 || timeout_at(deadline, changes.changed()).await.is_err() {
                return restriction;
            }
        }
    }
}

impl Restriction {
    /// Also holds back single writes.
    pub(crate) fn close(&mut self) {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.gate.send_modify(|state| state.closed += 1);
        }
    }
}

impl Drop for Restriction {
    fn drop(&mut self) {
        self.gate.send_modify(|state| {
            state.draining -= 1;
            state.closed -= usize::from(self.is_closed);
            state.drain = state.drain.filter(|_| state.draining > 0);
        });
    }
}

impl Drop for HeldPass {
    fn drop(&mut self) {
        self.0.send_if_modified(|state| {
            state.passes -= 1;
            state.drain = state.drain.map(|drain| Drain { progressed: Instant::now(), ..drain });
            state.drain.is_some()
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::sleep;

    use super::*;

    /// Returns how many seconds a drain waits. `ends` lists after how many seconds each piece of work ends.
    async fn seconds_of_a_drain(ends: &[u64]) -> u64 {
        let gate = Gate::default();
        let began = Instant::now();
        let work = ends.iter().map(|seconds| {
            let pass = gate.try_enter();
            sleep(Duration::from_secs(*seconds)).map(move |()| drop(pass))
        });
        let work = futures::future::join_all(work);
        let draining = gate.drain(Duration::from_secs(3), Duration::from_secs(7)).map(|_| began.elapsed().as_secs());
        tokio::join!(draining, work).0
    }

    #[tokio::test(start_paused = true)]
    async fn a_drain_waits_while_work_ends_but_not_for_ever() {
        assert_eq!(seconds_of_a_drain(&[]).await, 0);
        assert_eq!(seconds_of_a_drain(&[2, 4]).await, 4);
        assert_eq!(seconds_of_a_drain(&[2, 60]).await, 5);
        assert_eq!(seconds_of_a_drain(&[2, 4, 6, 8]).await, 7);
    }

    #[tokio::test(start_paused = true)]
    async fn single_writes_go_on_until_the_gate_is_closed() {
        let gate = Gate::default();
        let admits = || (gate.try_enter().is_some(), gate.admit_write().now_or_never().is_some());
        let mut restriction = gate.drain(Duration::ZERO, Duration::ZERO).await;
        assert_eq!(admits(), (false, true));
        restriction.close();
        assert_eq!(admits(), (false, false));
        drop(restriction);
        assert_eq!(admits(), (true, true));
    }
}
