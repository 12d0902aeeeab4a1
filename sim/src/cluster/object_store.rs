//! The object store for automatic backups: a simulated S3 server on a machine of its own. At the end of a run, all
//! backups in it are checked. It keeps a [ledger](crate::checks::ledger) for that.
//!
//! Fault model: the object store refuses requests, loses responses, returns stale objects, doesn't answer at all, and
//! truncates bodies. It may ignore the conditions of conditional writes. Its listings may lag behind or be truncated,
//! its objects may move to cold storage, and it may reach its quota. Nodes also crash and restart while they upload.

mod checks;
pub mod monitoring;
mod removals;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bucket::{Faults, Listings, Objects, Outcome};
use parking_lot::{Mutex, MutexGuard};
use rqlite::world::disk::replace_small;
use rqlite::world::{Event, Net};
use serde_json::{Value, json};

use super::shared::{Phase, Shared};
use crate::checks::invariants::uploads;
use crate::checks::ledger::content::Content;
use crate::checks::ledger::timeline::Timeline;
use crate::checks::ledger::{Fact, Ledger, Loss};
use crate::checks::operations::Index;
use crate::plan::options::Options;
use crate::plan::storage::Storage;
use crate::random::Random;
use crate::world::clock;
use crate::world::disk::SimDisk;
use crate::world::net::SimNet;

/// Name of the object store's machine.
pub const HOST: &str = "s3";
/// Port of the account that all clusters use, except in directed tests with several accounts.
pub const PORT: u16 = 9000;
pub const BUCKET: &str = "backups";
const NAME: &str = "db.sqlite3.gz";
/// The object that says which cluster holds [`NAME`].
const HEARTBEAT: &str = "db.sqlite3.gz.owner/sign";
/// Name and content of an object that belongs to somebody else.
const OTHER: (&str, &[u8]) = ("db.sqlite3.gz.2025", b"nobody touches this");
/// Stands for the content of a backup that rqlite has made.
const OF_RQLITE: &[u8] = b"the last backup of rqlite";
const KEYS: (&str, &str) = ("AKIDEXAMPLE", "secret");

/// For encrypted backups: the public key, the secret key, and the path of the file with the secret key.
const AGE: (&str, &str, &str) = (
    "age16cyg8ukhs623zkpjmrh8pp870s45hjrh59ku6fhdueccnvv2649sauuk4t",
    "AGE-SECRET-KEY-17NY4YCNRAW82HDE26T4PRWPTCZCXMS5K67FEX3NPWE28UX02KWMQUDP908",
    "/backup.key",
);

/// The statuses with which S3 or a proxy refuses a valid request. Statuses that say something about the object
/// (404, 412) or about the object store's features (501) are left out.
const REFUSALS: [u16; 11] = [301, 307, 400, 403, 408, 409, 429, 500, 502, 503, 504];

/// A node's timeout for a request to the object store.
///
/// Source: `docs/design/object-stores.md`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// For how long a lost object, a full bucket or a hand-over of the heartbeat may disturb the nodes: the minute in which
/// they notice it, and a generous time to deal with it.
const AFTERMATH: Duration = Duration::from_secs(150);

/// The nodes' configuration file for automatic backups.
pub const CONFIG: &str = "/backup.json";

/// Returns the settings for backups with this name, through the account at `port`.
pub fn location(port: u16, name: &str) -> Value {
    json!({
        "endpoint": format!("http://{HOST}:{port}"), "bucket": BUCKET, "path": name, "force_path_style": true,
        "access_key_id": KEYS.0, "secret_access_key": KEYS.1,
    })
}

