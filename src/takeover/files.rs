//! Determines whether a data directory belongs to rqlite or to this server, and transfers it from one to the other.
//!
//! The file `raft.db` decides. If it is missing, rqlite starts as a new node. If it isn't a BoltDB file, rqlite exits.
//! Each of our directories therefore has a short text file of that name, the *guard*. A single rename replaces rqlite's
//! log by the guard, or the guard by rqlite's log, so the directory changes its owner atomically.
//!
//! rqlite's files are *set aside* by giving each a second name (a hard link, or else a copy), and later removing the
//! first name.
//!
//! ```text
//! takeover/rqlite/      the second names. All exist before the guard is set; the first names are removed after that
//! takeover/state.json   the candidate that this node supports, and its progress. Written after the guard
//! takeover/new.sqlite   the rebuilt database
//! takeover/undoing      exists while rqlite's files are being put back. Names the directory to which our files move
//! ```

use std::any::Any;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Error;
use super::election::Choice;
use super::entry::Member;
use super::snapshot::{self, names};
use super::survey::{LOG, Survey};
use rqlite_base::world::disk::{read_small, remove_all, replace_small};
use rqlite_base::world::{Disk, Open};
use rqlite_db::temporary::is_temporary;

const GUARD: &str = "This is a data directory of rqlited, the server in Rust. This file keeps rqlite from starting here with an empty \
                     database.\nDon't remove it. To go back to rqlite, see the guide \"Migrate from rqlite\".\n";

/// The files and directories of rqlite, besides its log. `extensions` isn't listed and stays in place, because both
/// programs refill it at each start.
pub const NAMES_OF_RQLITE: [&str; 10] = [
    snapshot::V10,
    snapshot::V8,
    "db.sqlite",
    "db.sqlite-wal",
    "db.sqlite-shm",
    "clean_snapshot",
    "wal-staging",
    "raft",
    "cdc",
    "metrics",
];

/// The files and directories of one of our nodes. `node.json` is moved last, so as long as it is there, the move isn't
/// complete.
const NAMES_OF_NODE: [&str; 11] =
    ["applying", "cdc", "db", "db.requests", "db.state", "forming.json", "past", "raft", "reserve", "tmp", "node.json"];

const WORK: &str = "takeover";
const KEPT: &str = "takeover/rqlite";
const STATE: &str = "takeover/state.json";
const UNDOING: &str = "takeover/undoing";
pub(crate) const REBUILT_NAME: &str = "new.sqlite";

/// The progress of this node's takeover, as stored in `takeover/state.json`. A node never takes back a decision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct State {
    pub choice: Option<Choice>,
    pub outcome: Option<Outcome>,
    /// The store has been opened with the outcome.
    pub is_done: bool,
}

/// How the election has ended for this node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Outcome {
    pub has_won: bool,
    pub incarnation: String,
    /// Index of the last entry in the winner's log.
    pub index: u64,
    pub members: Vec<Member>,
}

/// The program to which a data directory belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The directory is ours, or no program has used it yet.
    Node,
    /// The directory is ours, as the result of a takeover.
    TakenOver(Outcome),
    Rqlite,
    /// rqlite's files are set aside, but the store hasn't been opened yet.
    Changing,
}

/// What the file `raft.db` is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Log {
    Nothing,
    Guard,
    Rqlite,
}

type Lock = Box<dyn Any + Send + Sync>;

/// A directory that is being taken over. It is locked against both programs.
pub struct Directory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// `None` until the guard is set, that is, while the directory still belongs to rqlite.
    state: Option<State>,
    locks: Vec<Lock>,
}

/// Determines which program owns the directory at `path`.
pub fn owner(disk: &dyn Disk, path: &Path) -> Result<Owner, Error> {
    if !disk.stat(path).is_ok_and(|stat| stat.is_dir) {
        return Ok(Owner::Node);
    }
    let has = |name: &str| exists(disk, &path.join(name));
    let shown = path.display();
    let has_work = disk.stat(&path.join(WORK)).is_ok_and(|stat| stat.is_dir);
    if has_work && has(UNDOING)? {
        return Err(Error::Refused(format!("-undo-takeover was interrupted in {shown}; run it again")));
    }
    let log = log(disk, path)?;
    let is_node = has("node.json")?;
    Ok(match if has_work { read_state(disk, path)? } else { None } {
        Some(State { is_done: true, outcome: Some(outcome), .. }) if is_node => Owner::TakenOver(outcome),
        Some(State { is_done: true, .. }) => {
            let why =
                format!("{shown} was taken over, but has lost node.json; restore the whole directory, or empty it");
            return Err(Error::Refused(why));
        }
        Some(_) if log == Log::Rqlite => {
            return Err(Error::Refused(format!(
                "rqlite has started as a new node in {shown} while its data was set aside in {KEPT}; move one of the two to a \
                 directory of its own"
            )));
        }
        Some(_) => Owner::Changing,
        None if is_node => Owner::Node,
        None if log == Log::Guard && has_work && has(KEPT)? => Owner::Changing,
        None if log == Log::Rqlite || has(snapshot::V10)? || has(snapshot::V8)? || has("snapshots")? => Owner::Rqlite,
        None => Owner::Node,
    })
}

