//! Finds the problems that a node has now. Nothing here waits for Raft or for the database, so a node that is stuck
//! there can still report why. The query for free disk space can block if the file system hangs.

use std::time::Duration;

use tokio::time::Instant;

use super::memory::{ELECTION_WINDOW, Memory};
use super::problem::{self as kind, Problem, Remedy, Subject, Wait};
use super::standby;
use crate::state::Api;
use rqlite_backup::backups::{AutoBackups, Upkeep};
use rqlite_base::go;
use rqlite_base::go::bytes::friendly;
use rqlite_base::world::disk::FREE_MIN;
use rqlite_db::database::Paths;
use rqlite_store::Store;
use rqlite_store::members::Lag;
use rqlite_store::schedule::Duty;

/// The disk is reported as low if it has fewer free bytes than this.
const DISK_FREE_MIN: u64 = 1_000_000_000;

/// The leader reports another node that has been silent for longer than `SILENCE_MAX`, or that is more than `LAG_MAX`
/// log entries behind.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const LAG_MAX: u64 = 10_000;

/// Measurements of an fsync or of a round trip are ignored once they are older than this.
const SYNC_AGE_MAX: Duration = Duration::from_secs(60);
const ROUND_TRIP_AGE_MAX: Duration = Duration::from_secs(10);

/// Number of leader changes within [`ELECTION_WINDOW`] that still counts as normal. If the cluster has more voters than
/// this, their number is the limit, because a rolling restart may cause one change for each voter.
const ELECTIONS_MAX: usize = 5;

/// How long a backup may be overdue, and how long a write may be missing from the log archive, before this is reported
/// as a failure even though no error is known.
const BACKUP_DELAY_MAX: Duration = Duration::from_secs(3600);
const ARCHIVE_DELAY_MAX: Duration = Duration::from_secs(600);

/// Backups that are delayed by more than this are reported as behind. They still work, but a loss of all nodes would
/// lose more writes than the settings promise.
const BEHIND_AFTER: Duration = Duration::from_secs(60);

/// How long a repair is reported if there was no space to keep the old file.
const REPAIR_REPORTED: Duration = Duration::from_secs(24 * 3600);

/// How long a contained panic is reported.
const PANIC_REPORTED: Duration = Duration::from_secs(3600);

/// The lines of `/readyz`, as rqlite has them. Quirk: a failed step begins with `[+]` too.
const NO_LEADER: &str = "[+]leader does not exist";
const NOT_READY: &str = "[+]leader ok\n[+]store not ready";

/// Returns all problems. The order matters, because `/readyz` shows the first problem that makes the node unready.
pub(super) fn examine(api: &Api, memory: &mut Memory, has_stepped_down: bool) -> Vec<Problem> {
    let blocker = api.not_ready_reason.get();
    let mut found = Vec::new();
    if let Some(store) = api.store() {
        if let Some(standby) = api.standby() {
            found.extend(standby::examine(store, standby.report(), blocker));
        } else {
            found.extend(service(store, memory, blocker, has_stepped_down));
            found.extend(damage(api, store));
        }
        found.extend(damaged_recovery(store));
        found.extend(memory.is_unreadable.then(|| {
            let lines = "[+]leader ok\n[+]store ok\n[+]db not ok: (the database can't be opened, [])";
            Problem::new(&kind::UNREADABLE, "the database can't be opened for reads").refusing(lines)
        }));
        found.extend(repair(api, store, memory));
        let stall = store.leadership().stall();
        found.extend(
            stall.map(|why| Problem::new(&kind::WRITES_STALLED, format!("the cluster completes no writes: {why}"))),
        );
        found.extend(cluster(store, memory));
        found.extend(slow_disk(api, store));
        found.extend(slow_links(api, store));
        found.extend(low_disk(api, store));
        if store.is_leader() {
            found.extend(backups(api.backups().as_deref()));
            found.extend(overdue_duties(store));
        }
    } else {
        found.push(match blocker {
            Some(why) => Problem::new(&kind::STARTING, &why)
                .about(Subject::Wait(Wait::Obstacle))
                .logged()
                .refusing(not_open(&why)),
            None => Problem::new(&kind::STARTING, "the database is being opened").refusing(NO_LEADER),
        });
    }
    let rejections = api.health.rejections.iter().enumerate();
    let rejected = rejections.filter_map(|(at, rejection)| Some((at, rejection.get()?)));
    found.extend(rejected.map(|(at, text)| Problem::new(&kind::FILE_REJECTED, text).about(Subject::File(at)).logged()));
    let undelivered = api.open.get().and_then(|open| open.cdc.as_ref()?.failure());
    found.extend(undelivered.map(|text| Problem::new(&kind::CHANGES_FAIL, text).logged()));
    found.extend(panics(api, memory));
    for (flag, text) in api.health.ignored_flags.lock().iter() {
        found.push(Problem::new(&kind::FLAG_IGNORED, text).about(Subject::Flag(flag)));
    }
    found
}

