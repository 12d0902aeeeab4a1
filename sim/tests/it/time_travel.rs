//! Runs time-travel queries while leaders are killed and older databases are loaded. At every recovery point and on
//! every node, the rows are those that a model had then, and a comparison finds the differences that the model has. The
//! whole database, a table or a single write is undone, and sometimes the undo too.
//!
//! `SEEDS=0..300` plays that many seeds, as in `shared_store`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use rqlite::go::time::rfc3339;
use rqlite::world::Clock;
use serde_json::{Value, json};
use sim::clients::http::Client;
use sim::plan::options::Options;
use sim::random::Random;
use sim::world::clock::SimClock;
use tokio::time::sleep;

use crate::shared_store::scene::{BACKUP, Cluster, NAME, Scene};
use crate::shared_store::{SEEDS, play};

/// Number of things that happen in a story.
const STEPS: u64 = 40;

/// A pause in which no write begins, so that a time is certainly before the next one.
const MARGIN: Duration = Duration::from_millis(50);

/// After this time, no node works on an unanswered request any more.
const SETTLED: Duration = Duration::from_secs(60);

const CALL_TIMEOUT: Duration = Duration::from_secs(20);

type Rows = BTreeMap<u64, String>;

#[test]
fn every_recovery_point_is_as_it_was() {
    play(SEEDS, travel);
}

/// The write number `n`, with the rows before and after it.
#[derive(Clone)]
struct Change {
    n: u64,
    before: Rows,
    after: Rows,
}

/// A cluster, and what it must contain.
struct Story {
    scene: Scene,
    nodes: [Cluster; 3],
    random: Random,
    /// The clock of all nodes.
    clock: SimClock,
    /// The node that is dead.
    lost: Option<usize>,
    rows: Rows,
    /// Number of writes so far.
    writes: u64,
    /// Recovery points, each with its rows.
    points: Vec<(String, Rows)>,
    changes: Vec<Change>,
    /// A file of the database, and its rows.
    backup: Option<(Bytes, Rows)>,
}

async fn travel(scene: Scene) {
    let settings = scene.settings(true, NAME, &json!({"history": {"every": "1s", "base_every": "5s"}}));
    let nodes = scene.start_three(&settings, BACKUP).await;
    let random = Random::new(scene.seed).fork("past");
    let clock = SimClock::new(0, Options::draw(scene.seed).clock_drift_ms);
    let (rows, points, changes) = (Rows::new(), Vec::new(), Vec::new());
    let mut story = Story { scene, nodes, random, clock, lost: None, rows, writes: 0, points, changes, backup: None };
    story.create().await;
    for _ in 0..STEPS {
        match story.random.below(20) {
            0..=1 => story.fail_over().await,
            2 => story.back_up().await,
            3 => story.load().await,
            4..=6 => story.query_point().await,
            7 => story.compare().await,
            8 => story.undo().await,
            _ => story.write().await,
        }
    }
    for _ in 0..5 {
        story.query_point().await;
    }
}

impl Story {
    /// Returns a random node that is running.
    fn node(&mut self) -> &mut Cluster {
        let living: Vec<usize> = (0..self.nodes.len()).filter(|node| self.lost != Some(*node)).collect();
        let chosen = living[self.random.below(living.len() as u64) as usize];
        &mut self.nodes[chosen]
    }

    /// Creates the tables, and waits until the log archive has begun.
    async fn create(&mut self) {
        let tables = json!([
            "CREATE TABLE IF NOT EXISTS done(n INTEGER PRIMARY KEY)",
            "CREATE TABLE IF NOT EXISTS t(a INTEGER PRIMARY KEY, b)"
        ]);
        let body = Bytes::from(tables.to_string());
        self.node()
            .wait_for("the tables", async |client| results(client, "/db/execute", body.clone()).await?.ok())
            .await;
        // The log archive begins shortly after the first write, and has nothing from before.
        self.write().await;
        let has_begun = async |client: &mut Client| {
            let writes = answer(client, Method::GET, "/db/log?limit=1").await?;
            (!writes["writes"][0]["before"].as_str()?.starts_with("recent/")).then_some(())
        };
        self.node().wait_for("the log archive", has_begun).await;
        self.points.clear();
        self.write().await;
        self.query_point().await;
        self.changes.clear();
    }

    /// Adds a recovery point to the model: a time after all writes so far, and before all later ones.
    async fn add_point(&mut self) {
        sleep(MARGIN).await;
        let now = Duration::from_millis(self.clock.unix_now().as_millis() as u64);
        sleep(MARGIN).await;
        self.points.push((rfc3339(Some(now)), self.rows.clone()));
    }

