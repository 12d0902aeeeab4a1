//! An object store for a script, and the clusters that back up to it.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bucket::{Faults, Objects, Outcome};
use parking_lot::Mutex;
use rqlite::world::Event;
use rqlite::world::disk::replace_small;
use rqlite::world::runtime::scope;
use serde_json::{Value, json};
use sim::clients::http::Client;
use sim::cluster::object_store::{self, BUCKET, CONFIG, HOST, PORT};
use sim::cluster::recovery::recover;
use sim::cluster::shared::Shared;
use sim::plan::cluster::Cluster;
use sim::plan::options::Options;
use sim::random::Random;
use tokio::time::{Instant, sleep};

use super::{LATENCY, NODES, Node, Stage};

/// Name of the backups in all settings.
pub const NAME: &str = "db.sqlite3.gz";

/// The flags for automatic backups.
pub const BACKUP: &[&str] = &["-auto-backup=/backup.json"];

/// Port of an account that may write objects, but neither read nor list them.
const WRITE_ONLY: u16 = 9001;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Longest wait for anything. A cluster waits for up to five minutes before it takes over the backup prefix of a lost
/// one.
const WAIT_TIMEOUT: Duration = Duration::from_secs(400);

/// The object store of a script. It fails at random, as the seed decides.
pub struct Scene {
    pub seed: u64,
    pub objects: Objects,
    stage: Stage,
    /// Settings that the seed decides.
    settings: Value,
    /// Number of clusters that were started to check a backup.
    restored: Cell<u64>,
    outage: Outage,
    ignores_conditions: Arc<AtomicBool>,
}

/// An account at the object store. It makes some requests fail, and refuses those for which it has no permission.
struct Account {
    may_read: bool,
    random: Mutex<Random>,
    /// How many of a hundred requests fail.
    failures: u64,
    outage: Outage,
    ignores_conditions: Arc<AtomicBool>,
}

/// A function that gets the operation and the key of a request, and returns what happens to the request. With `None`,
/// the request fails or succeeds at random as usual.
type Rule = Box<dyn FnMut(&str, &str) -> Option<Outcome> + Send>;
type Outage = Arc<Mutex<Option<Rule>>>;

impl Faults for Account {
    fn fate(&self, what: &'static str, key: &str) -> Outcome {
        let is_read = ["HeadObject", "GetObject", "ListObjectsV2", "ListMultipartUploads"].contains(&what);
        if is_read && !self.may_read {
            return Outcome::Refused(403);
        }
        if let Some(fate) = self.outage.lock().as_mut().and_then(|rule| rule(what, key)) {
            return fate;
        }
        let mut random = self.random.lock();
        if random.below(100) >= self.failures {
            return Outcome::Done;
        }
        if is_read || random.chance(1, 2) { Outcome::Refused(503) } else { Outcome::ReplyLost }
    }

    fn supports_conditions(&self) -> bool {
        !self.ignores_conditions.load(Ordering::Relaxed)
    }
}

impl Scene {
    pub(super) fn new(stage: Stage) -> Self {
        let seed = stage.seed;
        let served = stage.outside.clone();
        let mut random = Random::new(seed).fork("shared store");
        let failures = random.below(15);
        let outage = Outage::default();
        let ignores_conditions = Arc::<AtomicBool>::default();
        let account = |may_read, label| {
            let (outage, ignores_conditions) = (outage.clone(), ignores_conditions.clone());
            Arc::new(Account { may_read, random: random.fork(label).into(), failures, outage, ignores_conditions })
        };
        let objects = Objects::with(account(true, "reader"));
        let writer = objects.share(account(false, "writer"));
        let accounts = [(PORT, objects.clone()), (WRITE_ONLY, writer)];
        stage.driver.host(HOST, move || {
            let [usual, writer] =
                accounts.clone().map(|(port, objects)| object_store::serve(objects, port, served.clone()));
            scope(2, async move { tokio::try_join!(usual, writer).map(|_| ()) })
        });

        let settings = json!({
            "version": 1, "type": "s3", "interval": format!("{}ms", random.between(500, 5_000)),
            "no_compress": random.chance(1, 2),
            "timeout": "5m",
        });
        Self { seed, objects, outage, ignores_conditions, stage, settings, restored: Cell::new(0) }
    }