fn damaged_recovery(store: &Store) -> Option<Problem> {
    let why = store.schedule().last(Duty::RecoveryCheck).findings.into_iter().next()?;
    let text = format!(
        "the database is damaged, as it was in the backup that this cluster was recovered from: {why}. Restore an \
         earlier state, or run REINDEX if only an index is named"
    );
    Some(Problem::new(&kind::DAMAGED, text).about(Subject::Duty(Duty::RecoveryCheck.name())))
}

fn panics(api: &Api, memory: &mut Memory) -> Option<Problem> {
    let requests = api.metrics.http.num_panics.get();
    let duties = api.metrics.uploader.num_panics.get();
    if requests + duties > memory.panics.map_or(0, |(count, _)| count) {
        memory.panics = Some((requests + duties, Instant::now()));
    }
    memory.panics.filter(|(_, noticed)| noticed.elapsed() < PANIC_REPORTED)?;
    let text = format!(
        "a bug has ended some work (requests: {requests}, duties of the backups: {duties}); please report the lines \
         with `panicked` in the log"
    );
    Some(Problem::new(&kind::INTERNAL_ERROR, text))
}

fn not_open(why: &str) -> String {
    format!("{NO_LEADER}\n[+]store not open: {why}")
}

/// Returns why the node can't serve requests, apart from damage.
fn service(store: &Store, memory: &mut Memory, blocker: Option<String>, has_stepped_down: bool) -> Option<Problem> {
    let leader = store.leader();
    let members = store.members().list();
    let is_member = members.iter().any(|member| member.id == store.id());
    memory.was_member |= is_member;
    if let Some(why) = blocker {
        let lines = if leader.is_some() { format!("[+]store not ready: {why}") } else { not_open(&why) };
        return Some(Problem::new(&kind::DISK_FULL, why).logged().refusing(lines));
    }
    if memory.was_member && !is_member || leader.is_none() && store.members().is_removed() {
        let text = "this node was removed from its cluster; stop it, or start it with -join to add it again";
        let lines = if leader.is_some() { NOT_READY.into() } else { format!("{NO_LEADER}\n[+]store not ready") };
        return Some(Problem::new(&kind::REMOVED, text).refusing(format!("{lines}: {text}")));
    }
    let Some(leader) = leader else {
        let text = match &memory.leader {
            _ if members.is_empty() => "this node isn't part of a cluster yet".into(),
            Some((id, _)) if id == store.id() && has_stepped_down => {
                "this node is no longer the leader, and knows no other one".into()
            }
            Some((id, _)) if id != store.id() => format!("the leader, node {id}, is silent, and no other one is known"),
            _ => "no leader is known; an election needs most of the voters".to_string(),
        };
        return Some(Problem::new(&kind::NO_LEADER, text).refusing(NO_LEADER));
    };
    let (is_outvoted, recovery) = match memory.called.as_ref().filter(|(id, _)| *id == leader.id) {
        Some((id, Err(error))) => {
            let text = format!("this node can't call its leader, node {id}, so it can't forward requests: {error}");
            let lines = format!("[+]leader not contactable: {error}");
            return Some(Problem::new(&kind::LEADER_UNREACHABLE, text).refusing(lines));
        }
        // The leader has answered, but no longer regards itself as the leader. This node may not have noticed, because
        // a leader without a quorum still sends heartbeats to the nodes that it reaches.
        Some((id, Ok(answer))) if answer.leader_raft_addr.is_empty() => {
            let text = format!("the leader, node {id}, has lost its quorum, and no other one is known");
            return Some(Problem::new(&kind::NO_LEADER, text).refusing(NO_LEADER));
        }
        Some((_, Ok(answer))) => (answer.is_outvoted, answer.recovery.clone()),
        None => (false, store.consistency().presumed_recovery()),
    };
    if let Some(progress) = recovery.filter(|_| !store.consistency().was_written()) {
        let text = format!("the database is being recovered: {progress}");
        let lines = format!("{NOT_READY}: {text}");
        return Some(Problem::new(&kind::STARTING, text).about(Subject::Wait(Wait::Backup)).refusing(lines));
    }
    // A node whose SQLite fingerprint the cluster doesn't require yet forwards all requests to the leader, and so
    // counts as ready. While the cluster switches fingerprints, no node can serve the requests. The node then reports
    // that it isn't ready, so that a rolling upgrade waits: at that time only the old nodes have the database.
    let is_forwarding = store.awaits_database() && !store.is_leader();
    let (wait, why) = if store.attester().is_distrusted() || store.damage().is_damaged() {
        return None;
    } else if store.members().is_recovering() {
        (Wait::Peers, "the recovery from peers.json needs all of its nodes")
    } else if is_outvoted && !store.applies_all_entries() || store.awaits_database() && !is_forwarding {
        (Wait::Database, "the cluster changes its SQLite, and this node waits for the database")
    } else if !store.is_ready() && !is_forwarding {
        (Wait::Log, "this node applies its log")
    } else {
        return None;
    };
    Some(Problem::new(&kind::STARTING, why).about(Subject::Wait(wait)).refusing(NOT_READY))
}

