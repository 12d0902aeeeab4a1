//! Publishes something again and again while this node leads, and looks after it. The automatic backups and the history are its
//! two uses.
//!
//! ```text
//! publish     wait ─► still the leader? ─► turn: upload what is new ─► …
//! look after  wait ─► are the newest objects still there? ─► …
//!                                             └─ no ► the next turn begins at once, and looks at the store anew
//! ```

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::failure::Failure;
use super::history::beginning::has_begun;
use super::home::Sign;
use super::publish::Abilities;
use rqlite_base::go;
use rqlite_base::metrics::Metrics;
use rqlite_base::world::World;
use rqlite_net::objects::dialect::{Form, Kind};
use rqlite_net::objects::retry::RetryPolicy;
use rqlite_net::objects::{Bucket, Error, Http, Place};
use rqlite_store::Store;

/// Pause before a failed turn is tried again. It doubles after each failure, up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Longest wait for a turn as long as the store has nothing, because everything would be lost with the nodes.
const FIRST: Duration = Duration::from_secs(10);

/// Begins the error that /status shows while a transfer waits for the store.
const UNAVAILABLE: &str = "the store is unavailable";

/// Longest wait for a quorum, or for the end of a load.
pub(crate) const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

/// What differs between the uses of [`Publisher`].
pub trait Work {
    /// What is remembered from turn to turn.
    type Memory: Send;

    /// Begins the message about a failure. The place follows.
    const FAILED: &'static str;

    /// Uploads what is new.
    fn turn(&self, memory: &mut Self::Memory) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Returns when the next turn is wanted before its time.
    fn wanted(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Returns for how long a large transfer waits for a store that is unavailable. The log archive stands still meanwhile, even if
    /// the store would take its small objects.
    fn retry_limit(&self) -> Duration {
        Duration::from_secs(600)
    }

    /// Forgets what others may change: another leader, or somebody who removes objects.
    fn forget(memory: &mut Self::Memory);

    /// Learns from a failure.
    fn learn(&self, _failure: &Failure, _memory: &mut Self::Memory) {}

    /// Says what it means that somebody has removed the object `name`.
    fn lost(name: &str) -> String;
}

/// Publishes to one place. `T` is what only this use has.
pub struct Publisher<T> {
    pub(crate) world: World,
    pub(crate) store: Store,
    pub(crate) http: Http,
    pub(crate) place: Place,
    pub(crate) metrics: Arc<Metrics>,
    pub own: T,
    standing: Arc<Mutex<Standing>>,
    /// The store isn't as this node has left it.
    disturbed: Notify,
}

/// How things stand. Times are since 1970.
#[derive(Clone, Default)]
pub(crate) struct Standing {
    /// When this node began to publish, if it leads now.
    begun: Option<Duration>,
    /// When the store was last known to have everything.
    pub complete_at: Option<Duration>,
    pub error: Option<String>,
    /// `None` as long as nobody has found out.
    pub abilities: Option<Abilities>,
    /// Names of the newest objects in the store, as long as this node leads.
    pub newest: Vec<String>,
    /// The sign of life beside them, if there is one.
    pub sign: Option<Sign>,
}

impl Standing {
    /// Checks what must hold between the fields after each turn. A node that doesn't lead must not look after anything in the store: what
    /// it remembers belongs to an earlier leader. In production the mistake would do less harm than the end of the node.
    fn check(&self) {
        let is_idle = self.newest.is_empty() && self.sign.is_none();
        debug_assert!(self.begun.is_some() || is_idle, "a node that doesn't publish looks after {:?}", self.newest);
    }
}

impl<T> Publisher<T> {
    pub(crate) fn with(
        own: T,
        world: &World,
        store: &Store,
        http: &Http,
        place: &Place,
        metrics: &Arc<Metrics>,
    ) -> Self {
        Self {
            world: world.clone(),
            store: store.clone(),
            http: http.clone(),
            place: place.clone(),
            metrics: metrics.clone(),
            own,
            standing: Arc::default(),
            disturbed: Notify::new(),
        }
    }

    pub(crate) fn standing(&self) -> MutexGuard<'_, Standing> {
        self.standing.lock()
    }

    /// Returns the timeline that the cluster writes, if it has one.
    pub(crate) fn line(&self) -> Option<String> {
        Some(self.store.applied_end().line).filter(|line| has_begun(line))
    }

    pub(crate) fn abilities(&self) -> Abilities {
        // Some accounts may write only the backup itself, so the test of their abilities fails.
        let mut abilities = self.standing().abilities.unwrap_or(Abilities::USUAL);
        abilities.is_conditional &=
            self.http.dialect().form(Kind { replaces: false, is_multipart: false }) != Form::Omitted;
        abilities
    }