    /// Returns the settings for backups with this `name`, with the fields of `more`.
    pub fn settings(&self, may_read: bool, name: &str, more: &Value) -> Value {
        let mut settings = self.settings.clone();
        settings["sub"] = object_store::location(if may_read { PORT } else { WRITE_ONLY }, name);
        for (key, value) in more.as_object().unwrap() {
            settings[key] = value.clone();
        }
        settings
    }

    /// Starts a new cluster of one node. Its clock is wrong by this many milliseconds.
    pub async fn start(&self, name: &str, settings: Value, flags: &'static [&'static str], wrong_ms: i64) -> Node {
        let node = self.node(name, flags, wrong_ms, 0, &self.stage.history());
        launch(&node, &settings).await;
        node
    }

    /// Returns the machine of a new cluster of one node, which doesn't run yet.
    pub fn machine(&self, name: &str, flags: &'static [&'static str]) -> Node {
        self.node(name, flags, 0, 0, &self.stage.history())
    }

    /// Starts the cluster `first`, which makes backups. `more` is added to its settings.
    pub async fn start_first(&self, more: &Value) -> Node {
        self.start("first", self.settings(true, NAME, more), BACKUP, 0).await
    }

    /// Starts a copy of `original`, with its disk. The two can't reach each other.
    pub async fn copy(&self, name: &str, original: &Node, flags: &'static [&'static str], wrong_ms: i64) -> Node {
        let mut node = self.node(name, flags, wrong_ms, 0, &self.stage.history());
        node.rows.clone_from(&original.rows);
        node.machine.become_copy(&original.machine, true);
        node.start().await;
        turmoil::partition(name, original.name());
        node
    }

    /// Lets a new node without any flags join the cluster of `member`.
    pub async fn join(&self, name: &str, member: &Node) -> Node {
        let node = self.node(name, &[], 0, 0, &member.shared);
        node.join(member).await;
        node
    }

    /// Starts a new cluster of three nodes.
    pub async fn start_three(&self, settings: &Value, flags: &'static [&'static str]) -> [Node; 3] {
        self.start_each(settings, [flags; 3]).await
    }

    /// Like [`Scene::start_three`], but with separate flags for each node.
    pub async fn start_each(&self, settings: &Value, flags: [&'static [&'static str]; 3]) -> [Node; 3] {
        let shared = self.stage.history();
        let nodes = [0, 1, 2].map(|number| self.node(NODES[number], flags[number], 0, 3, &shared));
        for node in &nodes {
            launch(node, settings).await;
        }
        nodes
    }

    fn node(
        &self,
        name: &str,
        flags: &'static [&'static str],
        clock_offset_ms: i64,
        voters: u64,
        shared: &Shared,
    ) -> Node {
        let options = Options { clock_offset_ms, ..self.stage.options(Cluster { voters, ..Cluster::default() }) };
        Node::new(name, options, flags, &self.stage, shared)
    }

    /// Starts a cluster from the backups with this `name`, and returns the rows that it has restored.
    pub async fn restored(&self, name: &str, more: &Value) -> Vec<String> {
        self.restored.set(self.restored.get() + 1);
        let machine = format!("restored{}", self.restored.get());
        let settings = self.settings(true, name, more);
        let mut cluster = self.start(&machine, settings, &["-auto-restore=/backup.json"], 0).await;
        let rows = cluster.wait_for("what was restored", async |client| read(client, "strong").await?.ok()).await;
        cluster.lose().await;
        rows
    }

    /// Removes all backups with these names, and their ownership heartbeats, as a lifecycle rule would.
    pub fn clean_up(&self, names: &[&str]) {
        for (bucket, key) in self.objects.names() {
            if names.iter().any(|name| is_backup(name, &key) || key == format!("{name}.owner/sign")) {
                self.objects.remove(&bucket, &key);
            }
        }
    }

    /// Returns the indexes of all base backups, the lowest first.
    pub fn bases(&self) -> Vec<u64> {
        let index = |key: &str| key.rsplit_once("/base/")?.1.split_once('.')?.0.parse().ok();
        let mut bases: Vec<u64> = self.objects.names().iter().filter_map(|(_, key)| index(key)).collect();
        bases.sort_unstable();
        bases
    }

    pub fn has_backup(&self, name: &str) -> bool {
        self.objects.names().iter().any(|(_, key)| is_backup(name, key))
    }

    /// Makes the object store refuse the next requests for the object `key`, often enough that a node runs out of
    /// retries several times. If `operation` is set, only that S3 operation is refused.
    pub fn refuse(&self, operation: Option<&'static str>, key: &str) {
        let failing = key.to_string();
        let mut left = 0..16;
        self.decide(move |what, key| {
            let is_meant = key == failing && operation.is_none_or(|operation| operation == what);
            (is_meant && left.next().is_some()).then_some(Outcome::Refused(503))
        });
    }

    /// From now on, `rule` decides what happens to each request. It replaces the previous [`Rule`].
    pub fn decide(&self, rule: impl FnMut(&str, &str) -> Option<Outcome> + Send + 'static) {
        *self.outage.lock() = Some(Box::new(rule));
    }

    /// From now on, the object store carries out conditional writes whether or not their conditions are met.
    pub fn ignore_conditions(&self) {
        self.ignores_conditions.store(true, Ordering::Relaxed);
    }

    /// Removes the ownership heartbeat. Its absence tells new clusters that the previous owner is lost.
    pub fn remove_heartbeat(&self) {
        self.objects.remove(BUCKET, &format!("{NAME}.owner/sign"));
    }
}