/// Returns what is known about damage in this node's file.
fn damage(api: &Api, store: &Store) -> Option<Problem> {
    let unready = |problem: Problem| {
        let lines = format!("{NOT_READY}: {}", problem.text);
        problem.refusing(lines)
    };
    let lacking = store.damage().lacking_bytes();
    if lacking > 0 && (store.attester().is_distrusted() || store.damage().is_damaged()) {
        let text = format!(
            "the database is damaged or wrong, and the disk of {} lacks {} of space for a copy from a healthy node. \
             Free that much, or remove the node and let it join with an empty data directory",
            api.config.data_dir.display(),
            friendly(lacking)
        );
        return Some(unready(Problem::new(&kind::DAMAGED, text).about(Subject::Remedy(Remedy::FreeSpace))));
    }
    if store.attester().is_distrusted() {
        let text = "the data of this node is wrong, and is being replaced";
        return Some(unready(Problem::new(&kind::DAMAGED, text).logged()));
    }
    let Some(finding) = store.damage().finding() else {
        let text = "the database has no checksums yet, so the node reads all of it to compute them";
        return store.damage().scrub_status().is_computing.then(|| Problem::new(&kind::CHECKING, text));
    };
    let (next, remedy) = if store.damage().may_be_repaired() {
        (
            "The node waits for a copy from a healthy node. If there is none, the leader's log says what to do".into(),
            Remedy::Repair,
        )
    } else if store.damage().may_rebuild() {
        (
            "The node checks its main file, and then starts again by itself to rebuild the rest from its log".into(),
            Remedy::Rebuild,
        )
    } else {
        remedy(api, store)
    };
    Some(unready(
        Problem::new(&kind::DAMAGED, format!("the database is damaged: {finding}. {next}"))
            .about(Subject::Remedy(remedy)),
    ))
}

