//! Reads and checks everything in rqlite's data directory that a takeover needs. Changes nothing.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::Error;
use super::bolt::Bolt;
use super::changes;
use super::entry::{Content, Entry, LogPosition, Member, in_entry};
use super::error::{invalid, is_unknown};
use super::layout;
use super::region::Region;
use super::snapshot::{Snapshot, names, unfinished};
use rqlite_base::world::{Disk, Open};
use rqlite_db::check::MAGIC;
use rqlite_db::rqlite::Release;

pub(crate) const LOG: &str = "raft.db";

/// Files that show that rqlite has an upgrade or a recovery to finish. While one of them exists, the snapshots or the
/// members on disk aren't final.
const UNFINISHED: [&str; 3] = ["wsnapshots/UPGRADE_8_10_PLAN", "UPGRADE_8_10_PLAN", "raft/peers.json"];

/// What the command line says about this node.
#[derive(Clone, Debug)]
pub struct Node {
    pub id: String,
    /// The address under which other nodes reach it.
    pub raft_addr: String,
    /// Whether it has `-join` or `-disco-mode`.
    pub can_join: bool,
    /// `-raft-cluster-remove-shutdown`
    pub leaves_at_shutdown: bool,
}

/// A description of an rqlite node's data: its newest snapshot, and the log after that snapshot.
#[derive(Clone, Debug)]
pub struct Survey {
    pub position: LogPosition,
    pub members: Vec<Member>,
    /// Number of requests and loads after the snapshot.
    pub writes: u64,
    /// The log has no write after this entry. If the log still contains the last write, this is its position.
    pub last_write: LogPosition,
    /// Id of the node for which this one has voted in the term of its last entry, if that is still known.
    pub vote: Option<String>,
    pub warnings: Vec<String>,
    /// Ids of all nodes that the snapshot or the log names as members, now or earlier.
    ever_members: BTreeSet<String>,
    /// Term of the last write, or else of the snapshot.
    pub(crate) written_in: u64,
    pub(crate) directory: PathBuf,
    pub(crate) snapshot: Option<Snapshot>,
    /// Index of the last load after the snapshot. A load replaces the database, so the replay begins there.
    pub(crate) last_load: Option<u64>,
    /// When the members first changed after the last write, if they did.
    pub(crate) members_changed_ms: Option<u64>,
    /// When the last write after the snapshot was appended.
    last_write_ms: Option<u64>,
    /// Whether the log has the times and the seeds of all requests that are replayed.
    pub(crate) is_exact: bool,
    pub(crate) release: Release,
}

impl Survey {
    /// Reads the data directory of a stopped rqlite.
    pub fn read(disk: &dyn Disk, directory: &Path) -> Result<Self, Error> {
        let exists = |name: &str| disk.exists(&directory.join(name)).map_err(Error::io(directory));
        layout::check_quarantine(disk, directory)?;
        for name in UNFINISHED {
            if exists(name)? {
                return Err(unfinished(&directory.join(name)));
            }
        }
        // rqlite v7 keeps its snapshots in this directory. Later versions of rqlite convert them.
        if !names(disk, &directory.join("snapshots"))?.is_empty() {
            return Err(unfinished(&directory.join("snapshots")));
        }
        layout::check(disk, directory)?;
        let snapshot = Snapshot::newest(disk, directory)?;
        for part in snapshot.iter().flat_map(Snapshot::parts).filter(|part| part.crc32c.is_some()) {
            part.read(disk, |_, _| Ok(()))?;
        }
        let position = snapshot.as_ref().map(|snapshot| snapshot.position).unwrap_or_default();
        let members = snapshot.as_ref().map(|snapshot| snapshot.members.clone()).unwrap_or_default();
        let mut survey = Self {
            position,
            ever_members: members.iter().map(|member| member.id.clone()).collect(),
            members,
            writes: 0,
            last_write: position,
            vote: None,
            warnings: Vec::new(),
            written_in: position.term,
            directory: directory.into(),
            snapshot,
            last_load: None,
            members_changed_ms: None,
            last_write_ms: None,
            is_exact: true,
            release: layout::release(disk, directory)?,
        };
        survey.read_log(disk)?;
        if survey.members.is_empty() {
            let directory = directory.display();
            let why = format!("this rqlite was never a member of a cluster, and has no data; empty {directory}");
            return Err(Error::Refused(why));
        }
        survey.warnings.extend(changes::warning(disk, directory, survey.writes > 0)?);
        Ok(survey)
    }

