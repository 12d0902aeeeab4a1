//! The store's part of /status. It never waits for the writer's lane, because operators look at /status precisely when
//! that lane is busy.
//!
//! The keys are rqlite's. Keys for things that only rqlite has are left out. Source: `docs/reference/server.md`.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use serde_json::{Map, Value, json};

use super::parts::Parts;
use crate::Store;
use crate::membership::members::{Lag, Member};
use rqlite_base::go;
use rqlite_base::go::bytes::friendly;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::{Disk, Lane, UnixTime};
use rqlite_db::{extensions, fingerprint, setup};
use rqlite_raft::state::Role;
use rqlite_raft::types::LogId;

/// Quirk: these are rqlite's values, like the other pragmas in /status, because tools compare them. In fact our
/// connections never wait for a lock, and never checkpoint by themselves.
const PRAGMAS: [(&str, &str); 2] = [("journal_mode", "wal"), ("synchronous", "0")];

/// Raft's progress and the sizes of the files, in bytes, at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Gauges {
    pub role: &'static str,
    pub term: u64,
    pub commit_index: u64,
    pub applied_index: u64,
    pub dir_size: u64,
    pub database_size: u64,
    pub wal_size: u64,
    pub raft_log_size: u64,
}

impl Store {
    /// Returns the object under `store` in /status, without the parts that come from the command line.
    pub fn status(&self) -> BoxFuture<'_, Value> {
        Box::pin(self.parts.status())
    }

    /// Returns the current [`Gauges`].
    pub async fn gauges(&self) -> Gauges {
        let core = &self.parts.core;
        let generation = core.readers.generation();
        let paths = [core.options.data_dir.clone(), core.paths.main(generation), core.paths.wal(generation)];
        let [dir_size, database_size, wal_size] = self.parts.sizes_of(paths).await;
        let role = self.parts.leadership.role().as_str();
        let raft_log_size = core.raft.log.stats().bytes;
        let state = core.raft.state();
        let applied_index = index(state.applied());
        let commit_index = index(state.local_committed()).max(applied_index);
        Gauges {
            role,
            term: state.term(),
            commit_index,
            applied_index,
            dir_size,
            database_size,
            wal_size,
            raft_log_size,
        }
    }

    /// Size of the database, in bytes.
    pub async fn db_size(&self) -> u64 {
        self.parts.core.readers.pool().await.db_size()
    }

    /// Whether the database can be read.
    pub async fn can_read(&self) -> bool {
        !self.parts.core.readers.pool().await.pages.is_empty()
    }
}

impl Parts {
    async fn status(&self) -> Value {
        let observed = self.core.observed.get().clone();
        let members = self.members.list();
        let leader = members.iter().find(|member| member.is_leader);
        let dir = self.core.options.data_dir.clone();
        let [dir_size] = self.sizes_of([dir.clone()]).await;
        json!({
            "open": true,
            "node_id": self.core.options.node_id,
            "addr": self.core.options.node.raft_addr,
            "ready": self.consistency.is_ready() && !self.members.is_recovering() && leader.is_some(),
            "leader": {
                "addr": leader.map_or("", |leader| &leader.node.raft_addr),
                "node_id": leader.map_or("", |leader| &leader.id),
            },
            "nodes": members.iter().map(node).collect::<Vec<_>>(),
            "followers": self.members.lags().into_iter().map(follower).collect::<Map<_, _>>(),
            "cluster_id": observed.applied.cluster_id,
            "level": self.format_version.current(),
            "differences": self.settings.differences(),
            "attestation": self.attester.attestation_status(),
            "duties": self.schedule.status(),
            "dir": dir.display().to_string(),
            "dir_size": dir_size,
            "dir_size_friendly": friendly(dir_size),
            "db_applied_index": index(observed.applied.last_change),
            "db_conf": {
                "fk_constraints": observed.applied.foreign_keys,
                "stream_fk_constraints": observed.applied.stream_foreign_keys || observed.applied.foreign_keys,
            },
            "fsm_index": index(observed.last_command),
            "fsm_term": term(observed.last_command),
            "fsm_update_time": rfc3339(observed.applied_at),
            "leader_appended_at_time": rfc3339(observed.proposed_at),
            "no_freelist_sync": false,
            "observer": {"dropped": 0, "observed": self.core.metrics.store.leader_changes_observed.get()},
            "cdc": {"enabled": observed.applied.captures},
            "snapshot_cas": {"owner": null},
            "snapshot_store": self.snapshots(),
            "raft": self.raft_status(&members, observed.last_command),
            "sqlite3": self.sqlite_status(observed.applied.foreign_keys, &observed.applied.fingerprint).await,
            "recent_past": {"from": rfc3339(self.time_travel.recent_past_time())},
            "checkpoints": {
                "done": self.core.metrics.db.checkpoints.get(),
                "last_pause_us": self.checkpointer.last_pause_us.load(Ordering::Relaxed),
            },
        })
    }

