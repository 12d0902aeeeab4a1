//! Applies entries to a [`Machine`] on a disk that fails, one by one, without network, tasks or time, and compares the
//! result with a model.
//!
//! ```text
//! entries ─► machine without disk errors ─► Model: content, replicated state and answer at each index
//! entries ─► machine whose disk fails at the n-th operation ─► restart, which may fail too ─► compared with the model
//! ```

use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::EntryPayload;
use rqlite::data_dir::DataDir;
use rqlite::db::authorizer::Role;
use rqlite::db::checksums::Scrubbed;
use rqlite::db::connection::Connection;
use rqlite::db::database::{Fault, Paths};
use rqlite::db::pin::FilePin;
use rqlite::db::value::StatementResult;
use rqlite::raft::applied::Applied;
use rqlite::raft::log::Log;
use rqlite::raft::machine::{Checkpoint, Machine, Response};
use rqlite::raft::types::Entry;
use rqlite::world::{Disk, World};
use sim::database::content;
use sim::database::scratch::Scratch;
use sim::random::Random;
use sim::world::chaos::SimChaos;
use sim::world::clock::SimClock;
use sim::world::disk::{Counted, Error, Failure, PowerFailure, SimDisk};
use sim::world::entropy::SimEntropy;
use sim::world::trace::Trace;
use sim::world::vfs::{self, Registered};

/// The data directory. Its two parent directories don't exist on a new disk, so the node has to create them and make
/// them durable.
pub const DATA: &str = "/srv/rqlite/node.1";

/// A computer. It outlives the processes of its node.
pub struct Host {
    pub disk: SimDisk,
    _vfs: Registered,
}

/// One process of the node.
pub struct Node {
    pub machine: Machine,
    pub world: World,
    pub paths: Paths,
    _directory: DataDir,
}

/// What a node without disk errors computes from the entries.
pub struct Model {
    pub entries: Vec<Entry>,
    states: Vec<ExpectedState>,
}

struct ExpectedState {
    content: u64,
    applied: Applied,
    answer: String,
}

/// Limits for the index that a restart may find: everything up to `durable` must be there, and nothing after `applied`.
#[derive(Clone, Copy, Debug, Default)]
pub struct IndexBounds {
    pub durable: u64,
    pub applied: u64,
}

/// The failure at the chosen disk operation.
#[derive(Clone, Copy, Debug)]
pub enum Interruption {
    /// The power fails before the operation.
    Power(PowerFailure),
    /// The process is killed before the operation. The power fails some time later.
    Killed(PowerFailure),
    /// The operation fails, and the process ends because of it. The power fails some time later.
    Fails(Counted, Error, PowerFailure),
}

/// A read of the file that was pinned at `index`.
pub struct PinnedRead {
    pub index: u64,
    pub pin: Arc<FilePin>,
    /// The result of the first read.
    pub first: io::Result<Vec<u8>>,
}

/// One run of a script, across all restarts of its node.
pub struct Trial<'a> {
    pub host: &'a Host,
    pub model: &'a Model,
    pub bounds: IndexBounds,
    pub random: Random,
}

/// What a node does with the model's entries, until it is interrupted or done.
pub trait Script {
    fn play(&self, node: &mut Node, trial: &mut Trial<'_>) -> Result<(), Fault>;
}

impl Host {
    /// A computer with an empty disk.
    pub fn new(seed: u64) -> Self {
        let disk = SimDisk::new(seed);
        let entropy = Arc::new(SimEntropy::new(Random::new(seed)));
        let temporary = Path::new(DATA).join("tmp");
        let vfs = vfs::register(&disk, Arc::new(SimClock::new(0, 0)), entropy, &temporary);
        Self { disk, _vfs: vfs }
    }

