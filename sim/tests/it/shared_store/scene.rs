//! An object store, and the machines of the clusters that back up to it.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bucket::{Faults, Objects, Outcome};
use parking_lot::Mutex;
use rqlite::world::disk::replace_small;
use rqlite::world::runtime::scope;
use serde_json::{Value, json};
use sim::clients::http::Client;
use sim::cluster::machine::Machine;
use sim::cluster::object_store::{self, BUCKET, CONFIG, HOST, PORT};
use sim::cluster::shared::Shared;
use sim::plan::cluster::{self, Node};
use sim::plan::options::Options;
use sim::random::Random;
use sim::world::trace::Trace;
use tokio::time::{Instant, sleep};

use crate::harness::{client_of, drive, enter};

/// Name of the backups in all settings.
pub const NAME: &str = "db.sqlite3.gz";

/// The flags for automatic backups.
pub const BACKUP: &[&str] = &["-auto-backup=/backup.json"];

/// Port of an account that may write objects, but neither read nor list them.
const WRITE_ONLY: u16 = 9001;

/// Each machine runs for this long before the next one does. The runs last for minutes, in which little happens.
const TICK: Duration = Duration::from_millis(10);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Longest wait for anything. A cluster waits for up to five minutes before it takes over the backup prefix of a lost
/// one.
const WAIT_TIMEOUT: Duration = Duration::from_secs(400);

type Act = Box<dyn FnOnce(&mut turmoil::Sim<'static>)>;

/// The object store and the simulation in which a story plays.
pub struct Scene {
    pub seed: u64,
    pub objects: Objects,
    shared: Shared,
    /// Settings that the seed decides.
    settings: Value,
    /// What is to happen to the machines before the next step of the simulation.
    acts: Rc<RefCell<Vec<Act>>>,
    /// Number of clusters that were started to check a backup.
    restored: Cell<u64>,
    outage: Outage,
}

/// A node. It is a cluster by itself, unless [`Scene::start_three`] started it.
pub struct Cluster {
    machine: Machine,
    shared: Shared,
    client: Client,
    /// What the database has to contain.
    pub rows: Vec<String>,
}

/// Makes requests fail, and refuses what the account may not do.
struct Account {
    may_read: bool,
    random: Mutex<Random>,
    /// How many of a hundred requests fail.
    failures: u64,
    outage: Outage,
}

/// Gets the operation and the key of a request, and returns what happens to it. `None` leaves that to chance.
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
}

/// Plays a story with an empty store.
pub fn run<F: Future<Output = ()> + 'static>(seed: u64, story: impl FnOnce(Scene) -> F + 'static) {
    let trace = std::env::var_os("TRACE");
    let trace = trace.map_or(Trace::silent(), |path| Trace::start(Path::new(&path)).unwrap());
    let shared = enter(seed, trace.clone());
    let mut sim = turmoil::Builder::new()
        .simulation_duration(Duration::from_secs(3600))
        .tick_duration(TICK)
        .max_message_latency(TICK)
        .tcp_capacity(65_536)
        .rng_seed(seed)
        .build();

    let mut random = Random::new(seed).fork("shared store");
    let failures = random.below(15);
    let outage = Outage::default();
    let account = |may_read, label| {
        Arc::new(Account { may_read, random: random.fork(label).into(), failures, outage: outage.clone() })
    };
    let objects = Objects::with(account(true, "reader"));
    let writer = objects.share(account(false, "writer"));
    let accounts = [(PORT, objects.clone()), (WRITE_ONLY, writer)];
    let served = shared.clone();
    sim.host(HOST, move || {
        let [usual, writer] =
            accounts.clone().map(|(port, objects)| object_store::serve(objects, port, served.clone()));
        scope(2, async move { tokio::try_join!(usual, writer).map(|_| ()) })
    });

    let settings = json!({
        "version": 1, "type": "s3", "interval": format!("{}ms", random.between(500, 5_000)),
        "no_compress": random.chance(1, 2),
        "timeout": "5m",
    });
    let acts = Rc::<RefCell<Vec<Act>>>::default();
    let scene = Scene { seed, objects, outage, shared, settings, acts: Rc::clone(&acts), restored: Cell::new(0) };
    drive(&mut sim, story(scene), |sim| acts.take().into_iter().for_each(|act| act(sim)));
    // This also writes the end of the trace.
    trace.digest();
    // The process ends soon, so all destructors are skipped. They would only get in the way.
    std::mem::forget(sim);
}

impl Scene {
    /// Returns the settings for backups with this `name`, with the fields of `more`.
    pub fn settings(&self, may_read: bool, name: &str, more: &Value) -> Value {
        let mut settings = self.settings.clone();
        settings["sub"] = object_store::location(if may_read { PORT } else { WRITE_ONLY }, name);
        for (key, value) in more.as_object().unwrap() {
            settings[key] = value.clone();
        }
        settings
    }