    /// Finds this `node` among the members. Returns `None` if the node has left the cluster and will join it again, as
    /// it would under rqlite.
    pub fn member(&self, node: &Node) -> Result<Option<&Member>, Error> {
        let Node { id, raft_addr, can_join, leaves_at_shutdown } = node;
        if let Some(member) = self.members.iter().find(|member| member.id == *id) {
            return Ok(Some(member));
        }
        // A node that has left looks the same as a member that was started with a wrong `-node-id`, and the other
        // voters would wait for such a member in vain. The node therefore counts as having left only if there is
        // evidence for that.
        let is_another = self.members.iter().any(|member| member.address == *raft_addr);
        let has_left = self.ever_members.contains(id) || (*leaves_at_shutdown && !is_another);
        if has_left && *can_join {
            return Ok(None);
        }
        let members: Vec<_> = self.members.iter().map(|it| format!("{} at {}", it.id, it.address)).collect();
        let advice = if has_left {
            "it has left the cluster, so start it with -join"
        } else {
            "start it with rqlite's flags, above all -node-id. If the node was removed from its cluster, empty its directory"
        };
        Err(Error::Refused(format!(
            "this node's id, {id}, is not among the members ({}); {advice}",
            members.join(", ")
        )))
    }

    /// Describes the node's snapshot and log, as a clause for a message.
    pub fn summary(&self) -> String {
        let start =
            self.snapshot().map_or("no snapshot".into(), |(position, _)| format!("a snapshot up to {position}"));
        format!("{start}; writes after it: {}", self.writes)
    }

    /// Returns where the newest snapshot ends, and how many bytes it has.
    pub fn snapshot(&self) -> Option<(LogPosition, u64)> {
        self.snapshot.as_ref().map(|snapshot| (snapshot.position, snapshot.parts().map(|part| part.bytes).sum()))
    }

    /// Whether rqlite has certainly applied every write that it has acknowledged: this node was the only voter, and it
    /// has stopped gracefully after the last write. A follower can stop before it learns that an entry is committed.
    pub(crate) fn has_applied_all(&self, disk: &dyn Disk) -> bool {
        self.members.iter().filter(|member| member.is_voter).count() == 1
            && self.last_write_ms.is_some_and(|time_ms| layout::has_stopped_since(disk, &self.directory, time_ms))
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        self.directory.join(LOG)
    }

    pub(crate) fn open_log(&self, disk: &dyn Disk) -> Result<Bolt, Error> {
        disk.open(&self.log_path(), Open::Read).and_then(Bolt::open).map_err(Error::reading(&self.log_path()))
    }

