//! Takes a reader away from a client that has stopped reading, when another request finds no free reader.
//!
//! A read keeps its reader for as long as its client takes to receive the rows. Without this module, one client with
//! many idle cursors could make the node refuse all reads.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::Reader;
use rqlite_base::world::Lane;

/// A read may be ended once its client has taken no rows for this long.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// A read's claim on a reader.
pub(super) struct Claim {
    pub(super) lane: Lane<Reader>,
    state: Mutex<ClaimState>,
}

struct ClaimState {
    permit: Option<OwnedSemaphorePermit>,
    /// Since when the read has been waiting for its client.
    paused_since: Option<Instant>,
    is_listed: bool,
}

/// The reads that have waited for their client at least once. Most reads finish within their first chunk of rows, and
/// never enter this list.
#[derive(Default)]
pub(super) struct PausedReads(Mutex<Vec<Weak<Claim>>>);

impl Claim {
    pub(super) fn new(lane: Lane<Reader>, permit: Option<OwnedSemaphorePermit>) -> Arc<Self> {
        Arc::new(Self { lane, state: Mutex::new(ClaimState { permit, paused_since: None, is_listed: false }) })
    }

    /// Notes that the client wants more rows.
    pub(super) fn resume(&self) {
        self.state.lock().paused_since = None;
    }

    /// Ends the claim. Returns its permit, if it still has one.
    pub(super) fn end(&self) -> Option<OwnedSemaphorePermit> {
        self.state.lock().permit.take()
    }
}

impl ClaimState {
    fn stalled_since(&self) -> Option<Instant> {
        self.paused_since.filter(|since| self.permit.is_some() && since.elapsed() >= STALLED_AFTER)
    }
}

impl PausedReads {
    /// Notes that a read waits for its client.
    pub(super) fn note(&self, claim: &Arc<Claim>) {
        let was_listed = {
            let mut state = claim.state.lock();
            state.paused_since = Some(Instant::now());
            std::mem::replace(&mut state.is_listed, true)
        };
        if !was_listed {
            let mut all = self.0.lock();
            all.retain(|claim| claim.strong_count() > 0);
            all.push(Arc::downgrade(claim));
        }
    }

    /// Ends the read that has been stalled longest, if any is. Its permit becomes free a moment later.
    pub(super) fn end_longest_stalled(&self) {
        let all = self.0.lock();
        let stalled = |claim: Arc<Claim>| {
            let since = claim.state.lock().stalled_since()?;
            Some((since, claim))
        };
        let Some((_, claim)) = all.iter().filter_map(Weak::upgrade).filter_map(stalled).min_by_key(|(since, _)| *since)
        else {
            return;
        };
        // The lock keeps the read from resuming before the job is queued. Otherwise the read could finish first, and
        // the job would end the next read that uses this reader.
        let mut state = claim.state.lock();
        if state.stalled_since().is_some() {
            tracing::warn!(
                "ended a read whose client had stopped reading, because no other connection for reads was free"
            );
            let permit = state.permit.take();
            claim.lane.submit(move |reader| {
                reader.abandon(
                    "the read was ended, because its client had stopped reading while others needed its connection",
                );
                drop(permit);
            });
        }
    }
}
