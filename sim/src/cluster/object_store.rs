//! The object store for automatic backups: a simulated S3 server on a machine of its own. At the end of a run, all
//! backups in it are checked.
//!
//! The store refuses requests, loses answers, returns old objects, doesn't answer at all, cuts bodies short, and may
//! ignore the conditions of writes. Nodes crash and restart while they upload.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bucket::{Faults, Name, Object, Objects, Outcome};
use parking_lot::Mutex;
use rqlite::backup::archive::archiver::FIRST_BACKOFF_FACTOR;
use rqlite::backup::archive::pages::needed_objects;
use rqlite::world::Net;
use rqlite::world::disk::replace_small;
use serde_json::{Value, json};

use super::shared::{Phase, Shared};
use crate::checks::invariants::uploads::{self, Upload};
use crate::checks::invariants::{retention, roots};
use crate::clients::http::Client;
use crate::database::backup_form::{Form, Format};
use crate::plan::storage::Storage;
use crate::random::Random;
use crate::world::clock;
use crate::world::disk::SimDisk;
use crate::world::net::SimNet;

/// Name of the store's machine.
pub const HOST: &str = "s3";
/// Port of the account that all clusters of a usual run have.
pub const PORT: u16 = 9000;
pub const BUCKET: &str = "backups";
const NAME: &str = "db.sqlite3.gz";
/// Name and content of an object that belongs to somebody else.
const OTHER: (&str, &[u8]) = ("db.sqlite3.gz.2025", b"nobody touches this");
const KEYS: (&str, &str) = ("AKIDEXAMPLE", "secret");

/// The statuses with which S3 or a proxy refuses a valid request. Those that say something about the object (404, 412)
/// or the store's features (501) are left out.
const REFUSALS: [u16; 11] = [301, 307, 400, 403, 408, 409, 429, 500, 502, 503, 504];

/// A node's timeout for a request to the store.
///
/// Source: `docs/design/backup-and-restore.md`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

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
    let config = json!({
        "version": 1, "type": "s3", "interval": format!("{}ms", storage.interval_ms), "verify": "10s",
        "sub": location(PORT, NAME),
        "no_compress": !storage.is_compressed, "vacuum": storage.is_vacuumed,
        "history": storage.archive_ms.map(|every| {
            let time = |ms: Option<u64>| ms.map(|ms| format!("{ms}ms"));
            json!({
                "every": time(Some(every)), "keep": time(storage.keep_ms), "keep_hourly": storage.keep_ms.map(|keep| keep % 3),
                "base_every": time(storage.base_ms), "renew_after": time(storage.renew_ms),
            })
        }),
    });
    let written = replace_small(disk, Path::new(CONFIG), config.to_string().as_bytes());
    written.expect("a new disk doesn't fail");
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
    /// Names of the objects of pages that were removed or damaged on purpose.
    lost: Arc<Mutex<Vec<String>>>,
    shared: Shared,
}

/// Decides which requests fail.
struct StoreFaults {
    storage: Storage,
    random: Mutex<Random>,
    /// Until when an unanswered request blocks a node.
    waiting_until: Mutex<Duration>,
    shared: Shared,
}

impl Faults for StoreFaults {
    fn fate(&self, what: &'static str, key: &str) -> Outcome {
        let Storage { refused, lost, stale, cut, unanswered, .. } = self.storage;
        let mut random = self.random.lock();
        let drawn = random.below(1_000);
        let is_read = matches!(what, "GetObject" | "HeadObject");
        let fate = match () {
            () if self.shared.phase() >= Phase::Healed => Outcome::Done,
            () if drawn >= 1_000 - unanswered => Outcome::Never,
            () if drawn < refused => Outcome::Refused(random.one_of(REFUSALS)),
            () if drawn < refused + lost && !is_read => Outcome::ReplyLost,
            () if drawn < refused + stale && is_read => Outcome::Stale,
            () if drawn < refused + stale + cut && what == "GetObject" => Outcome::CutShort,
            () => Outcome::Done,
        };
        self.shared.trace.line(format_args!("{HOST} {what} {key} {fate:?}"));
        let reached = match fate {
            Outcome::Refused(_) => "uploads: store refuses",
            Outcome::ReplyLost => "uploads: answer lost",
            Outcome::Stale => "uploads: old answer",
            Outcome::Never => {
                // After the first base backup has failed, the leader pauses for as long as that took (`FIRST_BACKOFF_FACTOR`).
                let pauses = if key.contains("/base/") || key.contains("/pages/") { FIRST_BACKOFF_FACTOR } else { 0 };
                let mut until = self.waiting_until.lock();
                *until = (clock::elapsed() + REQUEST_TIMEOUT * (1 + pauses)).max(*until);
                "uploads: no answer"
            }
            Outcome::Done | Outcome::CutShort => return fate,
        };
        self.shared.history().reached.note(reached);
        fate
    }