/// Writes [`CONFIG`] to a node's disk.
pub fn configure(storage: &Storage, disk: &SimDisk) {
    let time = |ms: Option<u64>| ms.map(|ms| format!("{ms}ms"));
    let mut config = json!({
        "version": 1, "type": "s3", "sub": location(PORT, NAME), "history": {"keep": "7d"}, "at": storage.at, "adopt": storage.adopts,
    });
    let mut set =
        |more: Value| config.as_object_mut().expect("it is one").extend(more.as_object().cloned().unwrap_or_default());
    if storage.interval_ms > 0 {
        set(json!({
            "interval": time(Some(storage.interval_ms)), "verify": "10s", "timeout": "2m",
            "no_compress": !storage.is_compressed, "vacuum": storage.is_vacuumed,
            "history": storage.archive_ms.map(|every| json!({
                "every": time(Some(every)), "keep": time(storage.keep_ms), "keep_hourly": storage.keep_ms.map(|keep| keep % 3),
                "base_every": time(storage.base_ms), "renew_after": time(storage.renew_ms),
            })),
        }));
    }
    if storage.is_timestamped {
        set(json!({"timestamp": true, "keep": 2, "latest": storage.at == "backup"}));
    }
    if storage.is_encrypted {
        set(json!({"encrypt_to": [AGE.0], "decrypt_with": AGE.2}));
        replace_small(disk, Path::new(AGE.2), AGE.1.as_bytes()).expect("a new disk doesn't fail");
    }
    if storage.at == "point" {
        set(json!({"at": "latest"}));
    }
    replace_small(disk, Path::new(CONFIG), config.to_string().as_bytes()).expect("a new disk doesn't fail");
}

/// Answers the requests that arrive at `port` until the run ends.
pub async fn serve(objects: Objects, port: u16, shared: Shared) -> turmoil::Result {
    let net = SimNet::new(HOST, &shared.network, shared.trace.clone());
    let mut listener = net.listen(&format!("0.0.0.0:{port}")).await.expect("the port is free");
    let service = objects.service(KEYS.0, KEYS.1);
    while let Ok((stream, _)) = listener.accept().await {
        rqlite::world::spawn(bucket::serve(service.clone(), stream));
    }
    Ok(())
}

/// The object store. Clones share its objects.
#[derive(Clone)]
pub struct Store {
    storage: Storage,
    objects: Objects,
    faults: Arc<StoreFaults>,
    /// The cluster that a disaster has hit.
    lost_cluster: Arc<Mutex<Option<Shared>>>,
    named_points: Arc<Mutex<Vec<NamedPoint>>>,
}

/// A name that a cluster has given to its state at `index`.
#[derive(Clone)]
pub struct NamedPoint {
    pub name: String,
    pub index: Index,
    pub cluster: Shared,
}

/// Decides which requests fail.
struct StoreFaults {
    storage: Storage,
    random: Mutex<Random>,
    outage: Range<Duration>,
    /// See [`Store::hang`].
    is_hung: AtomicBool,
    /// How many more requests get a 403 in the current burst.
    burst: Mutex<u64>,
    /// The cluster whose phases decide when there are faults.
    main: Mutex<Shared>,
    /// When a node has asked for [`NAME`] or for the [`HEARTBEAT`], for which of them, and what became of that request.
    heads: Mutex<Vec<(SystemTime, String, Outcome)>>,
    ledger: Mutex<Ledger>,
}

impl Faults for StoreFaults {
    fn fate(&self, what: &'static str, key: &str) -> Outcome {
        let Storage { refused, lost, stale, cut, unanswered, .. } = self.storage;
        let mut random = self.random.lock();
        let shared = self.main.lock().clone();
        let awaits_data = shared.history().awaits_data();
        // No stale answers while a cluster waits for its restore. Otherwise the state that it restores would be a
        // matter of luck, and couldn't be checked.
        let stale = if awaits_data { 0 } else { stale };
        let drawn = random.below(1_000);
        let is_read = matches!(what, "GetObject" | "HeadObject");
        let mut burst = self.burst.lock();
        if self.storage.has_bursts && (500..510).contains(&drawn) {
            *burst = random.between(2, 12);
            shared.history().reached.note(Event::ObjectStoreRefusalBurst);
        }
        let is_in_burst = *burst > 0;
        *burst = burst.saturating_sub(1);
        let away = if self.storage.hangs { Outcome::Never } else { Outcome::Refused(503) };
        let fate = match () {
            () if self.is_hung.load(Ordering::Relaxed) => Outcome::Never,
            // A restore or a backup starts over after several refusals, so with constant faults it might never finish.
            // If the run waits too long for one, these faults therefore pause, like all other faults.
            () if shared.phase() >= Phase::Healed || shared.lacks_writes() => Outcome::Done,
            () if self.outage.contains(&clock::elapsed()) && !awaits_data => away,
            () if is_in_burst => Outcome::Refused(403),
            () if drawn >= 1_000 - unanswered => Outcome::Never,
            () if drawn < refused => Outcome::Refused(random.one_of(REFUSALS)),
            () if drawn < refused + lost && !is_read => Outcome::ReplyLost,
            () if drawn < refused + stale && is_read => Outcome::Stale,
            () if drawn < refused + stale + cut && what == "GetObject" => Outcome::CutShort,
            () => Outcome::Done,
        };
        shared.trace.line(format_args!("{HOST} {what} {key} {fate:?}"));
        if what == "HeadObject" && [NAME, HEARTBEAT].contains(&key) {
            self.heads.lock().push((UNIX_EPOCH + clock::EPOCH + clock::elapsed(), key.into(), fate));
        }
        match fate {
            Outcome::Done => {}
            Outcome::Never => note_fault(&shared, REQUEST_TIMEOUT),
            _ => note_fault(&shared, Duration::ZERO),
        }
        let reached = match fate {
            Outcome::Refused(_) => Event::ObjectStoreRefused,
            Outcome::ReplyLost => Event::ObjectStoreAnswerLost,
            Outcome::Stale => {
                self.ledger.lock().note(clock::elapsed(), key, Fact::Stale);
                Event::ObjectStoreAnswerStale
            }
            Outcome::Never => Event::ObjectStoreSilent,
            Outcome::Done | Outcome::CutShort | Outcome::Late(_) => return fate,
        };
        shared.history().reached.note(reached);
        fate
    }

