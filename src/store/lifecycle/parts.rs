//! Builds the *parts* of the store, and provides their accessors. A part is a type with one job, such as backups or
//! membership. Each part holds the [`Core`] and parts that are built before it. None holds the [`Store`].

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::core::Core;
use super::fatal::Fatal;
use super::standby::StandbyDatabase;
use crate::leadership::role::{Leadership, ReadLease};
use crate::membership::format_version::FormatVersion;
use crate::membership::members::Members;
use crate::membership::settings::ClusterSettings;
use crate::membership::sqlite_upgrade::SqliteUpgrade;
use crate::past::archive::Archive;
use crate::past::changes::RecordedChanges;
use crate::past::time_travel::TimeTravel;
use crate::past::time_travel::undo::Undo;
use crate::past::writes::AppliedLog;
use crate::statements::consistency::Consistency;
use crate::statements::execute::Executor;
use crate::statements::proposer::Proposer;
use crate::statements::standby_reads::StandbyReads;
use crate::statements::transaction::Transactions;
use crate::statements::write_lock::WriteLock;
use crate::transfers::backup::Backups;
use crate::transfers::load::Loads;
use crate::transfers::temporaries::Temporaries;
use crate::transfers::upload::Uploads;
use crate::upkeep::attest::Attester;
use crate::upkeep::checkpoint::Checkpointer;
use crate::upkeep::damage::Damage;
use crate::upkeep::free_space::FreeSpace;
use crate::upkeep::schedule::Schedule;
use crate::upkeep::sharing::Sharing;
use crate::{Options, Store};
use rqlite_base::world::World;
use rqlite_db::database::Paths;
use rqlite_db::past::RecentPast;
use rqlite_db::pin::Pins;
use rqlite_db::readers::Readers;
use rqlite_raft::Raft;
use rqlite_raft::observed::Published;
use rqlite_raft::outcomes::Outcomes;
use rqlite_raft::types::LogId;

/// What [`Store::open`] has read and started.
pub(crate) struct Opened {
    pub raft: Raft,
    pub client: rqlite_peer::Client,
    pub readers: Readers,
    pub pins: Pins,
    pub past: Arc<RecentPast>,
    pub observed: Published,
    pub outcomes: Arc<Mutex<Outcomes>>,
    pub fatal: Fatal,
    /// See [`Consistency::ready_at`].
    pub ready_at: Option<LogId>,
    pub standby: Option<StandbyReads>,
}

/// What all clones of a [`Store`] share.
pub(crate) struct Parts {
    pub core: Arc<Core>,
    pub leadership: Arc<Leadership>,
    pub members: Arc<Members>,
    pub format_version: Arc<FormatVersion>,
    pub proposer: Arc<Proposer>,
    pub consistency: Arc<Consistency>,
    pub executor: Arc<Executor>,
    pub checkpointer: Arc<Checkpointer>,
    pub backups: Arc<Backups>,
    pub archive: Arc<Archive>,
    pub log: Arc<AppliedLog>,
    pub uploads: Arc<Uploads>,
    pub time_travel: Arc<TimeTravel>,
    pub transactions: Arc<Transactions>,
    pub recorded_changes: Arc<RecordedChanges>,
    pub settings: Arc<ClusterSettings>,
    pub sqlite_upgrade: Arc<SqliteUpgrade>,
    pub attester: Arc<Attester>,
    pub schedule: Arc<Schedule>,
    pub damage: Arc<Damage>,
    pub standby: Arc<StandbyDatabase>,
    /// Whether Raft was stopped because this node was removed from its cluster.
    pub is_retired: AtomicBool,
}

/// Builds a part. Each field before the semicolon gets a clone of the variable of the same name. The fields after the
/// semicolon are given with their values.
macro_rules! part {
    ($part:ident { $($shared:ident),* $(; $($own:ident: $value:expr),*)? }) => {
        Arc::new($part { $($shared: $shared.clone(),)* $($($own: $value,)*)? })
    };
}