    fn supports_conditions(&self) -> bool {
        self.storage.is_conditional
    }
}

impl Store {
    pub fn new(storage: Storage, random: Random, shared: &Shared) -> Self {
        let (random, waiting_until) = (Mutex::new(random), Mutex::default());
        let faults = Arc::new(StoreFaults { storage, random, waiting_until, shared: shared.clone() });
        let objects = Objects::with(faults.clone());
        objects.put(BUCKET, OTHER.0, OTHER.1, BTreeMap::new());
        Self { storage, objects, faults, lost: Arc::default(), shared: shared.clone() }
    }

    /// Answers requests until the run ends.
    pub async fn serve(self) -> turmoil::Result {
        serve(self.objects, PORT, self.shared).await
    }

    /// Asks the leader about its last backup until the chaos phase ends, as an operator's monitoring does.
    pub async fn watch(self, mut client: Client) {
        let interval = Duration::from_millis(self.storage.interval_ms).max(Duration::from_secs(1));
        while self.shared.phase() < Phase::Draining {
            tokio::time::sleep(interval).await;
            let Some(leader) = self.shared.history().leader().map(str::to_string) else { continue };
            client.switch_to_machine(&leader);
            let status = client.get("/status?key=auto_backups", interval).await;
            let index = status.ok().and_then(|status| status.json()?["last_index"].as_str()?.parse::<u64>().ok());
            let Some(index) = index.filter(|index| *index > 0) else { continue };
            let versions = self.objects.versions(BUCKET, NAME).into_iter().flatten();
            let stored: Vec<Upload> = versions.filter_map(|object| uploads::read(&object.metadata).ok()).collect();
            let mut history = self.shared.history();
            history.reached.note("uploads: reported");
            history.record_check(uploads::check_reported(&leader, index, &stored));
        }
    }

    /// Removes or damages objects of pages during the chaos phase, as a lifecycle rule or a bad disk does.
    pub async fn lose_pages(self, mut random: Random) {
        self.shared.wait_for(Phase::Chaos).await;
        for _ in 0..self.storage.losses {
            tokio::time::sleep(Duration::from_millis(random.between(1_000, 10_000))).await;
            let names = self.objects.names().into_iter().map(|(_, name)| name);
            let names: Vec<String> =
                names.filter(|name| name.contains("/pages/") && !self.lost.lock().contains(name)).collect();
            if names.is_empty() || self.shared.phase() != Phase::Chaos {
                continue;
            }
            let name = &names[random.below(names.len() as u64) as usize];
            let mut body = self.objects.get(BUCKET, name).expect("it was listed").body.to_vec();
            if random.chance(1, 2) {
                self.objects.remove(BUCKET, name);
            } else {
                let at = random.below(body.len() as u64) as usize;
                body[at] ^= 1 << random.below(8);
                self.objects.put(BUCKET, name, body, BTreeMap::new());
            }
            self.shared.trace.line(format_args!("{HOST} loses {name}"));
            self.shared.history().reached.note("history: pages lost");
            self.lost.lock().push(name.clone());
        }
    }

    /// Returns the names of the objects that [`Store::lose_pages`] has hit.
    pub fn lost(&self) -> Vec<String> {
        self.lost.lock().clone()
    }

    /// Checks that no root came before its pages, or has outlived them.
    fn check_roots(&self) -> Result<(), String> {
        let names = self.objects.names().into_iter().chain(self.objects.removed());
        let read = |(_, name): Name| {
            let versions = self.objects.versions(BUCKET, &name);
            let first = versions.iter().flatten().next()?;
            let needs =
                name.ends_with(".root.gz").then(|| needed_objects(&name, &first.body).expect("nobody damages roots"));
            let (written, exists) = (first.modified.duration_since(UNIX_EPOCH).ok()?, versions.last()?.is_some());
            let exists = exists || self.lost.lock().contains(&name);
            Some((name, roots::Object { written, exists, needs: needs.unwrap_or_default() }))
        };
        let objects: BTreeMap<String, roots::Object> = names.filter_map(read).collect();
        let collected = objects.iter().filter(|(name, object)| name.contains("/retired/") && !object.exists).count();
        self.shared.history().reached.add("history: pages collected", collected as u64);
        roots::check(&objects, self.storage.keep_ms.map_or(Duration::ZERO, Duration::from_millis))
    }