    fn witness(&self, key: &str, body: Option<&[u8]>) {
        let read = |body: &[u8]| {
            Content::read(key, || plain(body)).unwrap_or_else(|| panic!("archive: {key} doesn't have its format"))
        };
        self.ledger.lock().note(clock::elapsed(), key, body.map(read).map_or(Fact::Removed, Fact::Written));
    }

    fn refuses_condition(&self, _: &'static str, condition: &str) -> Option<u16> {
        (self.storage.refuses_quotes && condition.contains('"')).then_some(412)
    }

    fn supports_conditions(&self) -> bool {
        self.storage.is_conditional
    }
}

impl Store {
    pub fn new(storage: Storage, random: Random, shared: &Shared) -> Self {
        let outage = if storage.has_outages { random.fork("outage").outage(Duration::ZERO) } else { Range::default() };
        let random = Mutex::new(random);
        let faults = Arc::new(StoreFaults {
            storage,
            random,
            outage,
            is_hung: AtomicBool::new(false),
            burst: Mutex::new(0),
            main: shared.clone().into(),
            heads: Mutex::default(),
            ledger: Mutex::default(),
        });
        let objects = Objects::with(faults.clone());
        objects.put(BUCKET, OTHER.0, OTHER.1, BTreeMap::new());
        Self { storage, objects, faults, lost_cluster: Arc::default(), named_points: Arc::default() }
    }

    /// Answers requests until the run ends.
    pub async fn serve(self) -> turmoil::Result {
        let shared = self.faults.main.lock().clone();
        serve(self.objects, PORT, shared).await
    }

    /// Ties the faults to the phases of the cluster `main`: they end when that cluster's faults end.
    pub fn follow(&self, main: &Shared) {
        *self.faults.main.lock() = main.clone();
    }

    /// Whether the cluster owns the backup prefix, and has a backup with the clients' schema. A periodic VACUUM can
    /// cause a backup before there is a schema. A stale answer returns the backup before the last, so both count.
    pub fn has_backup(&self, shared: &Shared) -> bool {
        let backups = self.backups(shared);
        let mut newest = backups.iter().rev().take(2).filter_map(|(_, object)| uploads::read(&object.metadata).ok());
        let is_owner = |sign: bucket::Object| sign.metadata.values().any(|value| is_own(value, shared));
        self.objects.get(BUCKET, HEARTBEAT).is_some_and(is_owner)
            && !backups.is_empty()
            && newest.all(|upload| {
                shared.history().operations().state_at(upload.changed.1).is_some_and(|state| state.mark.count > 0)
            })
    }