    fn raft_status(&self, members: &[Member], last_command: Option<LogId>) -> Value {
        let role = self.leadership.role();
        let log = &self.core.raft.log;
        let stats = log.stats();
        let last_contact = match (role, self.leadership.last_contact()) {
            (Role::Leader, _) => json!(0),
            (_, None) => json!("never"),
            (_, Some(ago)) => json!(go::Duration::from_std(ago).to_string()),
        };
        let leader_commit_index = if role == Role::Leader { 0 } else { self.core.raft.contact.commit_index() };
        let heard_at = self.leadership.last_contact().map(|ago| self.core.world.clock.now().saturating_sub(ago));
        let is_voter = |id: &str| members.iter().any(|member| member.is_voter && member.id == id);
        let state = self.core.raft.state();
        // Raft publishes its state a moment after a write was acknowledged, so also use the writer's index, which
        // already includes that write.
        let applied = index(state.applied()).max(index(last_command));
        let committed = index(state.local_committed()).max(applied);
        let checkpoint = state.checkpoint();
        json!({
            "state": role.as_str(),
            "term": state.term(),
            "voter": is_voter(&self.core.options.node_id),
            "num_peers": members.iter().filter(|member| member.is_voter && member.id != self.members.id()).count(),
            "commit_index": committed,
            "applied_index": applied,
            "fsm_pending": committed.saturating_sub(applied),
            "last_log_index": stats.last.unwrap_or(0),
            "last_log_term": term(log.last()),
            "last_snapshot_index": index(checkpoint),
            "last_snapshot_term": term(checkpoint),
            "last_contact": last_contact,
            "latest_configuration": configuration(members),
            "latest_configuration_index": 0,
            "log_size": stats.bytes,
            "log_size_friendly": friendly(stats.bytes),
            // bolt is the storage engine of rqlite's log. The content of this object has no fixed form.
            "bolt": {"first": stats.first.unwrap_or(0), "segments": stats.segments},
            "protocol_version": 3,
            "protocol_version_min": 0,
            "protocol_version_max": 3,
            "snapshot_version_min": 0,
            "snapshot_version_max": 1,
            "transport": {
                "command_commit_index": leader_commit_index,
                "compress_snap": self.core.options.compresses_snapshots,
                "last_append_entries_rx_time": rfc3339(heard_at),
                "leader_commit_index": leader_commit_index,
            },
        })
    }

    /// Describes the last checkpoint, which is the only snapshot.
    fn snapshots(&self) -> Value {
        let main = self.core.paths.main(self.core.readers.generation());
        let clean = self.core.raft.state().checkpoint();
        let stat = self.core.world.disk.stat(&self.core.paths.state());
        let name = clean.map(|id| {
            let changed_ms = stat.map_or(0, |stat| stat.mtime_ns / 1_000_000);
            format!("{}-{}-{changed_ms}", id.leader_id.term, id.index)
        });
        json!({
            "dir": self.core.paths.directory().display().to_string(),
            "dir_size": size(&*self.core.world.disk, &main),
            "snapshots": Vec::from_iter(name),
        })
    }

