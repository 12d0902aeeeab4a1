//! Three nodes take over the directories of rqlite, while their power fails and the network is cut.
//!
//! The seed says at which change of its disk one node loses its power first. `SEEDS=0..400` goes through those of the node that
//! replays, and of another one. More faults follow at random. With one seed, `TRACE=FILE` writes all events.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use generator::rqlite::{self as theirs, Entry, Files, Member};
use hyper::Method;
use rqlite::takeover::files;
use rqlite::takeover::survey::Survey;
use rqlite::world::disk::replace_small;
use rqlite::world::{Disk, Open};
use serde_json::{Value, json};
use sim::random::Random;
use sim::world::disk::{Counted, Error, Failure, PowerFailure, SimDisk};
use tokio::time::sleep;

use crate::harness::{database_file, for_each_seed};
use crate::restartable_cluster::{Node, run, run_here};

const DATA: &str = "/data";

/// About how many changes a node makes to its disk until it has the database.
const CHANGES: u64 = 200;

const CREATE: &str = "CREATE TABLE t(v INTEGER PRIMARY KEY); CREATE TABLE chance(n DEFAULT (random()))";

/// Shows an entry that is lost, or applied twice.
const COUNT: &str = "INSERT INTO t SELECT count(*) + 1 FROM t";

/// Shows if nodes have the results of different replays.
const DRAW: &str = "INSERT INTO chance DEFAULT VALUES";

/// Values of writes that were never acknowledged: of the last leader, and of one that was deposed.
const OPEN: u64 = 500;
const OVERRULED: u64 = 600;

/// The first value that is written after the takeover.
const LATER: u64 = 1000;

#[test]
fn no_acknowledged_write_is_lost_whatever_fails() {
    for_each_seed("0..12", |seed| run_here(seed, ["n1", "n2", "n3"], move |nodes| story(seed, nodes)));
}

async fn story(seed: u64, mut nodes: [Node; 3]) {
    let mut random = Random::new(seed).fork("takeover");
    random.shuffle(&mut nodes);
    let members: Vec<Member> = nodes.iter().map(|node| (node.name().into(), node.raft_addr(), true)).collect();
    let acknowledged = random.between(2, 40);
    let directories = directories(&mut random, &members, acknowledged);
    nodes.iter().zip(&directories).for_each(|(node, files)| put(&node.disk, files));
    let mut seen = Seen { acknowledged, first: None, written: BTreeSet::new(), tried: LATER };

    // The first node has the most recent log. Few seeds are run usually, so neighbouring ones are far apart.
    let after = seed / 2 * 37 % CHANGES;
    nodes[seed as usize % 2].disk.arm(Failure {
        counted: Counted::Changes,
        path: String::new(),
        after,
        error: Error::PowerCut,
    });
    let late = random.below(6) as usize;
    for node in nodes.iter().enumerate().filter(|(n, _)| *n != late || *n == seed as usize % 2) {
        node.1.start().await;
    }
    for _ in 0..40 {
        let longest = random.one_of([30, 200, 1500]);
        sleep(Duration::from_millis(random.below(longest))).await;
        for (node, files) in nodes.iter().zip(&directories).filter(|(node, _)| !node.disk.is_powered()) {
            fail_power(node, files, &mut random).await;
        }
        let (n, other) = (random.below(3) as usize, random.between(1, 3) as usize);
        let (one, other) = (nodes[n].name().to_string(), nodes[(n + other.min(2)) % 3].name().to_string());
        let node = &mut nodes[n];
        match random.below(12) {
            0 if !node.disk.is_armed() => fail_power(node, &directories[n], &mut random).await,
            1 => node.kill().await,
            2 => {
                let error = random.one_of([Error::PowerCut, Error::PowerCut, Error::Io, Error::NoSpace]);
                node.disk.arm(Failure {
                    counted: Counted::Changes,
                    path: String::new(),
                    after: random.below(60),
                    error,
                });
            }
            3 => turmoil::partition(one, other),
            4 => turmoil::partition_oneway(one, other),
            5 | 6 => turmoil::repair(one, other),
            _ if !node.is_running() => node.start().await,
            _ => seen.ask(node).await,
        }
    }

    for n in 0..3 {
        turmoil::repair(nodes[n].name(), nodes[(n + 1) % 3].name());
        fail_power(&nodes[n], &directories[n], &mut random).await;
        nodes[n].start().await;
    }
    nodes[2].write(LATER).await;
    let all = nodes[2].call(Method::GET, "/db/query?q=SELECT+v+FROM+t+ORDER+BY+v", "").await.unwrap();
    let all: Vec<u64> =
        all["results"][0]["values"].as_array().unwrap().iter().map(|row| row[0].as_u64().unwrap()).collect();
    assert!(seen.written.iter().all(|value| all.contains(value)), "{all:?} lacks one of {:?}", seen.written);
    for node in &mut nodes {
        node.wait_for_values(&all).await;
        assert!(seen.read(node).await, "{} doesn't answer", node.name());
        let status = node.status("store.nodes").await;
        assert_eq!(
            status.as_array().unwrap().iter().filter(|member| member["suffrage"] == "voter").count(),
            3,
            "{status}"
        );
    }
    for (node, files) in nodes.iter().zip(&directories) {
        node.kill().await;
        files::undo(&node.disk, Path::new(DATA)).unwrap();
        assert!(has_all(&node.disk, Path::new(DATA), files), "rqlite's files aren't back on {}", node.name());
    }
}