    /// Prepares the object store and the backup settings for the `successor` of a lost cluster. Returns the lowest
    /// index that the successor's restore must reach.
    pub fn hand_over(&self, lost: &Shared, successor: &mut Options) -> Index {
        // A successor that still saw the heartbeat would rightly wait for the name.
        self.objects.erase(BUCKET, HEARTBEAT);
        let storage = successor.storage.as_mut().expect("it has this store");
        *self.lost_cluster.lock() = Some(lost.clone());
        // A recovery has to find each segment, even if no leader has reported it, and no listing shows it yet.
        let timelines = self.timelines();
        let own = timelines.iter().filter(|timeline| is_own(&timeline.directory, lost));
        let logged = own.map(Timeline::log_end).max().unwrap_or(0);
        let history = lost.history();
        let promised = &history.promised;
        match (storage.at, &promised.archived) {
            ("point", Some((timeline, index))) if storage.keep_ms.is_none() => {
                storage.at = format!("{timeline}/{index}").leak();
                storage.adopts = true;
                *index
            }
            ("backup", _) => promised.full,
            (_, archived) => {
                let reported = promised.full.max(archived.as_ref().map_or(0, |(_, index)| *index));
                reported.max(history.operations().last_index(logged))
            }
        }
    }

    /// Removes objects, corrupts them or moves them to cold storage during the chaos phase, as a lifecycle rule or a
    /// bad disk does.
    pub async fn lose_objects(&self, mut random: Random, shared: &Shared) {
        shared.wait_for(Phase::Chaos).await;
        for _ in 0..self.storage.losses {
            tokio::time::sleep(Duration::from_millis(random.between(1_000, 10_000))).await;
            let names = self.objects.names().into_iter().map(|(_, name)| name);
            let kind = random.one_of(["/pages/", "/log/"]);
            let lost = self.lost();
            let names: Vec<String> = names.filter(|name| name.contains(kind) && !lost.contains(name)).collect();
            if names.is_empty() || shared.phase() != Phase::Chaos {
                continue;
            }
            let name = &names[random.below(names.len() as u64) as usize];
            if random.chance(1, 3) {
                self.objects.make_cold(name);
                self.note_loss(name, Loss::Cold, shared);
                shared.history().reached.note(Event::ArchiveObjectsCold);
            } else if random.chance(1, 2) {
                self.lose(name, shared);
            } else {
                let mut body = self.objects.get(BUCKET, name).expect("it was listed").body.to_vec();
                let at = random.below(body.len() as u64) as usize;
                body[at] ^= 1 << random.below(8);
                self.objects.put(BUCKET, name, body, BTreeMap::new());
                self.note_loss(name, Loss::Damaged, shared);
            }
            shared.history().reached.note(Event::BaseBackupPagesLost);
            note_fault(shared, AFTERMATH);
        }
    }

    /// Removes an object behind the back of the nodes.
    pub fn lose(&self, name: &str, shared: &Shared) {
        self.objects.remove(BUCKET, name);
        self.note_loss(name, Loss::Removed, shared);
    }

    fn note_loss(&self, name: &str, loss: Loss, shared: &Shared) {
        shared.trace.line(format_args!("{HOST} loses {name}: {loss:?}"));
        self.ledger().note(clock::elapsed(), name, Fact::Lost(loss));
    }

    /// Lets listings show the objects as they were this long ago.
    pub fn set_lag(&self, lag: Duration) {
        self.ledger().note_lag(clock::elapsed(), !lag.is_zero());
        self.objects.set_listings(Listings { lag, cut_after: self.storage.cut_after });
    }

    /// During the chaos phase, makes listings lag and lets the bucket reach its quota. Truncated listings, if the run
    /// has them, continue after that phase.
    pub async fn lag_and_fill_up(&self, mut random: Random, shared: &Shared) {
        let Storage { lag_ms, fills_up, .. } = self.storage;
        self.set_lag(Duration::from_millis(lag_ms));
        shared.history().reached.add(Event::ObjectStoreListingsLag, u64::from(lag_ms > 0));
        shared.wait_for(Phase::Chaos).await;
        let filling = async {
            tokio::time::sleep(Duration::from_millis(random.between(1_000, 20_000))).await;
            if fills_up {
                self.objects.set_quota(Some(self.objects.size("")));
                shared.trace.line(format_args!("{HOST} is full"));
                shared.history().reached.note(Event::ObjectStoreFull);
                let time = Duration::from_millis(random.between(2_000, 15_000));
                self.ledger().full = Some(clock::elapsed()..clock::elapsed() + time);
                note_fault(shared, time);
                tokio::time::sleep(time).await;
                self.objects.set_quota(None);
            }
            std::future::pending::<()>().await
        };
        tokio::select! {
            biased;
            () = shared.wait_for(Phase::Draining) => {}
            () = filling => {}
        }
        self.objects.set_quota(None);
        self.set_lag(Duration::ZERO);
    }

