//! Opens the data directory: checks that it belongs to this node and that nothing is missing, and locks it.
//!
//! A directory that fails these checks is left as it was.

pub mod unused;

use std::any::Any;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::db::database::{Paths, generation_of};
use crate::db::state;
use crate::db::temporary::is_temporary;
use crate::raft::log;
use crate::raft::usage::Usage;
use crate::takeover::{self, files};
use crate::world::disk::{read_small, remove_all, replace_small, shortage};
use crate::world::{Disk, Open, World};

/// Version of the directory's format. Raise it when older programs can't read the directory any more.
const FORMAT: u64 = 1;

/// Size of the file `reserve`. A start that finds the disk full deletes this file, which makes room for the vote,
/// `db.state` and the first entries of a term.
const RESERVE: u64 = 8 << 20;

// The reserve must cover a whole segment of the log, because those first entries may need a new one.
const _: () = assert!(RESERVE >= log::SEGMENT_BYTES);

/// The directories of a node. A first start may leave them empty if it is interrupted before it writes `node.json`.
const DIRECTORIES: &[&str] = &["db", "raft", "raft/log", "tmp"];

/// Whether a node creates a file or directory called `name` in `directory`, at some time after it has written
/// `node.json`. If such a file exists before `node.json`, it belongs to somebody else, and the node would overwrite or
/// remove it.
fn is_needed(directory: &str, name: &str) -> bool {
    match directory {
        "" => [
            "applying",
            "cdc",
            "db.requests",
            "db.state",
            "db.state.tmp",
            "extensions",
            "forming.json",
            "past",
            "reserve",
            "restoring",
        ]
        .contains(&name),
        "db" => generation_of(name).is_some(),
        "raft" => ["peers.info", "peers.json", "vote", "vote.tmp"].contains(&name),
        "raft/log" => name.ends_with(".seg"),
        _ => is_temporary(name),
    }
}

/// Why the data directory can't be used. Each message is one line that names the path.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("data directory {} is rqlite's, and has to be taken over first", .0.display())]
    MadeByRqlite(PathBuf),
    #[error(transparent)]
    Takeover(#[from] takeover::Error),
    #[error(
        "data directory {} contains {name}, but no node.json, and a node needs this name; give it another directory",
        path.display()
    )]
    Foreign { path: PathBuf, name: String },
    #[error("data directory {path}: this is a file, or a link that leads nowhere. To serve a SQLite file, start a node with \
         `rqlited DIRECTORY`, and load the file with `rqlite '.restore {path}'`", path = .0.display())]
    NoDirectory(PathBuf),
    #[error(
        "data directory {}: {part} is missing; restore the whole directory, or empty it and let the node join its cluster \
         again", path.display()
    )]
    Missing { path: PathBuf, part: String },
    #[error("data directory {} is in use by another process", .0.display())]
    InUse(PathBuf),
    #[error("data directory {}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error("{}: format {found} is newer than format {FORMAT} of this program; use a newer version", path.display())]
    Newer { path: PathBuf, found: u64 },
    #[error(
        "{}: damaged: {why}; restore the whole directory, or empty it and let the node join its cluster again",
        path.display()
    )]
    Damaged { path: PathBuf, why: &'static str },
    #[error(
        "{}: this directory belongs to node {found}, not {wanted}; use `-node-id {found}` or another directory",
        path.display()
    )]
    OtherNode { path: PathBuf, found: String, wanted: String },
    #[error(
        "data directory {} was copied from node {node_id}; if that node is gone for good, use `-node-id {node_id}`, \
         otherwise another directory",
        path.display()
    )]
    Copied { path: PathBuf, node_id: String },
}

/// An open data directory. It stays locked until this value is dropped.
pub struct DataDir {
    _lock: Box<dyn Any + Send + Sync>,
    path: PathBuf,
    node: NodeFile,
    /// Whether the directory held a node before this start.
    pub is_preexisting: bool,
}