/// Whether the object `key` is a backup with this `name`, with or without a timestamp before the name.
fn is_backup(name: &str, key: &str) -> bool {
    key.strip_suffix(name).is_some_and(|time| time.is_empty() || time.ends_with('_'))
}

async fn launch(node: &Node, settings: &Value) {
    replace_small(&node.disk, Path::new(CONFIG), settings.to_string().as_bytes()).unwrap();
    node.start().await;
}

/// Returns the JSON of a page, if the node answers.
pub async fn page(client: &mut Client, path: &str) -> Option<Value> {
    let answer = client.get(path, Duration::from_secs(5)).await.ok()?;
    answer.json().filter(|_| answer.status == 200)
}

/// Reads all rows. `None`: the node doesn't answer, or not yet. `Err`: it answers with an SQL error.
async fn read(client: &mut Client, level: &str) -> Option<Result<Vec<String>, String>> {
    let path = format!("/db/query?level={level}&q=SELECT%20a%20FROM%20t%20ORDER%20BY%20rowid");
    let mut found = page(client, &path).await?;
    let result = found["results"].get_mut(0)?.take();
    if let Some(error) = result["error"].as_str() {
        return Some(Err(error.into()));
    }
    let rows = result["values"].as_array()?;
    rows.iter().map(|row| row[0].as_str().map(String::from)).collect::<Option<_>>().map(Ok)
}

impl Node {
    /// Returns the rows that this node has, or gets from its leader; see [`read`].
    pub async fn read(&mut self, level: &str) -> Option<Result<Vec<String>, String>> {
        read(&mut self.client, level).await
    }

    /// Recovers the state `at` from the object store on this node's machine.
    pub async fn recover(&self, at: &str) -> Result<(), String> {
        recover(&self.machine, at.parse()?, &mut Random::new(0), &self.shared).await.map(drop)
    }

    /// Runs `sql` on this node alone, after its next entry.
    pub fn corrupt(&self, sql: &'static str) {
        self.machine.corrupt(sql);
    }

    pub fn damage_a_page(&self) {
        self.machine.damage_a_page();
    }

    /// Pauses the node's process for good.
    pub fn pause(&self) {
        self.machine.gate.close_after(0);
    }

    /// Lets each job on the lanes with this name take `time`.
    pub fn slow_down(&self, lane: &'static str, time: Duration) {
        self.machine.disk.slow_down(lane, time);
    }

    /// Puts this node's clock forward, or back.
    pub fn shift_clock(&self, ms: i64) {
        self.machine.shift_clock(ms);
    }