/// Returns the directories of a leader, of a follower that has all `acknowledged` writes, and of a node that is behind or was deposed.
fn directories(random: &mut Random, members: &[Member], acknowledged: u64) -> [Files; 3] {
    let insert = |value: u64| Entry::sql(&[&format!("INSERT INTO t VALUES({value})")]);
    let in_term_2 = random.below(acknowledged);
    let mut common = vec![(1, Entry::Members(members.into())), (2, Entry::sql(&[CREATE]))];
    common.extend((0..acknowledged).map(|n| (if n < in_term_2 { 2 } else { 3 }, Entry::sql(&[COUNT]))));
    common.push((3, Entry::sql(&[DRAW])));
    let open = (0..random.below(3)).map(|n| (3, insert(OPEN + n))).collect();
    let third = match random.below(3) {
        0 => (in_term_2 as usize + 2, (0..random.below(60)).map(|n| (2, insert(OVERRULED + n))).collect()),
        1 => (random.below(common.len() as u64) as usize + 1, Vec::new()),
        _ => (common.len(), Vec::new()),
    };
    let is_v10 = random.chance(2, 3);
    [(common.len(), open), (common.len(), Vec::new()), third].map(|(length, tail): (usize, Vec<_>)| {
        let entries = [&common[..length], &tail].concat();
        let covered = random.below(length as u64);
        if covered < 2 {
            return vec![theirs::log(1, &entries), ("db.sqlite".into(), b"stale".into())];
        }
        let database = database_file(&format!("{CREATE};{}", format!("{COUNT};").repeat(covered as usize - 2)));
        let mut files = theirs::snapshot(entries[covered as usize - 1].0, covered, members, database, is_v10);
        let purged = random.below(covered + 1);
        files.push(theirs::log(purged + 1, &entries[purged as usize..]));
        files
    })
}

/// What clients have been told.
struct Seen {
    acknowledged: u64,
    /// What any node has first shown of the data from rqlite.
    first: Option<Value>,
    written: BTreeSet<u64>,
    tried: u64,
}

impl Seen {
    async fn ask(&mut self, node: &mut Node) {
        if self.read(node).await {
            self.tried += 1;
            let insert = json!([format!("INSERT INTO t VALUES({})", self.tried)]).to_string();
            self.written.extend(node.call(Method::POST, "/db/execute", &insert).await.ok().map(|_| self.tried));
        }
    }

    /// A node that answers at all has the whole data of rqlite. Returns whether it has answered.
    async fn read(&mut self, node: &mut Node) -> bool {
        let counts = format!("SELECT sum(v < {OPEN}), sum(v >= {OVERRULED}), count(*) FROM t WHERE v < {LATER}");
        let answer = match node
            .call(Method::POST, "/db/query?level=none", &json!([counts, "SELECT n FROM chance"]).to_string())
            .await
        {
            Ok(answer) => answer,
            Err(error) => {
                assert!(!error.contains("no such table"), "{} answers without the data", node.name());
                return false;
            }
        };
        let (counts, chance) = (&answer["results"][0]["values"][0], &answer["results"][1]["values"]);
        assert_eq!((&counts[0], &counts[1]), (&json!(self.acknowledged), &json!(0)), "on {}", node.name());
        assert!(chance[0][0].is_i64(), "{answer}");
        let shown = json!([counts, chance]);
        assert_eq!(self.first.get_or_insert(shown.clone()), &shown, "on {}", node.name());
        true
    }
}

/// Afterwards rqlite finds its files as they were, or can't start.
async fn fail_power(node: &Node, files: &Files, random: &mut Random) {
    node.kill().await;
    node.disk.power_fail(random.one_of([PowerFailure::DropAll, PowerFailure::Random]));
    let is_guarded =
        node.disk.content(Path::new("/data/raft.db")).expect("the name is never free").starts_with(b"This is");
    let place = if is_guarded { "/data/takeover/rqlite" } else { DATA };
    assert!(has_all(&node.disk, Path::new(place), files), "{} has lost files of rqlite in {place}", node.name());
}

fn put(disk: &SimDisk, files: &Files) {
    for (name, bytes) in files {
        let path = Path::new(DATA).join(name);
        disk.create_dir(path.parent().unwrap()).unwrap();
        replace_small(disk, &path, bytes).unwrap();
        path.ancestors().skip(1).for_each(|directory| disk.sync_dir(directory).unwrap());
    }
}