    async fn sqlite_status(&self, foreign_keys: bool, fingerprint: &str) -> Value {
        let generation = self.core.readers.generation();
        let main = self.core.paths.main(generation);
        let wal = self.core.paths.wal(generation);
        let disk = &*self.core.world.disk;
        let modified = [&main, &wal].map(|path| disk.stat(path).map_or(0, |stat| stat.mtime_ns));
        let modified = modified.into_iter().max().and_then(|ns| u64::try_from(ns).ok());
        let pool = self.core.readers.pool().await;
        let pages: Map<String, Value> = pool.pages.iter().map(|(name, value)| ((*name).into(), json!(value))).collect();
        let db_size = pool.db_size();
        let wal_size = size(disk, &wal);
        let mut of_writer = pragmas(foreign_keys, "0");
        of_writer["busy_timeout"] = "5000".into();
        let vfs = disk.sqlite_vfs();
        json!({
            "version": setup::sqlite_version(),
            "path": main.display().to_string(),
            "ro_dsn": format!("file:{}?mode=ro&vfs={vfs}", main.display()),
            "rw_dsn": format!("file:{}?mode=rwc&vfs={vfs}", main.display()),
            "db_size": db_size,
            "db_size_friendly": friendly(db_size),
            "size": size(disk, &main),
            "wal_size": wal_size,
            "wal_size_friendly": friendly(wal_size),
            "last_modified": rfc3339(modified.map(UnixTime::from_nanos)),
            "generation": generation,
            "engine": fingerprint,
            "extensions": extensions::names(),
            "compile_options": fingerprint::compile_options(),
            "mem_stats": pages,
            "pragmas": {"ro": pragmas(foreign_keys, "1000"), "rw": of_writer},
            // No transaction is open between two requests.
            "transaction": {"ro": false, "rw": false},
            "conn_pool_stats": {
                "ro": connections(pool.max_readers, pool.in_use, pool.idle),
                "rw": connections(1, 0, 1),
            },
        })
    }

    /// Returns the size of each file, or of all files below each directory, in bytes.
    async fn sizes_of<const N: usize>(&self, paths: [PathBuf; N]) -> [u64; N] {
        fn below(disk: &dyn Disk, path: &Path) -> u64 {
            // A file that was removed since it was listed counts as empty.
            match disk.stat(path) {
                Ok(stat) if stat.is_dir => {
                    let names = disk.list(path).unwrap_or_default();
                    names.iter().map(|name| below(disk, &path.join(name))).sum()
                }
                Ok(stat) => stat.size,
                Err(_) => 0,
            }
        }
        let disk = self.core.world.disk.clone();
        Lane::start(&*self.core.world.lanes, "status", ()).call(move |_| paths.map(|path| below(&*disk, &path))).await
    }
}

fn index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index)
}

fn term(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.leader_id.term)
}

fn size(disk: &dyn Disk, path: &Path) -> u64 {
    disk.stat(path).map_or(0, |stat| stat.size)
}

fn node(member: &Member) -> Value {
    let suffrage = if member.is_voter { "voter" } else { "nonvoter" };
    json!({"id": member.id, "addr": member.node.raft_addr, "suffrage": suffrage})
}

fn follower(lag: Lag) -> (String, Value) {
    let silent = lag.silent.map_or("never".into(), |silent| go::Duration::from_std(silent).to_string());
    (lag.id, json!({"entries_behind": lag.entries, "last_contact": silent}))
}

/// Formats the members as Go prints hashicorp's configuration.
fn configuration(members: &[Member]) -> String {
    let server = |member: &Member| {
        let suffrage = if member.is_voter { "Voter" } else { "Nonvoter" };
        format!("{{Suffrage:{suffrage} ID:{} Address:{}}}", member.id, member.node.raft_addr)
    };
    format!("[{}]", members.iter().map(server).collect::<Vec<_>>().join(" "))
}

fn pragmas(foreign_keys: bool, wal_autocheckpoint: &str) -> Value {
    let mut pragmas: Map<String, Value> = PRAGMAS.iter().map(|(name, value)| ((*name).into(), json!(value))).collect();
    pragmas.insert("foreign_keys".into(), json!(if foreign_keys { "1" } else { "0" }));
    pragmas.insert("wal_autocheckpoint".into(), json!(wal_autocheckpoint));
    pragmas.into()
}

/// Returns the fields of Go's `sql.DBStats`. How long requests wait for a reader is not measured.
fn connections(most: usize, in_use: usize, idle: usize) -> Value {
    json!({
        "max_open_connections": most,
        "open_connections": in_use + idle,
        "in_use": in_use,
        "idle": idle,
        "wait_count": 0,
        "wait_duration": 0,
        "max_idle_closed": 0,
        "max_idle_time_closed": 0,
        "max_lifetime_closed": 0,
    })
}