    /// Changes some rows, here and in the model.
    async fn write(&mut self) {
        self.writes += 1;
        let (n, part, before) = (self.writes, self.random.below(5), self.rows.clone());
        let change = match self.random.below(4) {
            0 => {
                self.rows.retain(|a, _| a % 5 != part);
                format!("DELETE FROM t WHERE a % 5 = {part}")
            }
            1 => {
                self.rows.iter_mut().filter(|(a, _)| **a % 5 == part).for_each(|(_, b)| *b = format!("changed by {n}"));
                format!("UPDATE t SET b = 'changed by {n}' WHERE a % 5 = {part}")
            }
            _ => {
                self.rows.insert(n, "new".into());
                format!("INSERT INTO t VALUES({n}, 'new')")
            }
        };
        // The write is retried without an answer, but the primary key lets it happen only once.
        let body = Bytes::from(json!([format!("INSERT INTO done VALUES({n})"), change]).to_string());
        let written = self.node().wait_for("a write", async |client| {
            match results(client, "/db/execute?transaction", body.clone()).await? {
                Err(why) if !why.contains("UNIQUE") => None,
                _ => Some(()),
            }
        });
        written.await;
        self.changes.push(Change { n, before, after: self.rows.clone() });
        self.add_point().await;
    }

    /// Queries a random recovery point through a random node.
    async fn query_point(&mut self) {
        let Some((point, wanted)) = pick(&self.points, self.random.next()) else { return };
        let path = at(&point);
        let node = self.node();
        let found = node.wait_for(&format!("the state of {point}"), async |client| rows(client, &path).await).await;
        assert_eq!(found, wanted, "{} showed another state of {point}", node.name());
    }

    /// Kills the leader, or starts the node again that was killed before.
    async fn fail_over(&mut self) {
        self.lost = match self.lost {
            Some(lost) => {
                self.scene.bring_back(&self.nodes[lost]).await;
                None
            }
            None => {
                let leader = self.nodes.iter().position(Cluster::leads).expect("there was a leader");
                self.scene.lose(&self.nodes[leader]).await;
                Some(leader)
            }
        };
    }

    async fn back_up(&mut self) {
        let file = self.node().wait_for("a backup", async |client| {
            let answer = client.get("/db/backup", CALL_TIMEOUT).await.ok()?;
            (answer.status == 200).then_some(answer.body)
        });
        self.backup = Some((file.await, self.rows.clone()));
    }

    /// Replaces the database by an earlier one.
    async fn load(&mut self) {
        let Some((file, rows)) = self.backup.take() else { return };
        self.calm_down().await;
        let loaded = self.node().wait_for("a load", async |client| {
            let answer = client.post("/db/load", file.clone(), SETTLED).await.ok()?;
            (answer.status == 200 && !answer.text().contains("error")).then_some(())
        });
        loaded.await;
        self.rows = rows;
        self.add_point().await;
    }

    /// Starts all nodes, and waits until no request without an answer can happen any more. It could not be told apart
    /// from later requests.
    async fn calm_down(&mut self) {
        if self.lost.is_some() {
            self.fail_over().await;
        }
        sleep(SETTLED).await;
    }

    /// Asks what a restore of the table to a random recovery point would change.
    async fn compare(&mut self) {
        let Some((point, then)) = pick(&self.points, self.random.next()) else { return };
        let (path, wanted) = (format!("/db/compare?at={point}&table=t"), counts(&self.rows, &then, 0));
        let found = self.node().wait_for("a comparison", async |client| answer(client, Method::GET, &path).await).await;
        assert_eq!(counted(&found), wanted, "compared with {point}: {found}");
    }