/// The content of `node.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct NodeFile {
    node_id: String,
    /// Whether both the log and the database have been created. If a part of them is missing after that, it has been
    /// lost.
    is_complete: bool,
    /// A random name that distinguishes this directory from every other one that a node with this id had. Empty if an
    /// older version wrote the file.
    instance: String,
    /// Whether the directory got its instance when it was created. Releases before 0.5.0 don't record that.
    began_with_instance: bool,
    /// Location of the backup (`-auto-restore`) that this node was to start from; empty if there is none.
    begins_with: String,
    /// The value of `-at` that went with it.
    begins_at: String,
    /// The last location of backups whose directory this node has created, or found usable.
    prepared_store: String,
    /// Set while the files of an [`unused`] node are being removed.
    is_discarded: bool,
    /// When the directory `db` was created, if the file system records that. A copy of the data directory has a later
    /// time, which is how copies are recognised.
    created: Option<u64>,
}

impl DataDir {
    /// Opens the directory at `path` for the node `node_id`, and creates it if it doesn't exist. A directory that is
    /// refused is left as it was.
    pub fn open(world: &World, path: &Path, node_id: &str) -> Result<Self, Error> {
        let disk = &*world.disk;
        check(disk, path, node_id)?;
        disk.create_dir(path).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => Error::NoDirectory(path.to_path_buf()),
            _ => Error::Io { path: path.to_path_buf(), error },
        })?;
        let lock = lock(disk, path)?;

        // Check again: another process may have changed the directory before we had the lock.
        let found = check(disk, path, node_id)?;
        for directory in DIRECTORIES.iter().map(|name| path.join(name)) {
            disk.create_dir(&directory).map_err(io(&directory))?;
        }
        if !found.as_ref().is_some_and(|node| node.is_complete) {
            make_names_durable(disk, path)?;
        }
        let is_preexisting = found.is_some();
        let mut node = found.unwrap_or_else(|| NodeFile {
            node_id: node_id.into(),
            began_with_instance: true,
            ..NodeFile::default()
        });
        if is_preexisting {
            // The directory belongs to this node, so files that are named like its temporary files are its own.
            remove_temporary_files(disk, path).map_err(io(path))?;
            reserve(disk, path).map_err(io(&path.join("reserve")))?;
        }
        let created = disk.created(&path.join("db"));
        if node.instance.is_empty() || node.created != created {
            if node.instance.is_empty() {
                node.instance = draw_instance(world);
            }
            node.created = created;
            node.write(disk, path)?;
        }
        if !is_preexisting {
            reserve(disk, path).map_err(io(&path.join("reserve")))?;
        }
        match files::guard(disk, path) {
            Ok(None) => {}
            Ok(Some(found)) => tracing::error!("{found}"),
            Err(error) => tracing::warn!("{error}; until the next start, nothing keeps rqlite from starting here"),
        }
        Ok(Self {
            _lock: lock,
            path: path.to_path_buf(),
            is_preexisting: node.is_complete || was_in_use(disk, path).map_err(io(path))?,
            node,
        })
    }

    /// Returns the id of the node that the directory at `path` belongs to; `None` if no node has used it yet. Also
    /// `None` if it is a copy or can't be read, which [`DataDir::open`] reports.
    pub fn owner(disk: &dyn Disk, path: &Path) -> Option<String> {
        let node = NodeFile::read(disk, path).ok()??;
        let is_used = node.is_complete || was_in_use(disk, path).ok()?;
        (is_used && !node.is_in_copy(disk, path)).then_some(node.node_id)
    }

    /// Returns the random name of this directory. No other directory that a node with this id had has the same name,
    /// except for copies of this one.
    pub fn instance(&self) -> &str {
        &self.node.instance
    }

    /// Whether the directory is known to have had its instance since it was created.
    pub fn began_with_instance(&self) -> bool {
        self.node.began_with_instance
    }

    /// Records that the node starts from the state `at` of the backup at `place`, unless it may have data. Returns whether
    /// the node has to wait for a backup if its database turns out to be unwritten.
    pub fn begin_with(&mut self, world: &World, place: &str, at: &str) -> Result<bool, Error> {
        let is_recorded = self.node.begins_with == place && self.node.begins_at == at;
        let is_unwritten = || Usage::of(&*world.disk, &self.path, &self.node.node_id) != Usage::Written;
        if !is_recorded && (!self.is_preexisting || is_unwritten()) {
            self.node.begins_with = place.into();
            self.node.begins_at = at.into();
            self.node.write(&*world.disk, &self.path)?;
        }
        Ok(!self.node.begins_with.is_empty())
    }

    /// Whether the node in the directory at `path` has prepared the store at `location` before. If that is missing now,
    /// it is away, and must not be created anew.
    pub fn has_prepared(disk: &dyn Disk, path: &Path, location: &str) -> bool {
        NodeFile::read(disk, path).is_ok_and(|node| node.is_some_and(|node| node.prepared_store == location))
    }

    /// Records that for [`Self::has_prepared`]. After a failure, the next start prepares the store again.
    pub fn note_prepared_store(&mut self, world: &World, location: &str) {
        if self.node.prepared_store != location {
            self.node.prepared_store = location.into();
            drop(self.node.write(&*world.disk, &self.path));
        }
    }

    /// Returns where the backup is that this node was to start from; empty if there is none.
    pub fn begins_with(&self) -> &str {
        &self.node.begins_with
    }

    /// Returns the value of `-at` that belongs to [`Self::begins_with`].
    pub fn begins_at(&self) -> &str {
        &self.node.begins_at
    }

    /// Records that the log and the database exist. From then on, the directory is refused if one of them is missing.
    /// Must be called before the node votes, acknowledges or serves anything.
    pub fn complete(&mut self, world: &World) -> Result<(), Error> {
        if self.node.is_complete {
            return Ok(());
        }
        self.node.is_complete = true;
        self.node.write(&*world.disk, &self.path)
    }
}