    /// Starts a new cluster. Its clock is wrong by this many milliseconds.
    pub async fn start(&self, name: &str, settings: Value, flags: &'static [&'static str], wrong_ms: i64) -> Cluster {
        let cluster = self.cluster(name, flags, wrong_ms);
        self.launch(&cluster, &settings).await;
        cluster
    }

    /// Starts the cluster `first`, which makes backups. `more` is added to its settings.
    pub async fn start_first(&self, more: &Value) -> Cluster {
        self.start("first", self.settings(true, NAME, more), BACKUP, 0).await
    }

    async fn launch(&self, node: &Cluster, settings: &Value) {
        replace_small(&node.machine.disk, Path::new(CONFIG), settings.to_string().as_bytes()).unwrap();
        let machine = node.machine.clone();
        self.change(move |sim| host(sim, machine)).await;
    }

    /// Starts a copy of `original`, with its disk. The two can't reach each other.
    pub async fn copy(&self, name: &str, original: &Cluster, flags: &'static [&'static str], wrong_ms: i64) -> Cluster {
        let cluster = Cluster { rows: original.rows.clone(), ..self.cluster(name, flags, wrong_ms) };
        let (machine, original) = (cluster.machine.clone(), original.machine.clone());
        self.change(move |sim| {
            machine.become_copy(&original, true);
            host(sim, machine.clone());
            sim.partition(machine.name(), original.name());
        })
        .await;
        cluster
    }

    /// Starts a new cluster of three nodes.
    pub async fn start_three(&self, settings: &Value, flags: &'static [&'static str]) -> [Cluster; 3] {
        let (voters, shared) = (cluster::Cluster { voters: 3, ..Default::default() }, self.shared.of_another_cluster());
        let nodes = ["n1", "n2", "n3"].map(|name| self.node(name, flags, 0, &voters, &shared));
        for node in &nodes {
            self.launch(node, settings).await;
        }
        nodes
    }

    fn cluster(&self, name: &str, flags: &'static [&'static str], clock_offset_ms: i64) -> Cluster {
        self.node(name, flags, clock_offset_ms, &cluster::Cluster::default(), &self.shared.of_another_cluster())
    }

    fn node(
        &self,
        name: &str,
        flags: &'static [&'static str],
        clock_offset_ms: i64,
        cluster: &cluster::Cluster,
        shared: &Shared,
    ) -> Cluster {
        let drawn = Options::draw(self.seed);
        let options = Options {
            clock_offset_ms,
            lane_longest_ms: 0,
            disk_bytes: None,
            cluster: cluster.clone(),
            delivers_changes: false,
            storage: None,
            node: Node { flags, ..drawn.node },
            ..drawn
        };
        let machine = Machine::new(name, &options, shared, true);
        Cluster { machine, shared: shared.clone(), client: client_of(name, shared), rows: Vec::new() }
    }

    /// Ends the process of a cluster's node.
    pub async fn lose(&self, cluster: &Cluster) {
        let machine = cluster.machine.clone();
        self.change(move |sim| {
            machine.disk.cut();
            sim.crash(machine.name());
        })
        .await;
    }

    /// Starts the node of a cluster again that was lost.
    pub async fn bring_back(&self, cluster: &Cluster) {
        let machine = cluster.machine.clone();
        self.change(move |sim| {
            machine.disk.kill();
            machine.begin();
            sim.bounce(machine.name());
        })
        .await;
    }

    /// Lets `act` change the machines.
    async fn change(&self, act: impl FnOnce(&mut turmoil::Sim<'static>) + 'static) {
        self.acts.borrow_mut().push(Box::new(act));
        while !self.acts.borrow().is_empty() {
            sleep(TICK).await;
        }
    }

    /// Starts a cluster from the backups with this `name`, and returns what it has.
    pub async fn restored(&self, name: &str, more: &Value) -> Vec<String> {
        self.restored.set(self.restored.get() + 1);
        let (machine, settings) = (format!("restored{}", self.restored.get()), self.settings(true, name, more));
        let mut cluster = self.start(&machine, settings, &["-auto-restore=/backup.json"], 0).await;
        let rows = cluster.wait_for("what was restored", async |client| read(client, "strong").await?.ok()).await;
        self.lose(&cluster).await;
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

    /// Makes the store refuse so many requests for the object `key` that a node gives up several times. `operation`
    /// limits this to one S3 operation.
    pub fn refuse(&self, operation: Option<&'static str>, key: &str) {
        let (failing, mut left) = (key.to_string(), 0..16);
        self.decide(move |what, key| {
            let is_meant = key == failing && operation.is_none_or(|operation| operation == what);
            (is_meant && left.next().is_some()).then_some(Outcome::Refused(503))
        });
    }

    /// From now on, a [`Rule`] decides about requests. It replaces the one before.
    pub fn decide(&self, rule: impl FnMut(&str, &str) -> Option<Outcome> + Send + 'static) {
        *self.outage.lock() = Some(Box::new(rule));
    }

    /// Removes the ownership heartbeat, which tells new clusters that the previous owner is lost.
    pub fn remove_heartbeat(&self) {
        self.objects.remove(BUCKET, &format!("{NAME}.owner/sign"));
    }
}

/// Whether the object `key` is a backup with this `name`, or with a time before it.
fn is_backup(name: &str, key: &str) -> bool {
    key.strip_suffix(name).is_some_and(|time| time.is_empty() || time.ends_with('_'))
}

fn host(sim: &mut turmoil::Sim<'static>, machine: Machine) {
    sim.host(machine.name().to_string(), move || machine.clone().run_node());
}

/// Returns the JSON of a page, if the node answers.
pub async fn get(client: &mut Client, path: &str) -> Option<Value> {
    let answer = client.get(path, Duration::from_secs(5)).await.ok()?;
    answer.json().filter(|_| answer.status == 200)
}

/// Reads all rows. `None`: the node doesn't answer, or not yet. `Err`: it answers with an error of SQL.
async fn read(client: &mut Client, level: &str) -> Option<Result<Vec<String>, String>> {
    let path = format!("/db/query?level={level}&q=SELECT%20a%20FROM%20t%20ORDER%20BY%20rowid");
    let mut found = get(client, &path).await?;
    let result = found["results"].get_mut(0)?.take();
    if let Some(error) = result["error"].as_str() {
        return Some(Err(error.into()));
    }
    let rows = result["values"].as_array()?;
    rows.iter().map(|row| row[0].as_str().map(String::from)).collect::<Option<_>>().map(Ok)
}

impl Cluster {
    pub fn name(&self) -> &str {
        self.machine.name()
    }

    /// Returns the rows that this node has, or gets from its leader; see [`read`].
    pub async fn read(&mut self, level: &str) -> Option<Result<Vec<String>, String>> {
        read(&mut self.client, level).await
    }

    /// Lets each job on the lanes with this name take `time`.
    pub fn slow_down(&self, lane: &'static str, time: Duration) {
        self.machine.disk.slow_down(lane, time);
    }

    /// Ends [`Cluster::slow_down`] for the jobs that haven't begun yet.
    pub fn speed_up(&self) {
        self.machine.disk.speed_up();
    }

    /// Returns how often a node of this cluster has begun to lead.
    pub fn terms(&self) -> u64 {
        self.shared.history().reached.count("terms with a leader")
    }

    /// Waits until that has happened more than `terms` times.
    pub async fn wait_for_leader(&self, terms: u64) {
        let began = Instant::now();
        while self.terms() <= terms {
            assert!(began.elapsed() < WAIT_TIMEOUT, "waited for leader {}", terms + 1);
            sleep(TICK).await;
        }
    }

    /// Whether this node was the last one to begin to lead.
    pub fn leads(&self) -> bool {
        self.shared.history().leader() == Some(self.name())
    }

    /// Writes one more row.
    pub async fn write(&mut self) {
        let row = format!("{} of {}", self.rows.len(), self.name());
        // The write is idempotent, because it is retried without an answer.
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
            let changed = get(client, "/status?key=store").await?["db_applied_index"].to_string();
            let backups = get(client, "/status?key=auto_backups").await?;
            let is_done = backups["last_index"] == changed.as_str();
            is_done.then(|| backups["name"].as_str().map(String::from))?
        })
        .await
    }

    /// Waits until the log archive has the last write. Returns the recovery point after it.
    pub async fn wait_for_archive(&mut self) -> String {
        self.wait_for("the last write in the log archive", async |client| {
            let changed = get(client, "/status?key=store").await?["db_applied_index"].as_u64()?;
            let history = get(client, "/status?key=auto_backups").await?["history"].take();
            let (timeline, index) = (history["line"].as_str()?, history["index"].as_u64()?);
            (changed > 0 && index >= changed).then(|| format!("{timeline}/{index}"))
        })
        .await
    }

    /// Waits until this is the reason why there is no backup.
    pub async fn wait_for_error(&mut self, why: &str) {
        self.wait_for(why, async |client| {
            let backups = get(client, "/status?key=auto_backups").await?;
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
            let store = get(client, "/status?key=store").await?;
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
            // A node that has stopped violates an invariant, which says why.
            let violation = self.shared.history().violation().map(String::from);
            assert_eq!(violation, None, "{}: waited for {what}", self.name());
            assert!(began.elapsed() < WAIT_TIMEOUT, "{}: waited for {what}", self.name());
            sleep(POLL_INTERVAL).await;
        }
    }
}