    /// Undoes a write, or restores the table or the database. Then perhaps undoes that too.
    async fn undo(&mut self) {
        self.calm_down().await;
        let before = self.rows.clone();
        let drawn = self.random.next();
        let (parameters, kept) = if self.random.chance(1, 2) {
            let Some((point, then)) = pick(&self.points, drawn) else { return };
            self.rows = then;
            (format!("at={point}{}", if self.random.chance(1, 2) { "&table=t" } else { "" }), 0)
        } else {
            let Some(Change { n, before: then, after: since }) = pick(&self.changes, drawn) else { return };
            let Some(write) = self.find(n).await else { return };
            let mut kept = 0;
            for a in then.keys().chain(since.keys()).collect::<BTreeSet<_>>() {
                match (then.get(a), since.get(a), before.get(a)) {
                    (then, since, _) if then == since => {}
                    (then, since, now) if since == now => match then {
                        Some(b) => drop(self.rows.insert(*a, b.clone())),
                        None => drop(self.rows.remove(a)),
                    },
                    _ => kept += 1,
                }
            }
            (format!("write={write}"), kept)
        };
        let path = format!("/db/restore?{parameters}");
        let found = self.node().wait_for("a restore", async |client| answer(client, Method::POST, &path).await).await;
        assert_eq!(counted(&found), counts(&before, &self.rows, kept), "{path}: {found}");
        self.check(&path).await;
        if let Some(undo) = found["undo"].as_str().filter(|_| self.random.chance(1, 2)) {
            self.node().wait_for("an undo", async |client| answer(client, Method::POST, undo).await).await;
            self.rows = before;
            self.check(undo).await;
        }
        self.add_point().await;
    }

    /// Compares the rows with those of the model.
    async fn check(&mut self, after: &str) {
        let path = "/db/query?level=strong&q=SELECT%20a,b%20FROM%20t";
        let found = self.node().wait_for("the rows", async |client| rows(client, path).await).await;
        assert_eq!(found, self.rows, "after {after}");
    }

    /// Returns the entry of the write `n`, as `TIMELINE/INDEX`. `None`: it is in the log more than once, and one of them has failed.
    async fn find(&mut self, n: u64) -> Option<String> {
        let path = format!("/db/log?text=INSERT%20INTO%20done%20VALUES({n})");
        let found = self.node().wait_for("the log", async |client| answer(client, Method::GET, &path).await).await;
        let [write] = &found["writes"].as_array()?[..] else { return None };
        let (timeline, index) = write["before"].as_str()?.split_once('/')?;
        Some(format!("{timeline}/{}", index.parse::<u64>().unwrap() + 1))
    }
}

/// Returns the item that the random number `drawn` selects. `None`: there are no items.
fn pick<T: Clone>(items: &[T], drawn: u64) -> Option<T> {
    items.get(drawn as usize % items.len().max(1)).cloned()
}

/// Returns how many rows a restore adds, removes and changes to get from `now` to `then`, and how many it keeps.
fn counts(now: &Rows, then: &Rows, kept: u64) -> [u64; 4] {
    let added = then.keys().filter(|a| !now.contains_key(a)).count();
    let removed = now.keys().filter(|a| !then.contains_key(a)).count();
    let changed = then.iter().filter(|(a, b)| now.get(a).is_some_and(|now| now != *b)).count();
    [added as u64, removed as u64, changed as u64, kept]
}

/// Returns the same numbers from an answer.
fn counted(answer: &Value) -> [u64; 4] {
    let table = answer["tables"].as_array().unwrap().iter().find(|table| table["name"] == "t");
    ["added", "removed", "changed", "kept"].map(|key| table.map_or(0, |table| table[key].as_u64().unwrap()))
}

/// Sends a request without a body. `None`: there is no answer, or not yet.
async fn answer(client: &mut Client, method: Method, path: &str) -> Option<Value> {
    let answer = client.call(method, path, "", SETTLED).await.ok()?;
    answer.json().filter(|_| answer.status == 200)
}

fn at(point: &str) -> String {
    format!("/db/query?at={point}&q=SELECT%20a,b%20FROM%20t")
}

/// Sends a request with SQL. `None`: there is no answer, or not yet. `Err`: a statement has failed.
async fn results(client: &mut Client, path: &str, body: Bytes) -> Option<Result<Value, String>> {
    let method = if body.is_empty() { Method::GET } else { Method::POST };
    let answer = client.call(method, path, body, CALL_TIMEOUT).await.ok()?;
    let found = answer.json().filter(|_| answer.status == 200)?;
    if found["error"].is_string() {
        return None;
    }
    let failed = found["results"].as_array()?.iter().find_map(|result| result["error"].as_str());
    Some(failed.map_or(Ok(found.clone()), |why| Err(why.into())))
}

async fn rows(client: &mut Client, path: &str) -> Option<Rows> {
    let found = results(client, path, Bytes::new()).await?.expect("the table exists since the log archive began");
    let Some(values) = found["results"][0]["values"].as_array() else { return Some(Rows::new()) };
    Some(values.iter().map(|row| (row[0].as_u64().unwrap(), row[1].as_str().unwrap().into())).collect())
}