/// Returns advice on how an operator can recover from damage that no other node can repair.
fn remedy(api: &Api, store: &Store) -> (String, Remedy) {
    const ALONE: &str = "No other node can repair it";
    let Some(config) = &api.config.auto_backup else {
        let text = format!(
            "{ALONE}. Restore your newest backup with .restore in the shell; this node makes no automatic ones"
        );
        return (text, Remedy::Restore);
    };
    let Some(backups) = api.backups() else {
        return (format!("{ALONE}, but there are automatic backups"), Remedy::AwaitBackups);
    };
    if let Some(lacking) = store.archive().lacking().filter(|_| !store.archive().awaits_first_base()) {
        let text =
            format!("{ALONE}. Don't restore a backup yet, or writes are lost: the log archive still lacks {lacking}");
        return (text, Remedy::AwaitArchive);
    }
    // Nothing can be restored from a timeline without its first base backup, and a damaged node can't make that backup.
    let has_timeline = backups.archiver().is_some() && !store.archive().awaits_first_base();
    let source = if has_timeline {
        "the end of the log archive, which has all writes".into()
    } else {
        backups.describe_newest()
    };
    // A URL that is in use has no credentials, but a shell would split it at its parameters.
    let config = config.display().to_string();
    let config = if config.contains('?') { format!("'{config}'") } else { config };
    let commands =
        format!("`rqlited -restore-from {config} -at latest good.sqlite`, then `.restore good.sqlite` in the shell");
    let loss = if has_timeline {
        ""
    } else {
        ". That drops all writes since the backup, so first read out those that you need"
    };
    (format!("{ALONE}. Restore {source}: {commands}{loss}"), Remedy::Restore)
}

/// Reports a repair until an operator has removed the old file.
fn repair(api: &Api, store: &Store, memory: &mut Memory) -> Option<Problem> {
    let repairs = store.damage().repairs();
    let is_new = repairs > memory.repairs;
    let [file, _] = Paths::new(&api.config.data_dir).different();
    if is_new || memory.has_kept_file != Some(false) {
        memory.has_kept_file = api.world.disk.exists(&file).ok();
    }
    let is_kept = memory.has_kept_file == Some(true);
    if is_new {
        memory.repairs = repairs;
        memory.repaired_at = (!is_kept).then(Instant::now);
    }
    let source =
        if api.config.follow.is_some() && store.members().list().len() <= 1 { "a base backup" } else { "another node" };
    let text =
        format!("the data of this node was wrong, and was replaced by that of {source}: check its disk and memory");
    let text = match memory.repaired_at {
        _ if is_kept => format!("{text}, then remove the old file {}", file.display()),
        Some(at) if at.elapsed() < REPAIR_REPORTED => text,
        _ => return None,
    };
    Some(Problem::new(&kind::REPAIRED, text).about(Subject::Repair(repairs)))
}

fn low_disk(api: &Api, store: &Store) -> Option<Problem> {
    let free = store.free_space().bytes().ok()?;
    let vacuums = api.backups().is_some_and(|backups| backups.job.settings.vacuum);
    let (need, purpose) = space_needed(
        store.free_space().database_bytes(),
        vacuums,
        store.members().list().len() > 1 || store.is_standby(),
    );
    let purpose = if store.is_standby() { "the change to another base backup" } else { purpose };
    let mut text = format!("the disk of {} has only {} free", api.config.data_dir.display(), friendly(free));
    if free < need {
        text += &format!(", and {purpose} needs about {}", friendly(need));
    }
    (free < need.max(DISK_FREE_MIN)).then(|| Problem::new(&kind::DISK_LOW, text))
}

/// Returns the most free space that a node with a database of `size` bytes may need, and for what. It includes a tenth
/// of the database for the pages that change meanwhile.
fn space_needed(size: u64, vacuums: bool, has_others: bool) -> (u64, &'static str) {
    let (copies, purpose) = match (vacuums, has_others) {
        (true, _) => (3, "a backup with \"vacuum\""),
        (false, true) => (1, "a repair with the database of another node"),
        (false, false) => (0, "a backup under writes"),
    };
    (copies * size + size / 10 + 2 * FREE_MIN, purpose)
}