/// Writes the guard, which keeps rqlite from starting in a node's directory. If rqlite has already run there, leaves
/// its log in place and returns a warning for the operator.
pub fn guard(disk: &dyn Disk, path: &Path) -> Result<Option<String>, Error> {
    let file = path.join(LOG);
    match log(disk, path)? {
        Log::Guard => Ok(None),
        Log::Nothing => replace_small(disk, &file, GUARD.as_bytes()).map(|()| None).map_err(Error::io(&file)),
        Log::Rqlite => Ok(Some(format!(
            "rqlite has run in this node's directory, and has left {}. What was written to it is not in this node's database, and \
             it may have replaced the automatic backup. To get at its data, move {LOG}, {} and db.sqlite* to a new directory, and \
             start a node there",
            file.display(),
            if exists(disk, &path.join(snapshot::V8))? { snapshot::V8 } else { snapshot::V10 },
        ))),
    }
}

/// Returns where rqlite's files are kept in the directory at `path`, if they still are.
pub fn kept(disk: &dyn Disk, path: &Path) -> Option<PathBuf> {
    Some(path.join(KEPT)).filter(|kept| disk.exists(&kept.join(LOG)).unwrap_or(false))
}

/// Locks rqlite's log, or the guard. rqlite holds this lock while it runs.
pub fn lock(disk: &dyn Disk, path: &Path) -> Result<Lock, Error> {
    let file = path.join(LOG);
    // Check first that the file exists, because locking it would create it.
    disk.stat(&file).map_err(Error::reading(&file))?;
    lock_file(disk, &file)
}

/// Fails if rqlite's directory at `path` has an extension that isn't among the file names in `ours`. Without that
/// extension, the statements that use it would fail, both in the replay and when the application sends them later.
pub fn check_extensions(disk: &dyn Disk, path: &Path, ours: &[String]) -> Result<(), Error> {
    let directory = path.join("extensions");
    let stem = |name: &String| name.split('.').next().unwrap_or_default().to_string();
    let mut missing = names(disk, &directory)?;
    missing.retain(|theirs| !ours.iter().any(|ours| stem(ours) == stem(theirs)));
    if missing.is_empty() {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "rqlite ran with the extensions {}, which this node lacks; add them to -extensions-path (in a container: to /opt/extensions and \
         SQLITE_EXTENSIONS). If the application doesn't use them, or they have other names now, move these files out of {}",
        missing.join(", "),
        directory.display()
    )))
}

impl Directory {
    /// Locks a directory whose [`owner`] is [`Owner::Rqlite`] or [`Owner::Changing`].
    pub fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<Self, Error> {
        if exists(&*disk, &path.join(STATE))? {
            guard(&*disk, path)?;
        }
        let locks = vec![lock(&*disk, path)?];
        let state = match owner(&*disk, path)? {
            Owner::Rqlite if log(&*disk, path)? == Log::Guard => {
                return Err(Error::damaged(&path.join(LOG), "it is missing"));
            }
            Owner::Rqlite => None,
            Owner::Changing => Some(read_state(&*disk, path)?.unwrap_or_default()),
            Owner::Node | Owner::TakenOver(_) => return Err(Error::InUse(path.join(LOG))),
        };
        if state.is_none() {
            // Remove what an earlier attempt has left. rqlite may have run since, so those files may be outdated.
            clear(&*disk, path)?;
        }
        let mut directory = Self { disk, path: path.into(), state, locks };
        directory.prepare().map_err(Error::io(path))?;
        if let Some(state) = directory.state.clone() {
            directory.save(state)?;
            directory.remove_first_names()?;
        }
        Ok(directory)
    }

    /// Returns where rqlite's files are now.
    pub fn source(&self) -> PathBuf {
        if self.state.is_some() { self.path.join(KEPT) } else { self.path.clone() }
    }

    /// Returns the file for the rebuilt database.
    pub fn rebuilt(&self) -> PathBuf {
        self.path.join(WORK).join(REBUILT_NAME)
    }

    /// Records that the store has been opened with the outcome, and unlocks the directory.
    pub fn finish(mut self) -> Result<(), Error> {
        self.save(State { is_done: true, ..self.state() })
    }

    pub(crate) fn state(&self) -> State {
        self.state.clone().unwrap_or_default()
    }