    fn read_log(&mut self, disk: &dyn Disk) -> Result<(), Error> {
        let bolt = self.open_log(disk)?;
        let path = self.log_path();
        if bolt.has_one_meta {
            self.warnings.push(format!(
                "one of the two meta pages of {} is invalid, as after a power failure. The other one counts, as it does for rqlite. \
                 If the disk has damaged it later, the last write may be missing",
                path.display()
            ));
        }
        let reading = Error::reading(&path);
        bolt.check_names().map_err(&reading)?;
        let mut entries = bolt.logs().map_err(&reading)?;
        let snapshot = self.position;
        // A node that has received a snapshot from the leader can still have entries of an older term with higher
        // indexes. The snapshot has superseded them, but they stay in the log until new entries overwrite them.
        let mut is_overruled = false;
        let mut covered = None;
        while let Some((index, value)) = entries.next().map_err(&reading)? {
            if index <= snapshot.index {
                covered = self.read_covered(covered, decode_covered(index, value).map_err(&reading)?);
                if let Some((last, last_write)) = covered
                    && last == snapshot
                {
                    self.last_write = last_write;
                }
                continue;
            }
            let Entry { position, content, time_ms } = Entry::decode(index, value).map_err(&reading)?;
            if self.position == snapshot && position.term < snapshot.term {
                is_overruled = true;
                continue;
            }
            if index - 1 != self.position.index || is_overruled {
                let from = self.position.index + 1;
                let to = index - 1;
                return Err(Error::damaged(
                    &path,
                    format!("entries {from} to {to} are in neither the log nor a snapshot"),
                ));
            }
            if position.term < self.position.term || index > i64::MAX as u64 / 2 {
                return Err(reading(in_entry(index, invalid("it can't follow the one before"))));
            }
            self.position = position;
            match content {
                Content::Nothing => continue,
                Content::Members(members) => {
                    self.ever_members.extend(members.iter().map(|member| member.id.clone()));
                    self.members = members;
                    self.members_changed_ms = self.members_changed_ms.or(time_ms);
                    continue;
                }
                Content::Chunk => {
                    return Err(Error::Unprovable(format!(
                        "entry {index} of its log is a load in chunks, of an old version"
                    )));
                }
                Content::Request(request) => self.is_exact &= request.is_exact(),
                Content::Load(file) => {
                    if is_database(file).map_err(|error| reading(in_entry(index, error)))? {
                        self.last_load = Some(index);
                        self.is_exact = true;
                    }
                }
            }
            self.writes += 1;
            self.members_changed_ms = None;
            self.written_in = position.term;
            self.last_write = position;
            self.last_write_ms = time_ms;
        }
        self.vote = self.read_vote(&bolt).map_err(&reading)?;
        Ok(())
    }

    /// Records the members that an `entry` names which is already covered by the snapshot. The data doesn't depend on
    /// such an entry, so it is no error if the entry is unreadable (`None`).
    ///
    /// Returns the entry's position, and the position of the last entry up to it that may have been a write. `before`
    /// is the result for the previous entry.
    fn read_covered(
        &mut self,
        before: Option<(LogPosition, LogPosition)>,
        entry: Option<Entry<'_>>,
    ) -> Option<(LogPosition, LogPosition)> {
        let Entry { position, content, .. } = entry?;
        if let Content::Members(members) = &content {
            self.ever_members.extend(members.iter().map(|member| member.id.clone()));
        }
        let is_no_write = matches!(content, Content::Nothing | Content::Members(_));
        let unchanged = before.filter(|(before, _)| is_no_write && before.index + 1 == position.index);
        Some((position, unchanged.map_or(position, |(_, last_write)| last_write)))
    }

    fn read_vote(&self, bolt: &Bolt) -> io::Result<Option<String>> {
        if bolt.setting("LastVoteTerm")?.is_none_or(|term| term != self.position.term.to_be_bytes()) {
            return Ok(None);
        }
        let address = bolt.setting("LastVoteCand")?.unwrap_or_default();
        Ok(self.members.iter().find(|member| member.address.as_bytes() == address).map(|member| member.id.clone()))
    }
}

/// Decodes an entry that the snapshot covers. Returns `None` if it is damaged. Something unknown is an error even here,
/// because it shows that an unknown release has written the snapshot.
fn decode_covered(index: u64, value: Region<'_>) -> io::Result<Option<Entry<'_>>> {
    let decoded = Entry::decode(index, value).and_then(|mut entry| {
        if let Content::Load(file) = &mut entry.content {
            is_database(file).map_err(|error| in_entry(index, error))?;
        }
        Ok(entry)
    });
    match decoded {
        Err(error) if is_unknown(&error) => Err(error),
        decoded => Ok(decoded.ok()),
    }
}

/// Reads the file of a load to its end. Returns whether it begins like a SQLite database; otherwise rqlite hasn't
/// loaded it.
fn is_database(mut file: impl Read) -> io::Result<bool> {
    let mut start = Vec::new();
    file.by_ref().take(MAGIC.len() as u64).read_to_end(&mut start)?;
    io::copy(&mut file, &mut io::sink())?;
    Ok(start == MAGIC)
}