    /// Whether a node may still wait for an answer that never comes. That fault lasts until the node tries again.
    pub fn blocks_a_node(&self) -> bool {
        clock::elapsed() < *self.faults.waiting_until.lock()
    }

    /// Upload interval of the log archive. `None`: PITR is off.
    pub fn archive_interval(&self) -> Option<Duration> {
        self.storage.archive_ms.map(Duration::from_millis)
    }

    /// Returns all objects that the log archive ever had.
    fn archive(&self) -> Vec<retention::Object> {
        let (there, removed) = (self.objects.names(), self.objects.removed());
        let all = there.into_iter().map(|name| (name, true)).chain(removed.into_iter().map(|name| (name, false)));
        let read = |((_, name), exists): (Name, bool)| {
            let (directory, file) = name.rsplit_once('/')?;
            let (timeline, kind) = directory.strip_prefix(NAME)?.rsplit_once('/')?;
            if matches!(kind, "kept" | "retired") {
                return None;
            }
            let last = self.objects.versions(BUCKET, &name).into_iter().flatten().next_back()?;
            Some(retention::Object {
                timeline: timeline.into(),
                is_base: kind == "base",
                index: file.split('.').next()?.parse().ok()?,
                written: last.modified.duration_since(UNIX_EPOCH).ok()?,
                exists,
            })
        };
        all.filter_map(read).collect()
    }

    /// Waits until the newest backup holds the last change of the database, which is at `index`. Then checks all
    /// backups that were ever stored.
    pub async fn check(&self, index: u64) {
        for _ in 0..600 {
            let newest = self.objects.get(BUCKET, NAME).and_then(|object| uploads::read(&object.metadata).ok());
            if newest.is_some_and(|upload| upload.changed.1 == index) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        // Leave the present leader enough time to upload the same state again, which would be wrong.
        tokio::time::sleep(Duration::from_millis(self.storage.interval_ms) * 3).await;
        let versions: Vec<Object> = self.objects.versions(BUCKET, NAME).into_iter().flatten().collect();
        let read = versions.iter().map(|object| uploads::read(&object.metadata)).collect::<Result<Vec<Upload>, _>>();
        let roots = self.check_roots();
        let mut history = self.shared.history();
        history.record_check(roots);
        history.reached.add("uploads", versions.len() as u64);
        let Some(states) = history.record_check(read) else { return };
        let result = uploads::check(&states, index, self.storage.is_conditional);
        history.record_check(result);
        let (probe, heartbeat, archive) =
            (format!("{NAME}.probe"), format!("{NAME}.owner/sign"), format!("{NAME}.history/"));
        let is_other = |name: &str| ![NAME, &probe, &heartbeat].contains(&name) && !name.starts_with(&archive);
        let others = self.objects.names().into_iter().filter(|(_, name)| is_other(name));
        let result = uploads::check_others(&others.map(|(_, name)| name).collect::<Vec<_>>(), OTHER.0);
        history.record_check(result);
        if let Some(keep) = self.storage.keep_ms {
            let archive = self.archive();
            let removed = archive.iter().filter(|object| !object.exists).count();
            history.reached.add("history: objects not kept", removed as u64);
            history.record_check(retention::check(&archive, Duration::from_millis(keep)));
        }
        if self.objects.get(BUCKET, OTHER.0).is_none_or(|object| object.body != OTHER.1) {
            history.record_violation("uploads: somebody else's object was changed".into());
        }
        drop(history);
        let format = if self.storage.is_vacuumed { Format::Vacuum } else { Format::Binary };
        let form = Form { format, is_compressed: self.storage.is_compressed, is_noleader: true };
        for (object, upload) in versions.into_iter().zip(states) {
            self.shared.check_backup(None, form, Some(upload.changed.1), &object.body);
        }
    }
}