impl Parts {
    pub(crate) fn new(world: &World, options: Options, opened: Opened) -> Self {
        let Opened { raft, client, readers, pins, past, observed, outcomes, fatal, ready_at, standby } = opened;
        let paths = Paths::new(&options.data_dir);
        let core = Arc::new(Core {
            world: world.clone(),
            metrics: options.metrics.clone(),
            free_space: Arc::new(FreeSpace::new(world, &paths, observed.clone(), past.clone())),
            temporaries: part!(Temporaries { world, paths }),
            opened_at: Instant::now(),
            paths,
            options,
            raft,
            observed,
            readers,
            past,
            fatal,
        });
        let leadership = part!(Leadership {
            core;
            lease: ReadLease::default(),
            gate: Default::default(),
            last_led: Instant::now().into(),
            led_term: Default::default(),
            is_removed: Default::default(),
            abandonments: Default::default()
        });
        let leased = Arc::downgrade(&leadership);
        world.chaos.opened(Box::new(move || leased.upgrade()?.read_lease_term()));
        let members = part!(Members {
            core, client, leadership;
            join_lock: Default::default(),
            rejoined: Default::default(),
            due_index: Default::default()
        });
        let damage = part!(Damage {
            core, leadership, members;
            scrubbing: Default::default(),
            needs_restart: Default::default()
        });
        let format_version = part!(FormatVersion { core, members });
        let proposer = part!(Proposer {
            core, leadership, members;
            write_lock: WriteLock::new(world, core.options.write_lock),
            backlog: Default::default(),
            is_sealed: Default::default(),
            period: Default::default()
        });
        let consistency = part!(Consistency {
            core, leadership, proposer;
            ready_at: ready_at,
            standby: tokio::sync::watch::Sender::new(standby),
            awaits_backup: core.options.awaits_backup.into(),
            recovery: Mutex::new("looking for the newest state".into()),
            confirmation: Default::default(),
            barrier: Default::default()
        });
        let executor = part!(Executor { core, proposer, consistency, damage; vacuums: Default::default() });
        let checkpointer = part!(Checkpointer { core, consistency; last_pause_us: 0.into() });
        let backups = part!(Backups { core, pins, leadership, consistency, checkpointer });
        let archive = part!(Archive {
            core, leadership, proposer, consistency, backups;
            archive_wanted: Default::default(),
            stage: Default::default(),
            inherited_end: core.raft.log.last().map_or(0, |last| last.index)
        });
        let log = part!(AppliedLog { core, outcomes, members });
        let uploads = part!(Uploads { core, proposer });
        let sharing = part!(Sharing { core, checkpointer, damage; refusals: Mutex::default() });
        let schedule = part!(Schedule {
            core, leadership, proposer;
            offers: Mutex::default(),
            pending: Mutex::default(),
            has_pending: Default::default(),
            may_be_due: Default::default()
        });
        Self {
            standby: part!(StandbyDatabase { core, leadership, consistency, checkpointer }),
            time_travel: part!(TimeTravel { core, consistency, backups, log, uploads; undoing: Arc::default() }),
            transactions: part!(Transactions { core, leadership, proposer, consistency, log, damage }),
            recorded_changes: part!(RecordedChanges { core, members, proposer }),
            settings: part!(ClusterSettings {
                core, leadership, members, format_version, proposer;
                schema: Mutex::default()
            }),
            sqlite_upgrade: part!(SqliteUpgrade { core, leadership, members, proposer, sharing, archive, damage }),
            attester: part!(Attester { core, leadership, members, proposer, damage, schedule }),
            core,
            leadership,
            members,
            format_version,
            proposer,
            consistency,
            executor,
            checkpointer,
            backups,
            archive,
            log,
            uploads,
            damage,
            schedule,
            is_retired: AtomicBool::new(false),
        }
    }
}

/// The parts that other crates use. Each part is documented at its type.
impl Store {
    pub fn leadership(&self) -> &Arc<Leadership> {
        &self.parts.leadership
    }

    pub fn members(&self) -> &Arc<Members> {
        &self.parts.members
    }

    pub fn consistency(&self) -> &Arc<Consistency> {
        &self.parts.consistency
    }

    pub fn free_space(&self) -> &Arc<FreeSpace> {
        &self.parts.core.free_space
    }

    pub fn checkpointer(&self) -> &Arc<Checkpointer> {
        &self.parts.checkpointer
    }

    pub fn backups(&self) -> &Arc<Backups> {
        &self.parts.backups
    }

    pub fn archive(&self) -> &Arc<Archive> {
        &self.parts.archive
    }

    pub fn log(&self) -> &Arc<AppliedLog> {
        &self.parts.log
    }

    pub fn uploads(&self) -> &Arc<Uploads> {
        &self.parts.uploads
    }

    pub fn time_travel(&self) -> &Arc<TimeTravel> {
        &self.parts.time_travel
    }

    pub fn transactions(&self) -> &Arc<Transactions> {
        &self.parts.transactions
    }

    pub fn recorded_changes(&self) -> &Arc<RecordedChanges> {
        &self.parts.recorded_changes
    }

    pub fn sqlite_upgrade(&self) -> &Arc<SqliteUpgrade> {
        &self.parts.sqlite_upgrade
    }

    pub fn attester(&self) -> &Arc<Attester> {
        &self.parts.attester
    }

    pub fn schedule(&self) -> &Arc<Schedule> {
        &self.parts.schedule
    }

    pub fn damage(&self) -> &Arc<Damage> {
        &self.parts.damage
    }

    pub fn standby(&self) -> &Arc<StandbyDatabase> {
        &self.parts.standby
    }

    /// Returns a loader that writes on behalf of this handle's client. Its methods consume it.
    pub fn loads(&self) -> Loads {
        let parts = &self.parts;
        Loads {
            core: parts.core.clone(),
            leadership: parts.leadership.clone(),
            members: parts.members.clone(),
            proposer: parts.proposer.clone(),
            checkpointer: parts.checkpointer.clone(),
            archive: parts.archive.clone(),
            uploads: parts.uploads.clone(),
            damage: parts.damage.clone(),
            author: self.author.clone(),
        }
    }

    /// Returns an undo handle that writes on behalf of this handle's client. Its methods consume it.
    pub fn undo(&self) -> Undo {
        let parts = &self.parts;
        Undo {
            core: parts.core.clone(),
            executor: parts.executor.clone(),
            time_travel: parts.time_travel.clone(),
            uploads: parts.uploads.clone(),
            log: parts.log.clone(),
            loads: self.loads(),
        }
    }
}