    /// Makes `state` durable. The first time, this sets rqlite's files aside: other nodes will rely on this one, so
    /// rqlite must not start here any more.
    pub(crate) fn save(&mut self, state: State) -> Result<(), Error> {
        let is_first = self.state.is_none();
        if is_first {
            self.set_guard()?;
        }
        let file = self.path.join(STATE);
        let bytes = serde_json::to_vec(&state).expect("the state is plain data");
        replace_small(&*self.disk, &file, &bytes).map_err(Error::io(&file))?;
        if state.is_done || state.outcome.as_ref().is_some_and(|outcome| !outcome.has_won) {
            remove_rebuilt(&*self.disk, &self.path)?;
        }
        self.state = Some(state);
        if is_first { self.remove_first_names() } else { Ok(()) }
    }

    /// Creates the directories for the takeover and for SQLite's temporary files. Also fsyncs the directories, because
    /// an earlier process may have left changes that aren't durable yet.
    fn prepare(&self) -> io::Result<()> {
        let temporary = self.path.join("tmp");
        self.disk.create_dir(&self.path.join(WORK))?;
        self.disk.create_dir(&temporary)?;
        for name in self.disk.list(&temporary)?.iter().filter(|name| is_temporary(name)) {
            self.disk.remove(&temporary.join(name))?;
        }
        self.disk.sync_dir(&self.path.join(WORK))?;
        self.disk.sync_dir(&self.path)
    }

    fn set_guard(&mut self) -> Result<(), Error> {
        assert!(self.state.is_none(), "rqlite's files would be set aside a second time");
        let disk = &*self.disk;
        let kept = self.path.join(KEPT);
        disk.create_dir(&kept).map_err(Error::io(&kept))?;
        for name in [LOG].iter().chain(&NAMES_OF_RQLITE) {
            link_all(disk, &self.path.join(name), &kept.join(name)).map_err(Error::io(&self.path.join(name)))?;
        }
        // The guard is renamed within one directory, which is atomic on any file system.
        let file = self.path.join(LOG);
        let new = snapshot::with_suffix(&self.path.join(LOG), ".tmp");
        let written = [&kept, &self.path.join(WORK)].into_iter().try_for_each(|directory| disk.sync_dir(directory));
        written.and_then(|()| replace_small(disk, &new, GUARD.as_bytes())).map_err(Error::io(&new))?;
        self.locks.push(lock_file(disk, &new)?);
        // Set the state before the rename. The rename may take effect even if it reports an error. The second name is
        // then the only one that rqlite's log has, and `drop` must not remove it.
        self.state = Some(State::default());
        disk.rename(&new, &file).and_then(|()| disk.sync_dir(&self.path)).map_err(Error::io(&file))
    }

    fn remove_first_names(&self) -> Result<(), Error> {
        assert!(self.state.is_some(), "rqlite's files would be removed before they were set aside");
        // Once `node.json` exists, some of these names, such as `raft`, belong to the node's own files.
        if exists(&*self.disk, &self.path.join("node.json"))? {
            return Ok(());
        }
        for name in NAMES_OF_RQLITE {
            if exists(&*self.disk, &self.path.join(KEPT).join(name))? {
                remove(&*self.disk, &self.path.join(name))?;
            }
        }
        self.disk.sync_dir(&self.path).map_err(Error::io(&self.path))
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if self.state.is_none() {
            // Errors are ignored: leftovers are harmless for rqlite, and the next attempt removes them.
            let _ = clear(&*self.disk, &self.path);
            let _ = self.disk.remove_dir(&self.path.join("tmp"));
        }
    }
}