    /// Returns for how long the store has lacked something, at most. `None`: this node doesn't have to publish anything.
    pub fn age(&self) -> Option<Duration> {
        let Standing { begun, complete_at, .. } = *self.standing();
        Some(self.world.clock.unix_now().saturating_sub(begun?.max(complete_at.unwrap_or_default())))
    }
}

impl<T: Send + Sync> Publisher<T>
where
    Self: Work,
{
    pub(crate) fn bucket(&self) -> Result<Box<dyn Bucket>, Error> {
        let policy = WhileLeading { store: self.store.clone(), limit: self.retry_limit(), errors: self.errors() };
        self.place.open(&self.http.with_policy(Arc::new(policy)))
    }

    /// Publishes forever, in each `interval`. Looks after the newest objects in each interval `look`.
    pub(crate) async fn run(&self, interval: Duration, look: Duration, memory: <Self as Work>::Memory) {
        tokio::join!(self.publish(interval, memory), self.look_after(look));
    }

    async fn publish(&self, interval: Duration, mut memory: <Self as Work>::Memory) {
        let (mut next, mut pause) = (Instant::now(), PAUSE);
        let mut due = next;
        loop {
            let is_wanted = tokio::select! {
                biased;
                () = self.disturbed.notified() => {
                    Self::forget(&mut memory);
                    true
                }
                () = self.wanted() => true,
                () = sleep_until(due) => false,
            };
            if is_wanted || Instant::now() >= next {
                (next, pause) = (Instant::now() + interval, PAUSE);
            }
            let mut outcome = Ok(());
            if self.store.is_leader() {
                let now = self.world.clock.unix_now();
                _ = self.standing().begun.get_or_insert(now);
                outcome = self.turn(&mut memory).await;
            }
            let (now, mut is_refused) = (Instant::now(), false);
            due = next;
            match outcome {
                _ if !self.store.is_leader() => {
                    Self::forget(&mut memory);
                    let mut standing = self.standing();
                    (standing.begun, standing.sign) = (None, None);
                    standing.newest.clear();
                    standing.error.take_if(|error| error.starts_with(UNAVAILABLE));
                    // A new leader takes its first turn at once. If it runs from an old disk, it has to find out before it has written so
                    // much that its state seems to be newer than what is in the store.
                    due = next.min(now + PAUSE);
                }
                Ok(()) => {}
                Err(Failure::Early) => due = now + interval.min(FIRST),
                Err(failure) => {
                    self.learn(&failure, &mut memory);
                    self.report(&failure.to_string());
                    is_refused = matches!(failure, Failure::Refused(_) | Failure::Ahead(..) | Failure::Twin(_));
                    if !is_refused && now + pause < next {
                        (due, pause) = (now + pause, PAUSE_MAX.min(pause * 2));
                    }
                }
            }
            self.standing().check();
            if !is_refused && self.standing().newest.is_empty() {
                due = due.min(now + FIRST);
            }
        }
    }

    /// Looks again and again whether the newest objects are still there, and shows that this cluster lives.
    async fn look_after(&self, every: Duration) {
        loop {
            sleep(every).await;
            let Standing { newest, sign, .. } = self.standing().clone();
            // The first upload can take longer than other clusters wait for a sign.
            if newest.is_empty() && sign.is_none() || !self.store.is_leader() {
                continue;
            }
            let sign = sign.map(|sign| Sign { line: self.line(), ..sign });
            let looked = async { look_at(&*self.bucket()?, &newest, sign.as_ref()).await };
            match looked.await {
                // What was replaced meanwhile is no loss.
                Ok((gone, is_ours)) if (gone.is_some() || !is_ours) && self.standing().newest == newest => {
                    self.standing().newest.clear();
                    let why = match (gone, sign) {
                        (_, Some(sign)) if !is_ours => {
                            self.standing().sign = None;
                            format!("another cluster has taken the place of {}", sign.name)
                        }
                        (gone, _) => Self::lost(&gone.unwrap_or_default()),
                    };
                    self.report(&why);
                    self.disturbed.notify_one();
                }
                Ok(_) => {}
                Err(error) => tracing::debug!("cannot check whether {newest:?} are still there: {error}"),
            }
        }
    }

    /// Notes an error for /status and the log.
    pub(crate) fn report(&self, text: &str) {
        self.errors().report(text);
    }

    fn errors(&self) -> Errors {
        Errors { standing: self.standing.clone(), subject: format!("{} {}", Self::FAILED, self.place) }
    }
}

/// Where the errors of a publisher go.
struct Errors {
    standing: Arc<Mutex<Standing>>,
    /// Begins each line in the log.
    subject: String,
}

