//! Reads of the past: restores moments to copies beside the database, and keeps these for a while. Files
//! that somebody has opened are kept in the same way.
//!
//! ```text
//! get ─► known? ─┬─ yes ► wait until it is restored ───────────────────────┬─► PastDatabase ─► 10 minutes without a read ─► removed
//!                └─ no ─► which entry? ─┬─ since the last checkpoint ► log ─┤
//!                                       └─ older ► archive ─────────────────┘
//! ```
//!
//! The running database has no part in it. One moment is restored after the other, because each restore keeps a processor busy.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::error::Cause;
use super::history::archiver::{Archiver, has_begun};
use super::history::ranges::{Range, ranges};
use super::history::restore::{Moment, Restored, restore};
use rqlite_base::world::{World, spawn};
use rqlite_net::objects::Place;
use rqlite_storage::db::temporary::TemporaryDirectory;
use rqlite_store::Store;
use rqlite_store::past::{self, PastDatabase};
use rqlite_store::writes::End;

/// Number of copies at the same time.
const COPIES_MAX: usize = 3;

/// A copy that nobody has read for this long is removed.
const IDLE: Duration = Duration::from_secs(600);

/// How often to look for such copies, and for a full disk.
const LOOK: Duration = Duration::from_secs(5);

/// How long the archive may take until it has the last writes. Usually that is the interval in which it is written.
const ARCHIVED: Duration = Duration::from_secs(60);

/// Why there is no copy.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The copy will be there later.
    #[error("the database as it was is being restored ({0}); ask again, or set a longer timeout")]
    Preparing(String),
    #[error("too many moments are being restored; ask again later")]
    Busy,
    #[error("{0}")]
    Unknown(String),
    #[error("cannot restore this moment: {0}")]
    Failed(#[source] Arc<dyn std::error::Error + Send + Sync>),
}

fn failed(error: impl Into<Cause>) -> Error {
    Error::Failed(error.into().into())
}

/// The copies of one node.
#[derive(Default)]
pub struct Moments {
    known: Mutex<Vec<Known>>,
    /// Held by the restore that runs now.
    turn: tokio::sync::Mutex<()>,
}

struct Known {
    moment: Moment,
    /// When it was last asked for.
    used: Instant,
    state: watch::Receiver<State>,
}

#[derive(Clone)]
enum State {
    /// The text says how far it is.
    Preparing(String),
    Done(Result<Arc<PastDatabase>, Error>),
}

impl Moments {
    /// Returns the database as it was at `moment`. Restores it first if nobody has asked for it lately. That goes on if it takes longer
    /// than `patience`.
    pub async fn get(
        self: &Arc<Self>,
        archiver: &Archiver,
        moment: Moment,
        patience: Duration,
    ) -> Result<Arc<PastDatabase>, Error> {
        let mut state = self.state(archiver, moment)?;
        let done = timeout(patience, state.wait_for(|state| matches!(state, State::Done(_)))).await;
        if done.is_ok_and(|state| state.is_err()) {
            return Err(failed("the node is stopping"));
        }
        let known = state.borrow().clone();
        match known {
            State::Done(copy) => copy,
            State::Preparing(progress) => Err(Error::Preparing(progress)),
        }
    }

    /// Keeps the copy of a file like that of a moment.
    pub fn hold(self: &Arc<Self>, store: &Store, copy: PastDatabase) -> Result<(), Error> {
        let moment = Moment::Entry { line: copy.moment.line.clone(), index: copy.moment.index };
        let state = add(&mut self.known(), &moment, State::Done(Ok(Arc::new(copy))))?;
        spawn(self.clone().keep(store.clone(), moment, state));
        Ok(())
    }

    /// Returns the copy of a file.
    pub fn held(&self, moment: &Moment) -> Result<Arc<PastDatabase>, Error> {
        match used(&mut self.known(), moment).map(|state| state.borrow().clone()) {
            Some(State::Done(copy)) => copy,
            _ => Err(Error::Unknown(
                "this file isn't open any more: nobody has used it for ten minutes, its space was needed, or another node leads".into(),
            )),
        }
    }

    fn known(&self) -> MutexGuard<'_, Vec<Known>> {
        self.known.lock()
    }

    /// Returns the state of the copy for `moment`, which begins here if there is none.
    fn state(self: &Arc<Self>, archiver: &Archiver, moment: Moment) -> Result<watch::Receiver<State>, Error> {
        let mut known = self.known();
        // After a failure, the next request tries again.
        known.retain(|one| !matches!(&*one.state.borrow(), State::Done(Err(_))));
        if let Some(state) = used(&mut known, &moment) {
            return Ok(state);
        }
        let sender = add(&mut known, &moment, State::Preparing("it begins".into()))?;
        let state = sender.subscribe();
        let source =
            Source { world: archiver.world.clone(), store: archiver.store.clone(), place: archiver.place.clone() };
        spawn(self.clone().make(source, moment, sender));
        Ok(state)
    }

    /// Makes a copy, and keeps it.
    async fn make(self: Arc<Self>, source: Source, moment: Moment, state: watch::Sender<State>) {
        let copy = {
            let _turn = self.turn.lock().await;
            source.copy(&moment, &state).await
        };
        if let Err(error @ Error::Failed(_)) = &copy {
            tracing::warn!("a query wants to see the database as it was, but the node {error}");
        }
        let has_failed = copy.is_err();
        state.send_replace(State::Done(copy.map(Arc::new)));
        if !has_failed {
            self.keep(source.store, moment, state).await;
        }
    }

    /// Removes a copy when nobody wants it any more.
    async fn keep(self: Arc<Self>, store: Store, moment: Moment, state: watch::Sender<State>) {
        loop {
            tokio::select! {
                biased;
                // Another copy has taken its place.
                () = state.closed() => return,
                () = sleep(LOOK) => {}
            }
            let is_short = store.is_short_of_space();
            self.known().retain(|one| one.moment != moment || (one.used.elapsed() < IDLE && !is_short));
        }
    }
}