/// Puts rqlite's files back into the directory at `path`. Returns the directory to which the node's files have moved,
/// if it had any. If this is interrupted, neither program starts until it has run again.
pub fn undo(disk: &dyn Disk, path: &Path) -> Result<Option<PathBuf>, Error> {
    let marker = path.join(UNDOING);
    let kept_files = path.join(KEPT);
    let has = |name: &str| exists(disk, &path.join(name));
    disk.stat(path).map_err(Error::io(path))?;
    let _node = has("LOCK")?.then(|| lock_file(disk, &path.join("LOCK"))).transpose()?;
    let begun = read_small(disk, &marker).map_err(Error::io(&marker))?;
    if begun.is_none() {
        check_undo(disk, path)?;
    }
    guard(disk, path)?;
    let _log = lock(disk, path)?;
    let name = match begun {
        Some(name) => String::from_utf8_lossy(&name).into_owned(),
        None => {
            let taken = names(disk, path)?;
            let name = (1..).map(|n| format!("rqlited.{n}")).find(|name| !taken.contains(name)).expect("one is free");
            replace_small(disk, &marker, name.as_bytes()).map_err(Error::io(&marker))?;
            name
        }
    };
    let ours = path.join(name);
    let rename = |from: &Path, to: &Path, name: &str| {
        if !exists(disk, &from.join(name))? {
            return Ok(());
        }
        let moved = disk.create_dir(to).and_then(|()| disk.rename(&from.join(name), &to.join(name)));
        moved.and_then(|()| disk.sync_dir(to)).and_then(|()| disk.sync_dir(from)).map_err(Error::io(&from.join(name)))
    };
    if has("node.json")? {
        NAMES_OF_NODE.iter().try_for_each(|name| rename(path, &ours, name))?;
    }
    for name in NAMES_OF_RQLITE {
        if exists(disk, &kept_files.join(name))? {
            // An attempt to start rqlite in the meantime may have created a file of this name, which has to make room.
            rename(path, &ours.join("left-by-rqlite"), name)?;
            rename(&kept_files, path, name)?;
        }
    }
    rename(&kept_files, path, LOG)?;
    remove(disk, &path.join("LOCK"))?;
    remove(disk, &path.join(STATE))?;
    let _ = disk.remove_dir(&path.join("tmp"));
    clear(disk, path)?;
    Ok(exists(disk, &ours.join("node.json"))?.then_some(ours))
}

fn check_undo(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    let shown = path.display();
    let why = match (log(disk, path)?, kept(disk, path)) {
        (Log::Rqlite, _) if !exists(disk, &path.join("node.json"))? => format!("{shown} is rqlite's already"),
        (Log::Rqlite, _) => format!("rqlite has newer files in {shown}; move {LOG} and the others elsewhere first"),
        (_, None) => {
            format!("{shown} has none in {KEPT}; take a backup, and load it into rqlite with an empty directory")
        }
        (_, Some(kept)) => match Survey::read(disk, &kept) {
            Err(Error::Damaged { path, why }) => format!("{}: {why}", path.display()),
            // An earlier release may have taken over files that this one refuses. rqlite can use them all the same.
            Err(Error::Unprovable(_)) => return Ok(()),
            read => return read.map(drop),
        },
    };
    Err(Error::Undo(why))
}

fn log(disk: &dyn Disk, path: &Path) -> Result<Log, Error> {
    let file = path.join(LOG);
    let mut start = [0; 32];
    match disk.open(&file, Open::Read).and_then(|file| file.read_at(&mut start, 0)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Log::Nothing),
        Err(error) => Err(Error::io(&file)(error)),
        Ok(_) => Ok(if GUARD.as_bytes().starts_with(&start) { Log::Guard } else { Log::Rqlite }),
    }
}

fn lock_file(disk: &dyn Disk, file: &Path) -> Result<Lock, Error> {
    disk.lock(file).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => Error::InUse(file.into()),
        _ => Error::io(file)(error),
    })
}

fn read_state(disk: &dyn Disk, path: &Path) -> Result<Option<State>, Error> {
    let file = path.join(STATE);
    let Some(bytes) = read_small(disk, &file).map_err(Error::io(&file))? else { return Ok(None) };
    serde_json::from_slice(&bytes).map_err(|error| Error::io(&file)(error.into()))
}

/// Links the file or directory tree at `from` to `to`, durably. Does nothing if `from` doesn't exist.
fn link_all(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    match disk.stat(from) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(stat) if !stat.is_dir => disk.link(from, to),
        Ok(_) => {
            disk.create_dir(to)?;
            disk.list(from)?.iter().try_for_each(|name| link_all(disk, &from.join(name), &to.join(name)))?;
            disk.copy_access(from, to);
            disk.sync_dir(to)
        }
    }
}

/// Removes the files that a takeover has created, from a directory that belongs to rqlite.
fn clear(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    remove_rebuilt(disk, path)?;
    for name in [KEPT, "takeover/state.json.tmp", "takeover/undoing.tmp", "raft.db.tmp", "raft.db.tmp.tmp", UNDOING] {
        remove(disk, &path.join(name))?;
    }
    // This fails, and the directory stays, if somebody else has put a file into it.
    let _ = disk.remove_dir(&path.join(WORK));
    disk.sync_dir(path).map_err(Error::io(path))
}

fn remove_rebuilt(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    let file = path.join(WORK).join(REBUILT_NAME);
    ["", "-wal", "-shm", "-journal"].iter().try_for_each(|suffix| remove(disk, &snapshot::with_suffix(&file, suffix)))
}

fn remove(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    if exists(disk, path)? { remove_all(disk, path).map_err(Error::io(path)) } else { Ok(()) }
}

fn exists(disk: &dyn Disk, path: &Path) -> Result<bool, Error> {
    disk.exists(path).map_err(Error::io(path))
}