fn has_all(disk: &SimDisk, directory: &Path, files: &Files) -> bool {
    files.iter().all(|(name, bytes)| disk.content(&directory.join(name)).as_ref() == Some(bytes))
}

/// The sender tries again while the node's Raft still takes the first copy for installed.
#[test]
fn a_snapshot_whose_installation_fails_is_not_confirmed() {
    run(["n1", "n2", "n3"], |mut nodes| async move {
        let members = nodes.iter().map(|node| (node.name().into(), node.raft_addr(), true)).collect();
        let log = vec![theirs::log(1, &[(1, Entry::Members(members)), (2, Entry::sql(&[CREATE, COUNT]))])];
        nodes.iter().for_each(|node| put(&node.disk, &log));
        nodes[2].disk.arm(Failure {
            counted: Counted::Changes,
            path: "2.sqlite".into(),
            after: 0,
            error: Error::PowerCut,
        });
        for node in &nodes {
            node.start().await;
        }
        nodes[0].write(LATER).await;
        sleep(Duration::from_secs(2)).await;
        assert!(!nodes[2].disk.is_powered());
        nodes[2].start().await;
        nodes[2].wait_for_values(&[1, LATER]).await;
    });
}

/// Returns the directory of a single node, with a snapshot and a log.
fn single(address: String) -> Files {
    let members = [("n1".to_string(), address, true)];
    let mut files = theirs::snapshot(2, 3, &members, database_file(&format!("{CREATE}; {COUNT}")), true);
    files.push(theirs::log(4, &vec![(2, Entry::sql(&[COUNT])); 6]));
    files
}

#[test]
fn an_undo_that_is_interrupted_can_be_repeated() {
    run(["n1"], |[mut node]| async move {
        let files = single(node.raft_addr());
        put(&node.disk, &files);
        node.start().await;
        node.write(LATER).await;
        node.kill().await;
        node.disk.keep();
        for after in 0.. {
            node.disk.restore();
            node.disk.arm(Failure { counted: Counted::Changes, path: String::new(), after, error: Error::Io });
            let first = files::undo(&node.disk, Path::new(DATA));
            if node.disk.disarm() > 0 {
                assert!(after > 20, "an undo has only {after} changes");
                break;
            }
            let is_whole = has_all(&node.disk, Path::new(DATA), &files);
            assert!(is_whole || node.disk.content(Path::new("/data/raft.db")).unwrap().starts_with(b"This is"));
            let second = files::undo(&node.disk, Path::new(DATA));
            assert!(has_all(&node.disk, Path::new(DATA), &files), "change {after}: {first:?}, then {second:?}");
            assert!(node.disk.exists(Path::new("/data/rqlited.1/db.state")).unwrap(), "change {after}");
            assert_eq!(files::owner(&node.disk, Path::new(DATA)).unwrap(), files::Owner::Rqlite, "change {after}");
        }
    });
}

/// BoltDB has no checksums, so a changed byte of SQL can't be noticed. But no entry may get lost that way.
#[test]
fn a_file_that_is_cut_or_damaged_is_refused_or_has_all_entries() {
    run(["n1"], |[node]| async move {
        let files = single(node.raft_addr());
        put(&node.disk, &files);
        let read = || Survey::read(&node.disk, Path::new(DATA)).map(|survey| (survey.position, survey.writes));
        let whole = read().unwrap();
        for (name, bytes) in &files {
            let path = Path::new(DATA).join(name);
            let file = node.disk.open(&path, Open::Write).unwrap();
            for length in (0..bytes.len()).step_by(bytes.len() / 40 + 1) {
                file.set_len(length as u64).unwrap();
                assert!(read().is_err(), "{name} is cut at {length}");
                file.write_at(bytes, 0).unwrap();
            }
            let is_used = |at: &usize| bytes[at.saturating_sub(16)..=*at].iter().any(|byte| *byte != 0);
            for at in (0..bytes.len()).filter(is_used) {
                for changed in [bytes[at] ^ 1, bytes[at] ^ 0x80, 0] {
                    file.write_at(&[changed], at as u64).unwrap();
                    // The term of the last entry can rise, and a write can become a query.
                    let is_sound =
                        |(position, writes): &(rqlite::takeover::Position, u64)| position.index == 9 && *writes >= 5;
                    assert!(read().iter().all(is_sound), "byte {at} of {name} is {changed}: {:?}", read());
                    assert!(
                        !name.ends_with("data.db") || changed == bytes[at] || read().is_err(),
                        "byte {at} of {name}"
                    );
                }
                file.write_at(&bytes[at..=at], at as u64).unwrap();
            }
            assert_eq!(read().unwrap(), whole);
        }
    });
}