/// Returns the state of the copy for `moment`, if there is one, and notes that it was asked for.
fn used(known: &mut [Known], moment: &Moment) -> Option<watch::Receiver<State>> {
    let found = known.iter_mut().find(|one| one.moment == *moment)?;
    found.used = Instant::now();
    Some(found.state.clone())
}

/// Adds a copy. If there are too many, it takes the place of the one that wasn't used for longest.
fn add(known: &mut Vec<Known>, moment: &Moment, state: State) -> Result<watch::Sender<State>, Error> {
    if known.len() >= COPIES_MAX {
        let done = known.iter().enumerate().filter(|(_, one)| matches!(&*one.state.borrow(), State::Done(_)));
        let (oldest, _) = done.min_by_key(|(_, one)| one.used).ok_or(Error::Busy)?;
        known.remove(oldest);
    }
    let (sender, state) = watch::channel(state);
    known.push(Known { moment: moment.clone(), used: Instant::now(), state });
    Ok(sender)
}

/// Where copies come from.
struct Source {
    world: World,
    store: Store,
    place: Place,
}

impl Source {
    async fn copy(&self, moment: &Moment, state: &watch::Sender<State>) -> Result<PastDatabase, Error> {
        self.store.admit_copy().map_err(failed)?;
        let End { line, .. } = self.store.applied_end();
        let index = match moment {
            Moment::Time { line: None, time } => self.store.entry_at(*time).await.map_err(failed)?,
            Moment::Entry { line: wanted, index } if *wanted == line => Some(*index),
            _ => None,
        };
        // Before the history has begun, a moment would be gone with the next checkpoint.
        if let Some(index) = index.filter(|_| has_begun(&line)) {
            match self.store.restore_recent(&line, index).await {
                Ok(Some(copy)) => return Ok(copy),
                Ok(None) => {}
                Err(error) => tracing::debug!("cannot restore log entry {index} without the history: {error}"),
            }
        }
        let moment = self.find(moment, &line, index).await?;
        let directory = TemporaryDirectory::new(self.world.disk.clone(), self.store.temporary("restore"));
        let tell = &mut |line: &str| drop(state.send_replace(State::Preparing(line.into())));
        let restored = restore(&self.world, &self.place, &moment, directory.path(), &mut 0, tell).await;
        let Restored { path, line, index, time } = restored.map_err(failed)?;
        self.store.open_copy(directory, &path, past::Moment { line, index, time: Some(time) }).map_err(failed)
    }

    /// Returns a moment of this cluster's own history that means the same state. Others may have theirs in the same place. `index` is the
    /// entry of the moment, if it is known to be in the current `line`.
    async fn find(&self, wanted: &Moment, line: &str, index: Option<u64>) -> Result<Moment, Error> {
        let mut candidates = vec![wanted.clone()];
        // The last writes may not be in the archive yet. A time is only known there once something was written after it.
        if let Some(index) = index {
            let Some(index) = self.store.wait_until_archived(index, ARCHIVED).await else {
                return Err(failed("the history doesn't have the last writes yet"));
            };
            candidates.insert(0, Moment::Entry { line: line.into(), index });
        }
        let (_, ranges, _) = ranges(&self.world, &self.place).await.map_err(failed)?;
        let own = own(&ranges, line);
        for candidate in &candidates {
            if let Some(range) = own.iter().find(|range| range.has(candidate)) {
                return Ok(match candidate {
                    Moment::Time { time, .. } => Moment::Time { line: Some(range.line.name.clone()), time: *time },
                    entry @ Moment::Entry { .. } => entry.clone(),
                });
            }
            // The first copy of a line was made after its last change, and contains some entries that have changed nothing.
            if let Moment::Entry { line, index } = candidate
                && let Some(range) = own.iter().find(|range| range.line.name == *line)
                && (range.base.changed..range.first.0).contains(index)
            {
                return Ok(Moment::Entry { line: line.clone(), index: range.first.0 });
            }
        }
        if own.is_empty() {
            return Err(Error::Unknown("the history has only just begun".into()));
        }
        let moments: Vec<String> = own.iter().map(|range| range.moments()).collect();
        Err(Error::Unknown(format!("the history doesn't have this moment. It has:\n{}", moments.join("\n"))))
    }
}

/// Returns the line `name` and those that it goes on with, the newest first.
fn own<'a>(ranges: &'a [Range], name: &str) -> Vec<&'a Range> {
    let (mut own, mut name) = (Vec::<&Range>::new(), name);
    while let Some(range) = ranges.iter().find(|range| range.line.name == name)
        && own.len() < ranges.len()
    {
        own.push(range);
        name = &range.base.previous.0;
    }
    own
}