/// Reports a disk that is too slow for Raft's timeouts. In an election, a node needs two fsyncs within one heartbeat
/// timeout.
fn slow_disk(api: &Api, store: &Store) -> Option<Problem> {
    let disk = store.members().disk_speed();
    let timeout = api.config.raft.heartbeat_timeout;
    let sync_time = disk.syncs.within(SYNC_AGE_MAX).map_or(Duration::ZERO, |syncs| syncs.sustained());
    let state = if disk.busy_for > 2 * timeout.max(sync_time) {
        format!("hangs: a write to the log has been waiting for {} s", disk.busy_for.as_secs())
    } else if sync_time > timeout * 2 / 5 {
        format!("is slow: an fsync takes {} ms", sync_time.as_millis())
    } else {
        return None;
    };
    Some(Problem::new(&kind::DISK_SLOW, format!("the disk of {} {state}", api.config.data_dir.display())))
}

/// Reports links that are too slow for Raft's timeouts. A leader needs two round trips within one heartbeat timeout.
fn slow_links(api: &Api, store: &Store) -> Vec<Problem> {
    let problem = |id: String| {
        let round_trip = store.members().round_trips(&id).within(ROUND_TRIP_AGE_MAX)?.sustained();
        let text = format!("the link to node {id} is slow: a round trip takes {} ms", round_trip.as_millis());
        (round_trip > api.config.raft.heartbeat_timeout / 2)
            .then(|| Problem::new(&kind::LINK_SLOW, text).about(Subject::Node(id)))
    };
    store.members().list().into_iter().filter_map(|member| problem(member.id)).collect()
}

/// Returns the problems with other nodes.
fn cluster(store: &Store, memory: &Memory) -> Vec<Problem> {
    let mut found = Vec::new();
    let (findings, _) = store.attester().attested();
    if findings.undecided_since > 0 {
        let text = format!(
            "the data of node {} differs from the leader's, and no data has a majority; find out which is right, and replace the \
             other node",
            findings.different.join(", ")
        );
        found.push(Problem::new(&kind::NODES_DIFFER, text));
    }
    let voters = store.members().list().iter().filter(|member| member.is_voter).count();
    if memory.elections.len() > ELECTIONS_MAX.max(voters) {
        let count = memory.elections.len();
        let minutes = ELECTION_WINDOW.as_secs() / 60;
        found
            .push(Problem::new(&kind::ELECTIONS, format!("the leader has changed {count} times in {minutes} minutes")));
    }
    let Some(leading) = memory.leads_since.map(|since| since.elapsed()) else { return found };
    for Lag { id, entries, silent } in store.members().lags() {
        if silent.unwrap_or(leading) > SILENCE_MAX {
            let text = format!("node {id} doesn't answer the leader");
            found.push(Problem::new(&kind::NODE_UNREACHABLE, text).about(Subject::Node(id)).logged());
        } else if entries > LAG_MAX && silent.is_some() {
            found.push(
                Problem::new(&kind::NODE_LAGS, format!("node {id} lacks {entries} log entries"))
                    .about(Subject::Node(id)),
            );
        }
    }
    if store.has_unfinished_vacuum() {
        let text =
            "a VACUUM has stopped before its end; no data is affected, but the file shrinks only if you run it again";
        found.push(Problem::new(&kind::VACUUM, text));
    }
    found
}

fn overdue_duties(store: &Store) -> Vec<Problem> {
    let problem = |(duty, age): (Duty, Duration)| {
        let error = store.schedule().last(duty).error;
        let why = if error.is_empty() { error } else { format!(": {error}") };
        let age = go::Duration::from_std(Duration::from_secs(age.as_secs()));
        Problem::new(&kind::DUTY_OVERDUE, format!("the duty {} hasn't succeeded for {age}{why}", duty.name()))
            .about(Subject::Duty(duty.name()))
    };
    store.schedule().overdue().into_iter().map(problem).collect()
}