impl NodeFile {
    /// Reads `node.json`; `None` if it doesn't exist.
    fn read(disk: &dyn Disk, path: &Path) -> Result<Option<Self>, Error> {
        let file = path.join("node.json");
        let Some(bytes) = read_small(disk, &file).map_err(io(&file))? else { return Ok(None) };
        let damaged = |why| Error::Damaged { path: file.clone(), why };
        let node: Value = serde_json::from_slice(&bytes).map_err(|_| damaged("it is not valid JSON"))?;
        let found = node["format"].as_u64().ok_or_else(|| damaged("it has no format"))?;
        if found > FORMAT {
            return Err(Error::Newer { path: file, found });
        }
        let node_id = node["node_id"].as_str().ok_or_else(|| damaged("it has no node_id"))?;
        let is_complete = node["complete"].as_bool().unwrap_or(false);
        let instance = node["instance"].as_str().unwrap_or_default().into();
        let began_with_instance = node["began_with_instance"] == true;
        let begins_with = node["begins_with"].as_str().unwrap_or_default().into();
        let created = node["created"].as_u64();
        let begins_at = node["begins_at"].as_str().unwrap_or_default().into();
        let prepared_store = node["prepared_store"].as_str().unwrap_or_default().into();
        let is_discarded = node["discarded"] == true;
        Ok(Some(Self {
            node_id: node_id.into(),
            is_complete,
            instance,
            began_with_instance,
            begins_with,
            begins_at,
            prepared_store,
            is_discarded,
            created,
        }))
    }

    /// Whether the directory at `path`, which contains this file, is a copy of the one that the node used.
    fn is_in_copy(&self, disk: &dyn Disk, path: &Path) -> bool {
        let times = self.created.zip(disk.created(&path.join("db")));
        times.is_some_and(|(original, now)| original != now)
    }

