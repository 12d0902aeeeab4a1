//! Lets a caller make a periodic task run now, and wait for that run.

use tokio::sync::{Notify, watch};

/// Requests for an immediate run of a task. A run serves only the requests that came before it began. The task
/// therefore calls [`Requests::count`] before the run, and passes the result to [`Requests::serve`] after it.
#[derive(Default)]
pub struct Requests {
    wanted: Notify,
    counts: watch::Sender<Counts>,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    asked: u64,
    served: u64,
}

impl Requests {
    /// Waits for a run that begins after this call.
    pub(crate) async fn ask(&self) {
        self.counts.send_modify(|counts| counts.asked += 1);
        let asked = self.count();
        self.wanted.notify_one();
        drop(self.counts.subscribe().wait_for(|counts| counts.served >= asked).await);
    }

    /// Waits until somebody asks.
    pub async fn wanted(&self) {
        self.wanted.notified().await;
    }

    /// Returns the number of requests so far.
    pub fn count(&self) -> u64 {
        self.counts.borrow().asked
    }

    /// Notes that a run has served the first `count` requests.
    pub fn serve(&self, count: u64) {
        self.counts.send_modify(|counts| counts.served = count);
    }

    /// Whether a request hasn't been served yet.
    pub(crate) fn is_open(&self) -> bool {
        let Counts { asked, served } = *self.counts.borrow();
        asked > served
    }
}