/// Returns the problems of a leader's backups.
fn backups(backups: Option<&AutoBackups>) -> Vec<Problem> {
    let Some(backups) = backups else {
        let text = "there are no automatic backups (-backup URL): if all nodes are lost, so is the data";
        return vec![Problem::new(&kind::NO_BACKUPS, text)];
    };
    let seconds = |time: Duration| go::Duration::from_std(Duration::from_secs(time.as_secs()));
    let mut found = Vec::new();
    let damaged = backups.damaged_backup();
    let delay = backups.age().unwrap_or_default().saturating_sub(backups.job.settings.interval);
    if let Some(text) = backups.failure().filter(|_| damaged.is_none() || delay > BACKUP_DELAY_MAX) {
        found.push(Problem::new(&kind::BACKUPS_FAIL, text).logged());
    } else if delay > BACKUP_DELAY_MAX {
        found.push(Problem::new(&kind::BACKUPS_FAIL, format!("the next backup is overdue by {}", seconds(delay))));
    } else if delay > BEHIND_AFTER.max(backups.job.settings.interval) {
        let text = format!("the next backup is overdue by {}", seconds(delay));
        found.push(Problem::new(&kind::BACKUPS_BEHIND, text).about(Subject::FullBackup));
    }
    // While uploads fail, the other duties usually fail for the same reason, so failed checks aren't reported as well.
    // A failed removal of old backups is the exception: it is always reported, because the removal may help to get
    // uploads working again.
    let has_failed = backups.failure().or(backups.archiver().and_then(|archiver| archiver.failure())).is_some();
    let of_archive = |duty| backups.archiver().and_then(|archiver| archiver.upkeep_error(duty));
    let check = backups
        .upkeep_error(Upkeep::Check)
        .filter(|_| damaged.is_none())
        .or(of_archive(Upkeep::Check))
        .or(of_archive(Upkeep::EarlierCheck))
        .or(backups.manifest_error());
    found.extend(check.filter(|_| !has_failed).map(|text| Problem::new(&kind::CHECKS_FAIL, text).logged()));
    let removal = backups.upkeep_error(Upkeep::Removal).or(of_archive(Upkeep::Removal));
    found.extend(removal.map(|text| Problem::new(&kind::CLEANUP_FAILS, text).logged()));
    found.extend(backups.conflict().map(|text| Problem::new(&kind::NOT_CURRENT, text)));
    found.extend(backups.left_behind().map(|text| Problem::new(&kind::LEFT_BEHIND, text)));
    found.extend(backups.lost_store().map(|text| Problem::new(&kind::STORE_LOST, text)));
    found.extend(
        damaged.map(|why| {
            Problem::new(&kind::BACKUP_DAMAGED, format!("a backup failed its verification: {why}")).logged()
        }),
    );
    let Some(archiver) = backups.archiver() else {
        let text =
            "there is no log archive (the setting \"history\"): a recovery loses all writes since the last full backup";
        found.push(Problem::new(&kind::NO_RECOVERY_WINDOW, text));
        return found;
    };
    if let Some(text) = archiver.failure() {
        found.push(Problem::new(&kind::ARCHIVE_FAILS, text).logged());
    } else if let Some(age) = archiver.age().filter(|age| *age > BEHIND_AFTER + archiver.interval()) {
        let text = format!("the log archive lacks the writes of the last {}", seconds(age));
        let has_failed = age > ARCHIVE_DELAY_MAX + archiver.interval();
        found.push(Problem::new(if has_failed { &kind::ARCHIVE_FAILS } else { &kind::BACKUPS_BEHIND }, text));
    } else if archiver.base_delay() > BEHIND_AFTER {
        let delay = seconds(archiver.base_delay());
        let text = format!("a base backup is still being uploaded, and the next one is overdue by {delay}");
        found.push(Problem::new(&kind::BACKUPS_BEHIND, text).about(Subject::BaseBackup));
    }
    found.extend(backups.overrun_bandwidth().map(|limit| {
        let limit = friendly(limit);
        let text =
            format!("the bandwidth of {limit}/s is too low for the rate of writes, so it delays the log archive");
        Problem::new(&kind::BACKUPS_BEHIND, text).about(Subject::Bandwidth)
    }));
    if archiver.gaps() > 0 {
        let text = "objects of the log archive are missing or damaged, so some recovery points are lost";
        found.push(Problem::new(&kind::ARCHIVE_GAP, text).logged());
    }
    found
}