    fn write(&self, disk: &dyn Disk, path: &Path) -> Result<(), Error> {
        let Self {
            node_id,
            is_complete,
            instance,
            began_with_instance,
            begins_with,
            begins_at,
            prepared_store,
            is_discarded,
            created,
        } = self;
        let mut node = json!({"format": FORMAT, "node_id": node_id, "instance": instance, "complete": is_complete});
        if *began_with_instance {
            node["began_with_instance"] = json!(true);
        }
        if !begins_with.is_empty() {
            node["begins_with"] = json!(begins_with);
        }
        if !begins_at.is_empty() {
            node["begins_at"] = json!(begins_at);
        }
        if !prepared_store.is_empty() {
            node["prepared_store"] = json!(prepared_store);
        }
        if *is_discarded {
            node["discarded"] = json!(true);
        }
        if let Some(created) = created {
            node["created"] = json!(created);
        }
        replace_small(disk, &path.join("node.json"), node.to_string().as_bytes()).map_err(io(path))
    }
}

fn lock(disk: &dyn Disk, path: &Path) -> Result<Box<dyn Any + Send + Sync>, Error> {
    disk.lock(&path.join("LOCK")).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => Error::InUse(path.to_path_buf()),
        _ => Error::Io { path: path.to_path_buf(), error },
    })
}

fn draw_instance(world: &World) -> String {
    format!("{:016x}{:016x}", world.entropy.next_u64(), world.entropy.next_u64())
}

/// Returns a function that turns an I/O error at `path` into an [`Error`].
fn io(path: &Path) -> impl Fn(io::Error) -> Error {
    let path = path.to_path_buf();
    move |error| Error::Io { path: path.clone(), error }
}

/// Checks whether the node `node_id` may use the directory, and changes nothing in it. Returns `None` if no node has
/// used the directory yet.
fn check(disk: &dyn Disk, path: &Path, node_id: &str) -> Result<Option<NodeFile>, Error> {
    if !disk.exists(path).map_err(io(path))? {
        return Ok(None);
    }
    if !disk.stat(path).map_err(io(path))?.is_dir {
        return Err(Error::NoDirectory(path.into()));
    }
    let missing = |part: String| Error::Missing { path: path.to_path_buf(), part };
    let Some(node) = NodeFile::read(disk, path)? else {
        let names = disk.list(path).map_err(io(path))?;
        let shared: &[&str] = match files::owner(disk, path)? {
            files::Owner::Rqlite => return Err(Error::MadeByRqlite(path.to_path_buf())),
            files::Owner::Changing => &["extensions"],
            _ => &[],
        };
        return match foreign(disk, path, shared).map_err(io(path))? {
            // Only a node's directory contains `db.state`, so report the missing `node.json` instead of a foreign file.
            Some(_) if names.iter().any(|name| name == "db.state") => Err(missing("node.json".into())),
            Some(name) => Err(Error::Foreign { path: path.to_path_buf(), name }),
            None => Ok(None),
        };
    };
    let is_complete = node.is_complete || was_in_use(disk, path).map_err(io(path))?;
    let node = if node.node_id == node_id {
        node
    } else if !is_complete && !node.instance.is_empty() {
        // The first start failed, so the id may still change. For example, the port was in use and the operator has
        // chosen another, and the default id contains the port.
        NodeFile { node_id: node_id.into(), instance: String::new(), ..node }
    } else if node.is_in_copy(disk, path) {
        return Err(Error::Copied { path: path.to_path_buf(), node_id: node.node_id });
    } else {
        return Err(Error::OtherNode { path: path.join("node.json"), found: node.node_id, wanted: node_id.into() });
    };
    match missing_part(disk, path).map_err(io(path))? {
        Some(part) if is_complete => Err(missing(part)),
        _ => Ok(Some(node)),
    }
}

/// Fails if a data directory of rqlite contains a file that a takeover would leave in place, but whose name the node
/// needs.
pub fn check_beside_rqlite(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    let shared = [&files::NAMES_OF_RQLITE[..], &["extensions", "raft/log", "tmp"]].concat();
    let name = foreign(disk, path, &shared).map_err(io(path))?;
    name.map_or(Ok(()), |name| Err(Error::Foreign { path: path.to_path_buf(), name }))
}