impl Errors {
    /// Notes an error for /status. Logs it, unless the one before was of the same kind.
    fn report(&self, text: &str) {
        // The names of objects contain numbers, which differ each time.
        let kind = |text: &str| text.replace(|c: char| c.is_ascii_hexdigit(), "");
        let before = self.standing.lock().error.replace(text.into());
        if before.is_none_or(|before| kind(&before) != kind(text)) {
            tracing::error!("{}: {text}", self.subject);
        }
    }
}

/// Lets a transfer wait for the end of an outage as long as this node leads, and shows the outage meanwhile.
struct WhileLeading {
    store: Store,
    limit: Duration,
    errors: Errors,
}

impl RetryPolicy for WhileLeading {
    fn limit(&self) -> Duration {
        self.limit
    }

    fn is_wanted(&self) -> bool {
        self.store.is_leader()
    }

    fn waiting(&self, error: &Error, _is_first: bool) {
        if self.is_wanted() {
            let limit = go::Duration::from_std(self.limit);
            self.errors.report(&format!("{UNAVAILABLE}: {error}; the transfer waits for up to {limit}"));
        }
    }

    fn recovered(&self) {
        if self.errors.standing.lock().error.take_if(|error| error.starts_with(UNAVAILABLE)).is_some() {
            tracing::info!("the object store is available again, and the transfer continues");
        }
    }
}

/// Returns which of the newest objects is gone, if one is. Also renews the sign of life, and returns whether the place still belongs to this
/// cluster.
async fn look_at(bucket: &dyn Bucket, newest: &[String], sign: Option<&Sign>) -> Result<(Option<String>, bool), Error> {
    let mut gone = None;
    for name in newest {
        let found = bucket.look(name).await;
        // An account that may not read can't know.
        if !matches!(found, Err(Error::Forbidden(_))) && found?.is_none() {
            gone = Some(name.clone());
            break;
        }
    }
    // The sign comes last: if somebody has removed everything, this cluster still finds its place by it.
    let is_ours = match sign {
        Some(sign) => sign.renew(bucket).await?,
        None => true,
    };
    Ok((gone, is_ours))
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use async_trait::async_trait;

    use super::*;
    use crate::home::Home;
    use rqlite_net::objects::folder::Folder;
    use rqlite_net::objects::{Condition, Content, Found, Labels, Listing, Upload, put};
    use rqlite_os as os;

    /// A store that somebody empties right before the object `name` is looked for.
    struct Emptied {
        name: &'static str,
        path: PathBuf,
        folder: Folder,
    }

    #[async_trait]
    impl Bucket for Emptied {
        async fn look(&self, name: &str) -> Result<Option<Found>, Error> {
            if name == self.name {
                fs::remove_dir_all(&self.path).unwrap();
                fs::create_dir(&self.path).unwrap();
            }
            self.folder.look(name).await
        }

        async fn read(&self, name: &str) -> Result<(Found, Content), Error> {
            self.folder.read(name).await
        }

        async fn write(
            &self,
            name: &str,
            labels: &Labels,
            condition: Condition,
            size: u64,
        ) -> Result<Box<dyn Upload>, Error> {
            self.folder.write(name, labels, condition, size).await
        }

        async fn names(&self, prefix: &str) -> Result<Vec<String>, Error> {
            self.folder.names(prefix).await
        }

        fn below(&self, directory: &str, after: &str) -> Listing {
            self.folder.below(directory, after)
        }

        async fn remove(&self, name: &str) -> Result<(), Error> {
            self.folder.remove(name).await
        }

        async fn sweep(&self, name: &str, now: Duration) -> Result<(), Error> {
            self.folder.sweep(name, now).await
        }
    }

    #[tokio::test]
    async fn a_cluster_keeps_its_place_although_the_store_is_emptied() {
        let (directory, world) = (tempfile::tempdir().unwrap(), os::world());
        let path = directory.path().join("store");
        fs::create_dir(&path).unwrap();
        let bucket = Emptied { name: "db.copy", folder: Folder::open(&world, &path), path };
        put(&bucket, "db.copy", &Labels::new(), Condition::None, "content".into()).await.unwrap();
        let sign = Sign { world, name: "db.copy".into(), cluster: "copy".into(), process: "1".into(), line: None };
        assert_eq!(sign.renew(&bucket).await, Ok(true));

        let looked = look_at(&bucket, &["db.copy".into()], Some(&sign)).await;
        assert_eq!(looked, Ok((Some("db.copy".into()), true)));
        // The leader now forgets what it knew of the store. The place of the original is free too.
        assert_eq!(Home::default().find(&bucket.folder, "db", "copy").await, Ok(Some("db.copy".into())));
    }
}
