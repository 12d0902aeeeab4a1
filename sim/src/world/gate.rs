//! Pauses a process.
//!
//! Fault model: a process stops after any step of any of its tasks, and goes on later, as after SIGSTOP, in a frozen
//! virtual machine, or during a long page fault. Meanwhile time, the network and the other machines go on.

use std::task::{Context, Poll, Waker};

use parking_lot::{Mutex, MutexGuard};
use rqlite::world::runtime::Gate;

/// The gate of one machine, whose process runs only while it is open. It is open at first.
#[derive(Default)]
pub struct SimGate(Mutex<GateState>);

#[derive(Default)]
struct GateState {
    /// Number of steps until the gate closes.
    closes_after: Option<u64>,
    is_closed: bool,
    waiting: Vec<Waker>,
}

impl SimGate {
    /// Closes the gate after this many more steps of the process's tasks.
    pub fn close_after(&self, steps: u64) {
        self.state().closes_after = Some(steps);
    }

    /// Lets the process go on. Returns whether it was paused.
    pub fn open(&self) -> bool {
        let state = std::mem::take(&mut *self.state());
        state.waiting.into_iter().for_each(Waker::wake);
        state.is_closed
    }

    fn state(&self) -> MutexGuard<'_, GateState> {
        self.0.lock()
    }
}

impl Gate for SimGate {
    fn poll_pass(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state();
        if let Some(left) = state.closes_after {
            state.closes_after = left.checked_sub(1);
            state.is_closed = left == 0;
        }
        if !state.is_closed {
            return Poll::Ready(());
        }
        state.waiting.push(cx.waker().clone());
        Poll::Pending
    }
}