/// Returns the name of a foreign file or directory whose name the node needs. Files with other names are allowed, such
/// as logs, notes, or the `lost+found` of a file system. The names in `except` are ignored.
fn foreign(disk: &dyn Disk, path: &Path, except: &[&str]) -> io::Result<Option<String>> {
    for directory in [""].iter().chain(DIRECTORIES).filter(|name| !except.contains(name)) {
        let names = match disk.stat(&path.join(directory)) {
            Ok(stat) if stat.is_dir => disk.list(&path.join(directory))?,
            Ok(_) => return Ok(Some(directory.to_string())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        if let Some(name) = names.iter().find(|name| is_needed(directory, name) && !except.contains(&name.as_str())) {
            let name = if directory.is_empty() { name.clone() } else { format!("{directory}/{name}") };
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Whether the node has been in use, so that a missing part must have been lost.
///
/// A first start creates, in this order, an empty vote file, the database of generation 1, and `db.state`. If it is
/// interrupted, only the later of these are missing. Any other combination means that the node has been in use. Older
/// versions don't record in `node.json` that a directory is complete, so their directories are judged by this function
/// alone.
fn was_in_use(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    let raft = path.join("raft");
    if disk.exists(&path.join("db.state"))? || log::was_used(disk, &raft)? {
        return Ok(true);
    }
    let has_vote = disk.exists(&raft.join("vote"))?;
    let db = path.join("db");
    let names = if disk.exists(&db)? { disk.list(&db)? } else { Vec::new() };
    Ok(names.iter().filter_map(|name| generation_of(name)).any(|generation| generation > 1 || !has_vote))
}

/// Returns the name of a part that every complete directory has and this one lacks, if there is one.
fn missing_part(disk: &dyn Disk, path: &Path) -> io::Result<Option<String>> {
    for part in ["raft", "raft/vote", "raft/log", "db.state"] {
        if !disk.exists(&path.join(part))? {
            return Ok(Some(part.into()));
        }
    }
    let paths = Paths::new(path);
    match state::read(disk, &paths.state()) {
        Ok(Some(state)) if !disk.exists(&paths.main(state.generation))? => {
            Ok(Some(format!("db/{}.sqlite", state.generation)))
        }
        // If `db.state` is damaged, opening the database reports it.
        _ => Ok(None),
    }
}

/// Fsyncs the directories, so that their entries survive a power failure. This includes the parents of `path`. They may
/// have been created by this start, or by an earlier start that was killed before it could fsync them.
fn make_names_durable(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    disk.sync_dir(&path.join("raft")).map_err(io(path))?;
    disk.sync_dir(path).map_err(io(path))?;
    for parent in path.ancestors().skip(1) {
        match disk.sync_dir(parent) {
            // This user has no access to the directory, so the node can't have created anything in it.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            result => result.map_err(io(parent))?,
        }
    }
    Ok(())
}

/// Removes the temporary files that the last process left in `tmp/`. Foreign files in `tmp/` and `db/` are kept, and a
/// warning names one of them.
fn remove_temporary_files(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let db = disk.list(&path.join("db"))?;
    let temporary = disk.list(&path.join("tmp"))?;
    let different = Paths::new(path).different();
    let is_ours = |name: &str| generation_of(name).is_some() || different.iter().any(|file| file.ends_with(name));
    let mut foreign = db.iter().find(|name| !is_ours(name)).map(|name| format!("db/{name}"));
    for name in temporary {
        if is_temporary(&name) {
            let path = path.join("tmp").join(&name);
            if name.starts_with("restore-") { remove_all(disk, &path)? } else { disk.remove(&path)? }
        } else {
            foreign.get_or_insert(format!("tmp/{name}"));
        }
    }
    if let Some(name) = foreign {
        tracing::warn!(
            "{} was not made by this node and is kept; store such files elsewhere",
            path.join(name).display()
        );
    }
    Ok(())
}

/// Creates the file `reserve` while the disk has enough space, and removes it when space is short.
fn reserve(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let file = path.join("reserve");
    let is_there = disk.exists(&file)?;
    match shortage(disk, &path.join("db"), &path.join("tmp")) {
        None if !is_there => disk.open(&file, Open::Create)?.allocate(RESERVE),
        Some(_) if is_there => disk.remove(&file),
        _ => Ok(()),
    }
}