    /// Starts the node on a disk that doesn't fail, and applies the model's entries up to `index`.
    pub fn start_at(&self, model: &Model, index: u64) -> Node {
        let mut node = self.start().expect("the node starts");
        while node.index() < index {
            node.apply(model, &mut IndexBounds::default()).expect("the disk doesn't fail");
        }
        node
    }

    /// Starts the node. The error is what the node would print.
    pub fn start(&self) -> Result<Node, String> {
        let seed = Random::new(self.disk.changes());
        // With a cache of 12 pages, SQLite writes some pages to the WAL before the transaction is committed.
        let small_cache = Box::new(|_, connection: &rusqlite::Connection| {
            connection.execute_batch("PRAGMA cache_size=12").expect("this pragma doesn't read the disk");
        });
        let world = World {
            clock: Arc::new(SimClock::new(0, 0)),
            disk: Arc::new(self.disk.clone()),
            entropy: Arc::new(SimEntropy::new(seed.clone())),
            chaos: Arc::new(SimChaos::new("node", seed.clone(), seed, Trace::silent(), small_cache)),
            ..crate::harness::real_world()
        };
        let data = Path::new(DATA);
        let directory = DataDir::open(&world, data, "1").map_err(|error| error.to_string())?;
        // A data directory without a log is refused, so this creates one. Failures of the log itself are tested in
        // `raft_log`.
        let plain = World { disk: Arc::new(self.disk.clone()), ..crate::harness::real_world() };
        let log = || Log::open(&plain, &data.join("raft"), Default::default(), |_| {});
        self.disk.undisturbed(log).map_err(|error| error.to_string())?;
        let paths = Paths::new(data);
        let machine = Machine::open(&world, &paths, Default::default()).map_err(|error| error.to_string())?;
        if let Some(damage) = machine.current().damage().get() {
            return Err(damage.text);
        }
        Ok(Node { machine, world, paths, _directory: directory })
    }
}

impl Node {
    /// Index of the last applied entry.
    pub fn index(&self) -> u64 {
        self.machine.applied().last_applied.as_ref().map_or(0, |id| id.index)
    }

    /// Opens a reader of the current database, as the pool of readers does.
    pub fn reader(&self) -> Connection {
        let path = self.paths.main(self.machine.current().generation());
        Connection::open(&path, self.world.disk.sqlite_vfs(), Role::Reader).expect("a reader can be opened")
    }

    /// Applies the next entry of the model, and compares the answer.
    pub fn apply(&mut self, model: &Model, bounds: &mut IndexBounds) -> Result<(), Fault> {
        let index = self.index() + 1;
        let entry = model.entries[index as usize - 1].clone();
        let response = self.machine.apply(entry, true)?;
        assert_eq!(self.index(), index, "the index didn't move with the applied entry");
        assert_eq!(answer(&response), model.states[index as usize].answer, "the answer differs at {index}");
        bounds.applied = bounds.applied.max(index);
        Ok(())
    }

    pub fn checkpoint(&mut self, bounds: &mut IndexBounds) -> Result<(), Fault> {
        let outcome = self.machine.checkpoint()?;
        assert_eq!(outcome, Checkpoint::Clean(Some(self.index())));
        bounds.durable = self.index();
        Ok(())
    }
}

/// Reads the rest of a pinned file, after `bytes`.
pub fn rest(pin: &FilePin, mut bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    loop {
        let more = pin.read(7000)?;
        if more.is_empty() {
            return Ok(bytes);
        }
        bytes.extend(more);
    }
}

impl Model {
    /// Computes the states from `entries`, which begin at index 1.
    pub fn new(entries: Vec<Entry>) -> Self {
        let host = Host::new(1);
        let mut node = host.start().expect("the disk doesn't fail");
        let mut states = vec![state(&node, String::new())];
        for entry in &entries {
            let response = node.machine.apply(entry.clone(), true).expect("the disk doesn't fail");
            states.push(state(&node, answer(&response)));
        }
        drop(node);
        Self { entries, states }
    }