    /// Ends [`Node::slow_down`] for the jobs that haven't begun yet.
    pub fn speed_up(&self) {
        self.machine.disk.speed_up();
    }

    /// Returns how often `event` has happened in this cluster.
    pub fn count(&self, event: Event) -> u64 {
        self.shared.history().reached.count(event)
    }

    /// Returns how often a node of this cluster has begun to lead.
    pub fn terms(&self) -> u64 {
        self.count(Event::TermWithLeader)
    }

    /// Waits until [`Node::terms`] exceeds `terms`.
    pub async fn wait_for_leader(&self, terms: u64) {
        let began = Instant::now();
        while self.terms() <= terms {
            assert!(began.elapsed() < WAIT_TIMEOUT, "waited for leader {}", terms + 1);
            sleep(LATENCY).await;
        }
    }

    /// Whether this node was the last one to begin to lead.
    pub fn leads(&self) -> bool {
        self.shared.history().leader() == Some(self.name())
    }

    /// Writes one more row.
    pub async fn write(&mut self) {
        let row = format!("{} of {}", self.rows.len(), self.name());
        // The write must be idempotent, because it is retried if there is no answer.
        let insert = format!("INSERT OR IGNORE INTO t VALUES('{row}')");
        let statements = json!(["CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)", insert]);
        self.post("/db/execute", statements, Duration::from_secs(5)).await;
        self.rows.push(row);
    }

    /// Repeats a request until it succeeds.
    pub async fn post(&mut self, path: &str, body: Value, timeout: Duration) {
        self.wait_for(path, async |client| {
            let answer = client.post(path, body.to_string(), timeout).await;
            answer.ok().filter(|answer| answer.status == 200 && !answer.text().contains("error"))
        })
        .await;
    }

    /// Waits until there is a backup of the last write. Returns the name of the backups.
    pub async fn wait_for_backup(&mut self) -> String {
        self.wait_for("a backup of the last write", async |client| {
            let changed = page(client, "/status?key=store").await?["db_applied_index"].to_string();
            let backups = page(client, "/status?key=auto_backups").await?;
            let is_done = backups["last_index"] == changed.as_str();
            is_done.then(|| backups["name"].as_str().map(String::from))?
        })
        .await
    }

    /// Waits until the log archive has the last write. Returns the recovery point after it.
    pub async fn wait_for_archive(&mut self) -> String {
        self.wait_for("the last write in the log archive", async |client| {
            let changed = page(client, "/status?key=store").await?["db_applied_index"].as_u64()?;
            let history = page(client, "/status?key=auto_backups").await?["history"].take();
            let timeline = history["line"].as_str()?;
            let index = history["index"].as_u64()?;
            (changed > 0 && index >= changed).then(|| format!("{timeline}/{index}"))
        })
        .await
    }

    /// Waits until `/status` reports a backup error that contains `why`.
    pub async fn wait_for_error(&mut self, why: &str) {
        self.wait_for(why, async |client| {
            let backups = page(client, "/status?key=auto_backups").await?;
            backups["last_error"].as_str()?.contains(why).then_some(())
        })
        .await;
    }

    /// Waits until this very node has these rows, and no others.
    pub async fn wait_for_rows(&mut self, rows: &[String]) {
        self.wait_for("the rows", async |client| read(client, "none").await?.ok().filter(|found| found == rows)).await;
    }

    /// Returns the name that the backups of this cluster get if another cluster has the backup prefix [`NAME`].
    pub async fn own_prefix(&mut self) -> String {
        let id = self.wait_for("the cluster's id", async |client| {
            let store = page(client, "/status?key=store").await?;
            store["cluster_id"].as_str().filter(|id| !id.is_empty()).map(String::from)
        });
        format!("{NAME}.{}", id.await)
    }

    /// Polls until `poll` returns a value.
    pub async fn wait_for<T>(&mut self, what: &str, mut poll: impl AsyncFnMut(&mut Client) -> Option<T>) -> T {
        let began = Instant::now();
        loop {
            if let Some(found) = poll(&mut self.client).await {
                return found;
            }
            assert!(began.elapsed() < WAIT_TIMEOUT, "{}: waited for {what}", self.name());
            sleep(POLL_INTERVAL).await;
        }
    }
}