    /// Decides whether the object store leaves all further requests unanswered.
    pub fn hang(&self, is_hung: bool) {
        self.faults.is_hung.store(is_hung, Ordering::Relaxed);
    }

    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.faults.ledger.lock()
    }

    /// Returns the timelines of all clusters as they are now, in the order in which they began.
    pub fn timelines(&self) -> Vec<Timeline> {
        self.ledger().timelines()
    }

    /// Returns the timeline to which the cluster has added last. The error is a violation.
    pub fn current_timeline(&self, shared: &Shared) -> Result<Timeline, String> {
        let own = self.timelines().into_iter().filter(|timeline| is_own(&timeline.directory, shared));
        own.max_by_key(|timeline| *timeline.written.end()).ok_or_else(|| "archive: it has never begun".into())
    }

    pub fn lost_cluster(&self) -> Option<Shared> {
        self.lost_cluster.lock().clone()
    }

    /// Returns the names of the objects of the log archive that the simulation has removed, damaged or made cold.
    pub fn lost(&self) -> Vec<String> {
        self.ledger().losses().map(|loss| loss.name.clone()).filter(|name| name.contains(".history/")).collect()
    }

    /// The names that were given, and that no client has tried to remove.
    pub fn named_points(&self) -> MutexGuard<'_, Vec<NamedPoint>> {
        self.named_points.lock()
    }

    /// Leaves a backup as rqlite makes it, in the place of the cluster's backups.
    pub fn put_backup_of_rqlite(&self) {
        // A stale read gets the version before the last, and must find this backup too. One that turns up only after the
        // cluster has begun counts as the work of a running rqlite, which a person has to settle.
        for _ in 0..2 {
            self.objects.put(BUCKET, NAME, OF_RQLITE, [("x-rqlite-auto-backup-id".into(), "7".into())].into());
        }
    }

    /// Retention period of the log archive.
    pub fn keep(&self) -> Duration {
        self.storage.keep_ms.map_or(Duration::MAX, Duration::from_millis)
    }

    /// Returns all versions of the heartbeat, the oldest first.
    pub fn heartbeats(&self) -> Vec<bucket::Object> {
        self.objects.versions(BUCKET, HEARTBEAT).into_iter().flatten().collect()
    }

    /// Upload interval of the log archive. `None`: PITR is off.
    pub fn archive_interval(&self) -> Option<Duration> {
        self.storage.archive_ms.map(Duration::from_millis)
    }
}

const ENCRYPTED: &[u8] = b"age-encryption.org/";

/// Returns an object's content without its encryption.
fn plain(body: &[u8]) -> Vec<u8> {
    if !body.starts_with(ENCRYPTED) {
        return body.into();
    }
    let key: age::x25519::Identity = AGE.1.parse().expect("the key is valid");
    age::decrypt(&key, body).expect("the key opens what the nodes have encrypted")
}

/// Records a fault that begins now, and lasts for `time`.
fn note_fault(shared: &Shared, time: Duration) {
    let until = &mut shared.history().store_fails_until;
    *until = clock::elapsed().saturating_add(time).max(*until);
}

/// Whether `text`, such as the name of an object in the log archive, contains the id of the cluster that `shared`
/// belongs to.
pub fn is_own(text: &str, shared: &Shared) -> bool {
    shared.history().cluster_ids.iter().any(|id| !id.is_empty() && text.contains(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::trace::Trace;

    #[test]
    fn faults_pause_when_a_run_waits_too_long() {
        let drawn = (0..).find_map(|seed| Storage::draw(Random::new(seed))).unwrap();
        let shared = Shared::new(Trace::silent(), 0);
        let store = Store::new(Storage { unanswered: 1_000, has_outages: false, ..drawn }, Random::new(1), &shared);
        for (awaits_data, is_late) in [(false, true), (true, false), (true, true)] {
            shared.history().prepare(0, awaits_data, false);
            shared.set_lacks_writes(is_late);
            assert_eq!(store.faults.fate("GetObject", NAME) == Outcome::Done, is_late);
        }
    }
}