    pub fn last(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Checks that the node has the same content and replicated state as the model at this index.
    pub fn check(&self, host: &Host, node: &Node) {
        // Whatever a crash has interrupted, each page must match its checksum.
        let scrubbed = host.disk.undisturbed(|| {
            let mut scrub = node.machine.scrub().expect("the database is open");
            assert!(scrub.has_all_checksums());
            std::iter::repeat_with(|| scrub.step().expect("the disk doesn't fail")).find(|step| *step != Scrubbed::More)
        });
        assert_eq!(scrubbed, Some(Scrubbed::All), "{:?}", node.machine.current().damage().get());
        host.disk.undisturbed(|| {
            let index = node.index();
            let want = &self.states[index as usize];
            assert_eq!(node.machine.applied(), &want.applied, "replicated state at {index}");
            let reader = node.reader();
            let check: String =
                reader.inspect(|raw| raw.query_row("PRAGMA integrity_check", [], |row| row.get(0))).expect("it runs");
            assert_eq!(check, "ok", "integrity_check at {index}");
            assert_eq!(reader.inspect(content::hash).expect("it is readable"), want.content, "content at {index}");
        });
    }

    /// Checks that a pin gives the state at its index.
    pub fn check_pin(&self, host: &Host, PinnedRead { index, pin, first }: PinnedRead) {
        // If a pin can't be read, its reader sees an error: that is allowed.
        let Ok(bytes) = first.and_then(|first| rest(&pin, first)) else { return };
        assert_eq!(bytes.len() as u64, pin.size);
        host.disk.undisturbed(|| {
            let scratch = Scratch::new();
            let database = scratch.open(&bytes).expect("the pin gives a database");
            let hash = content::hash(&database.connection).expect("the database can be read");
            assert_eq!(hash, self.states[index as usize].content, "a pin gave another state than that at {index}");
        });
    }
}

fn state(node: &Node, answer: String) -> ExpectedState {
    let content = node.reader().inspect(content::hash).expect("the database can be read");
    ExpectedState { content, applied: node.machine.applied().clone(), answer }
}

/// Returns the answer as a string, without the change counters, which depend on what the connection did before.
fn answer(response: &Response) -> String {
    let Response::Executed(executed) = response else {
        return format!("{response:?}");
    };
    let results = executed.results.iter().map(|result| match result {
        StatementResult::Write { .. } => "done".into(),
        StatementResult::Rows { rows, .. } => format!("{rows:?}"),
        StatementResult::Error(text) | StatementResult::ReadError(text) => text.to_string(),
    });
    format!("{:?} {:?}", results.collect::<Vec<_>>(), executed.error.as_ref().map(|error| &error.message))
}

/// Plays the script, with `interruption` at the `nth` operation, and checks what each restart finds. Returns false if
/// there was no such operation.
pub fn survives(model: &Model, script: &impl Script, seed: u64, nth: u64, interruption: Interruption) -> bool {
    let _context = Context(format!("seed {seed}, operation {nth}, {interruption:?}"));
    let host = Host::new(seed ^ nth << 20);
    let random = Random::new(seed ^ nth << 20).fork("fate");
    let mut trial = Trial { host: &host, model, bounds: IndexBounds::default(), random };
    let (counted, error, mode) = match interruption {
        Interruption::Power(mode) | Interruption::Killed(mode) => (Counted::Changes, Error::PowerCut, mode),
        Interruption::Fails(counted, error, mode) => (counted, error, mode),
    };
    host.disk.arm(Failure { counted, path: String::new(), after: nth, error });
    let ended = run_process(script, &mut trial);
    if host.disk.disarm() > 0 {
        assert_eq!(ended, Ok(()));
        return false;
    }
    if let (Ok(()), Interruption::Power(_) | Interruption::Killed(_)) = (&ended, interruption) {
        // The script has succeeded, so the failure must have hit an operation after its end, while the node was
        // dropped.
        assert_eq!(trial.bounds.applied, model.last());
    }
    match interruption {
        Interruption::Power(mode) => host.disk.power_fail(mode),
        Interruption::Killed(_) | Interruption::Fails(..) => host.disk.kill(),
    }
    // Restart twice. Each restart may be interrupted too. Whether it is or not, the power fails after it.
    for _ in 0..2 {
        let is_hit = trial.random.chance(1, 2);
        if is_hit {
            let after = trial.random.below(60);
            host.disk.arm(Failure { counted: Counted::Changes, path: String::new(), after, error: Error::PowerCut });
        }
        let ended = if is_hit { run_process(script, &mut trial) } else { check_start(&mut trial).map(drop) };
        assert!(ended.is_ok() || is_hit, "{ended:?}");
        host.disk.power_fail(mode);
    }
    assert_eq!(run_process(script, &mut trial), Ok(()));
    assert_eq!(trial.bounds.applied, model.last(), "the script left out the last entries");
    host.disk.power_fail(PowerFailure::DropAll);
    check_start(&mut trial).expect("the disk doesn't fail");
    true
}

/// Plays the script once for each operation, with `interruption` at that operation. Returns how many operations there
/// are.
pub fn at_every_operation(model: &Model, script: &impl Script, seed: u64, interruption: Interruption) -> u64 {
    let mut nth = 0;
    while survives(model, script, seed, nth, interruption) {
        nth += 1;
    }
    assert!(nth > 0, "the script has no operation that can fail");
    nth
}

/// Runs one process of the node, from its start until it is interrupted or done with the script.
fn run_process(script: &impl Script, trial: &mut Trial<'_>) -> Result<(), String> {
    let mut node = check_start(trial)?;
    let played = script.play(&mut node, trial);
    match &played {
        Ok(()) => trial.model.check(trial.host, &node),
        Err(_) => {
            // A checkpoint may already be queued when a fault happens. It must not make anything durable.
            let outcome = node.machine.checkpoint();
            assert!(!matches!(outcome, Ok(Checkpoint::Clean(_))), "a checkpoint after a fault");
            // The process has ended: dropping the node must write nothing more.
            trial.host.disk.cut();
        }
    }
    drop(node);
    played.map_err(|fault| fault.0)
}

/// Starts the node, and checks what it found.
fn check_start(Trial { host, model, bounds, .. }: &mut Trial<'_>) -> Result<Node, String> {
    let node = host.start().inspect_err(|why| {
        for wrong in ["damaged", "another program"] {
            assert!(!why.contains(wrong), "the node took the work of a failing disk for damage: {why}");
        }
    })?;
    let index = node.index();
    assert!(index >= bounds.durable, "recovered {index}, but {} was durable", bounds.durable);
    assert!(index <= bounds.applied, "recovered {index}, but only {} was applied", bounds.applied);
    bounds.durable = index;
    model.check(host, &node);
    host.disk.undisturbed(|| {
        let current = node.machine.current().generation();
        let left = host.disk.list(&node.paths.directory()).expect("the directory can be listed");
        let main = format!("{current}.sqlite");
        assert_eq!(
            left,
            [main.clone(), format!("{main}-sums"), format!("{main}-wal")],
            "files of other generations are left"
        );
        let left = host.disk.list(&node.paths.temporary()).expect("the directory can be listed");
        assert!(left.is_empty(), "temporary files are left: {left:?}");
    });
    Ok(node)
}

/// When a test panics, prints which case it was in.
struct Context(String);

impl Drop for Context {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("── {}", self.0);
        }
    }
}

/// An entry of term 1. Without a payload it is blank.
pub fn entry(index: u64, payload: Option<rqlite::db::command::Command>) -> Entry {
    let payload = payload.map_or(EntryPayload::Blank, |command| EntryPayload::Normal((&command).into()));
    Entry { log_id: rqlite::raft::convert::log_id(1, index), payload }
}
