//! Applies the command of an entry: what each kind of command does to the replicated state.

use super::{Machine, Refusal, Response};
use crate::applied::{Applied, FULL_BACKUP};
use crate::attestation;
use crate::load::{Load, Spool};
use crate::restoring::AttemptFiles;
use crate::runs::{self, Runs};
use crate::types::LogId;
use rqlite_base::format_version::LATEST;
use rqlite_base::sql::{Class, classify};
use rqlite_base::world::{Event, Open};
use rqlite_db::command::{
    Boot, Command, Execute, Inspect, Kind, Limits, LoadBegin, LoadChunk, LoadCommit, LoadContent, Outline, Recompute,
    Restore, Settings, Vacuum,
};
use rqlite_db::database::{Fault, Replacement};
use rqlite_db::entry;
use rqlite_db::execute::{Executed, Options, Reads};
use rqlite_db::table_set::TableSet;
use rqlite_db::undo::{Counting, PlanSource};
use rqlite_db::value::StatementResult;

impl Machine {
    /// Applies a command. Returns `None` if the transaction that it `shares` with other entries was rolled back.
    /// `write` is the command's [`runs::write_seed`].
    pub(super) fn command(
        &mut self,
        log_id: LogId,
        command: Command,
        write: Option<u64>,
        wants_rows: bool,
        shares: bool,
    ) -> Result<Option<Response>, Fault> {
        let Command { time_ms, seed, limits, stream, kind, author: _ } = command;
        if let Some(request) = stream.map(|stream| stream.request).filter(|request| *request != 0) {
            self.outcomes.lock().note_request(log_id.index, request);
        }
        self.applied.time_ms = time_ms;
        if self.leaves_out(log_id, kind.as_ref(), wants_rows) {
            return Ok(Some(Response::PassedOver));
        }
        let limits = limits.unwrap_or_default();
        if limits.growth_bytes > 0 {
            self.growth_bytes = limits.growth_bytes;
        }
        if let Some(capture) = &self.capture {
            capture.begin_entry(log_id.index, time_ms);
        }
        let can_share = matches!(kind, Some(Kind::Execute(_) | Kind::Request(_) | Kind::Transaction(_)));
        if !can_share && !self.database.writer().commit_shared()? {
            return Ok(None);
        }
        if matches!(kind, Some(Kind::Boot(_) | Kind::Restore(_)))
            || matches!(kind, Some(Kind::LoadCommit(_))) && self.is_loading_database()
        {
            self.outcomes.lock().note_deletions(log_id.index, TableSet::ALL);
        }
        let mut execute = |request: &Execute, reads: Reads| {
            let options = Options { limits: &limits, reads, wants_rows, shares, stream };
            let executed = entry::scope(time_ms, &seed, || self.execute(log_id, request, &options))?;
            Ok(executed.map(Response::Executed))
        };
        let response = match kind {
            Some(Kind::Execute(request)) => return execute(&request, Reads::Counts),
            Some(Kind::Request(request)) => return execute(&request, Reads::Rows),
            Some(Kind::Transaction(transaction)) => {
                return self.transact(log_id, &transaction, stream, &limits, shares);
            }
            Some(Kind::Barrier(_)) => Ok(Response::Done),
            Some(Kind::Settings(settings)) => self.settings(log_id, settings),
            Some(Kind::Capture(capture)) => self.capture(capture.on),
            Some(Kind::Recompute(recompute)) => self.recompute(log_id, recompute),
            // The command has no effect on other nodes. The nodes that it names never get here, because they skip it
            // ([`passed_over`](super::passed_over)).
            Some(Kind::Distrust(_)) => Ok(Response::Done),
            Some(Kind::Inspect(inspect)) => self.inspect(&inspect),
            Some(Kind::Vacuum(part)) => self.vacuum(log_id, &part),
            Some(Kind::Undo(undo)) => entry::scope(time_ms, &seed, || {
                self.undo(log_id, PlanSource::Entry(&undo.plan), &undo.settlement, undo.outline, &limits)
            }),
            Some(Kind::LoadBegin(begin)) => Ok(self.load_begin(log_id, &begin)),
            Some(Kind::LoadChunk(chunk)) => Ok(self.load_chunk(&chunk)),
            Some(Kind::LoadCommit(commit)) => match self.take_complete(&commit) {
                Err(refusal) => Ok(Response::Refused(refusal)),
                Ok(load) if load.content == LoadContent::Sql => {
                    let executed = entry::scope(time_ms, &seed, || self.load_text(log_id, &load, &limits));
                    executed.map(Response::Executed)
                }
                Ok(load) if load.content == LoadContent::Undo => {
                    load.check_staged().map_err(|error| Fault(error.to_string()))?;
                    entry::scope(time_ms, &seed, || {
                        self.undo(log_id, PlanSource::File(load.path()), &commit.settlement, commit.outline, &limits)
                    })
                }
                Ok(_) if commit.unchanged_since.is_some_and(|index| index != self.last_change()) => {
                    Ok(Response::Refused(Refusal::Changed))
                }
                Ok(load) => self.adopt(log_id, load, commit, write),
            },
            Some(Kind::Boot(boot)) => self.boot(log_id, &boot, write),
            Some(Kind::Restore(restore)) => self.restore(log_id, restore),
            Some(Kind::LoadAbort(abort)) => {
                if self.open_load() != Some(abort.load_id) {
                    Ok(Response::Refused(Refusal::NoSuchLoad))
                } else {
                    tracing::info!("the load that began at log entry {} was aborted: {}", abort.load_id, abort.reason);
                    self.world.chaos.note(Event::LoadAborted);
                    self.load = None;
                    Ok(Response::Done)
                }
            }
            None => Err(Fault("this version of rqlited doesn't know its command; start a newer version".into())),
        };
        if matches!(response, Ok(Response::Executed(_) | Response::Conflict)) {
            self.follow_pragmas();
        }
        response.map(Some)
    }

    fn execute(&mut self, log_id: LogId, request: &Execute, options: &Options<'_>) -> Result<Option<Executed>, Fault> {
        let Some(executed) = self.database.writer().execute(request, options)? else {
            return Ok(None);
        };
        self.follow_pragmas();
        if executed.changed {
            self.applied.last_change = Some(log_id);
        }
        if self.is_vacuum_unfinished && request.statements.texts().any(|sql| classify(sql) == Class::Vacuum) {
            self.is_vacuum_unfinished = false;
        }
        if log_id.index > self.counted {
            self.counted = log_id.index;
            self.count(request, options.reads, &executed);
        }
        Ok(Some(executed))
    }

    /// Copies the pragmas that are part of the replicated state from the connection. Called after SQL has run, which
    /// may have changed them.
    pub(super) fn follow_pragmas(&mut self) {
        let writer = self.database.writer();
        self.applied.foreign_keys = writer.foreign_keys();
        self.applied.next_auto_vacuum = writer.next_auto_vacuum();
        self.applied.secure_delete = writer.secure_delete();
        self.current.set_foreign_keys(self.applied.foreign_keys);
        self.current.set_secure_delete(self.applied.secure_delete);
    }

    fn count(&self, request: &Execute, reads: Reads, executed: &Executed) {
        let db = &self.metrics.db;
        match reads {
            Reads::Rows => db.requests.add(request.statements.len()),
            Reads::Counts => db.executions.add(request.statements.len()),
        }
        if request.transaction {
            match reads {
                Reads::Rows => db.request_transactions.increment(),
                Reads::Counts => db.execute_transactions.increment(),
            }
        }
        for result in &executed.results {
            match result {
                StatementResult::Write { .. } => {}
                StatementResult::Rows { is_read: false, .. } => db.executions_force_queries.increment(),
                StatementResult::Rows { is_read: true, .. } => db.queries.increment(),
                StatementResult::ReadError(_) => db.query_errors.increment(),
                StatementResult::Error(_) if reads == Reads::Counts => db.execution_errors.increment(),
                // rqlite doesn't count write errors of `/db/request`.
                StatementResult::Error(_) => {}
            }
        }
    }

    fn capture(&mut self, on: bool) -> Result<Response, Fault> {
        if on != self.applied.captures {
            self.applied.captures = on;
            self.applied.delivered = self.applied.changes;
            self.set_capture()?;
        }
        Ok(Response::Done)
    }

    fn settings(&mut self, log_id: LogId, settings: Settings) -> Result<Response, Fault> {
        if let Some(id) = settings.cluster_id {
            self.applied.cluster_id = id.into();
        }
        if let Some(fingerprint) = settings.fingerprint {
            self.require_fingerprint(log_id, fingerprint)?;
        }
        if let Some(level) = settings.format_version {
            self.raise_format_version(level)?;
        }
        if let Some(on) = settings.foreign_keys_default {
            self.applied.foreign_keys_default = on;
            self.set_foreign_keys(on);
        }
        if let Some(on) = settings.stream_foreign_keys {
            self.applied.stream_foreign_keys = on;
        }
        if let Some(delivered) = settings.delivered {
            self.applied.delivered = self.applied.delivered.max(delivered);
            self.remove_unneeded_changes()?;
        }
        if let Some(line) = settings.timeline {
            self.applied.timeline = line.into();
        }
        if let Some(bytes) = settings.statement_bytes {
            self.applied.statement_bytes = bytes;
        }
        if let Some(location) = settings.backup_location {
            self.applied.backup_location = location;
        }
        if let Some(record) = settings.duty {
            self.applied.record_duty(record);
        }
        if let Some(saved) = settings.saved {
            self.applied.note_saved(saved);
        }
        if let Some(archived) = settings.archived {
            self.applied.archived = archived;
        }
        self.applied.release_archived_loads();
        self.cluster.set(self.applied.cluster_info());
        Ok(Response::Done)
    }

    /// From this entry on, all nodes must have the SQLite with this fingerprint.
    fn require_fingerprint(&mut self, log_id: LogId, fingerprint: String) -> Result<(), Fault> {
        if fingerprint == self.applied.fingerprint {
            return Ok(());
        }
        if !self.applied.fingerprint.is_empty() {
            self.applied.want_inspection();
        }
        self.applied.fingerprint = fingerprint;
        // If the log archive hasn't reached the previous switch of SQLite yet, keep that switch's index, because the
        // archive's timeline ends there.
        if self.applied.archived >= self.applied.fingerprint_since {
            self.applied.fingerprint_since = log_id.index;
        }
        // Drop a load in progress, because its sender may have the wrong SQLite now, and would be unable to complete
        // the load.
        self.load = None;
        self.follow_rules()
    }

    /// Raises the cluster's format version. Later entries may use formats that older versions don't know.
    fn raise_format_version(&mut self, level: u32) -> Result<(), Fault> {
        if level > LATEST {
            return Err(Fault(format!("the cluster has format version {level}; start a newer version of rqlited")));
        }
        if level > self.applied.format_version {
            self.database.raise_format_version(level)?;
            if (self.applied.format_version + 1..=level).contains(&runs::FORMAT_VERSION) {
                self.applied.runs = Runs::before(self.applied.last_change);
                let backed_up = self
                    .applied
                    .duties
                    .iter()
                    .find(|record| record.duty == FULL_BACKUP)
                    .map_or(0, |record| record.position);
                if self.last_change() > self.applied.archived.max(backed_up) {
                    self.applied.times.unsaved_ms = self.applied.time_ms;
                }

                self.applied.began_with.clone_from(&self.applied.loaded_sha256);
            }
            // There is no schedule before format version 9, or after a takeover by release 0.5.0.
            if self.applied.times.scheduled_ms == 0 && level >= runs::FORMAT_VERSION {
                self.applied.times.scheduled_ms = self.applied.time_ms;
            }
            self.applied.format_version = level;
            if level >= attestation::FORMAT_VERSION_MIN {
                self.applied.digest.get_or_insert(attestation::INITIAL_DIGEST);
            }
            self.world.chaos.note(Event::FormatVersionRaised);
        }
        Ok(())
    }

    /// Applies `Recompute`. Only the chosen node gets here, after it has applied all earlier entries with its own
    /// SQLite ([`passed_over`](super::passed_over)).
    fn recompute(&mut self, log_id: LogId, recompute: Recompute) -> Result<Response, Fault> {
        self.require_fingerprint(log_id, recompute.fingerprint)?;
        self.raise_format_version(recompute.format_version)?;
        self.cluster.set(self.applied.cluster_info());
        Ok(Response::Done)
    }

    /// Adds pages of the database to the digest. Their content is the same on all nodes, except for SQLite's counters
    /// (`docs/design/storage.md`).
    fn inspect(&mut self, inspect: &Inspect) -> Result<Response, Fault> {
        let Some(mut digest) = self.applied.digest else { return Ok(Response::Inspected(None)) };
        let page = |page: &[u8]| digest = attestation::with_page(&digest, page);
        let next = self.database.writer().read_pages(inspect, page)?;
        self.applied.digest = Some(digest);
        Ok(Response::Inspected(next))
    }

    fn vacuum(&mut self, log_id: LogId, part: &Vacuum) -> Result<Response, Fault> {
        let vacuumed = self.database.writer().vacuum(part)?;
        if vacuumed.as_ref().is_some_and(|vacuumed| vacuumed.changed) {
            self.applied.last_change = Some(log_id);
        }
        self.is_vacuum_unfinished = vacuumed.as_ref().is_some_and(|vacuumed| vacuumed.next.is_some());
        Ok(Response::Vacuumed(vacuumed))
    }

    fn undo(
        &mut self,
        log_id: LogId,
        plan: PlanSource<'_>,
        settlement: &[u8],
        outline: Option<Outline>,
        limits: &Limits,
    ) -> Result<Response, Fault> {
        let precision = self.precision();
        let counting = Counting::of(self.applied.format_version);
        let Some(executed) = self.database.writer().undo(plan, settlement, precision, counting, limits)? else {
            return Ok(Response::Conflict);
        };
        if executed.changed {
            self.applied.last_change = Some(log_id);
            self.applied.undos.note(&self.applied.timeline, log_id.index, outline.unwrap_or_default());
        }
        Ok(Response::Executed(executed))
    }

    fn is_loading_database(&self) -> bool {
        self.load.as_ref().is_some_and(|load| load.content == LoadContent::Database)
    }

    fn load_begin(&mut self, log_id: LogId, begin: &LoadBegin) -> Response {
        if self.load.is_some() {
            return Response::Refused(Refusal::LoadInProgress);
        }
        let received = self.take_spool(begin.spool);
        let path = self.paths.temporary().join(format!("load-{}", log_id.index));
        self.load = Some(Load::begin(&self.world.disk, log_id.index, begin, received, path));
        self.world.chaos.note(Event::LoadBegun);
        Response::Done
    }

    fn load_chunk(&mut self, chunk: &LoadChunk) -> Response {
        let Some(load) = self.load.as_mut().filter(|load| load.id == chunk.load_id) else {
            return Response::Refused(Refusal::NoSuchLoad);
        };
        if load.append(chunk.offset, &chunk.data) { Response::Done } else { Response::Refused(Refusal::LoadDamaged) }
    }

    /// Ends the load that `commit` names, and returns it if its file is complete.
    fn take_complete(&mut self, commit: &LoadCommit) -> Result<Load, Refusal> {
        let load = self.load.take_if(|load| load.id == commit.load_id).ok_or(Refusal::NoSuchLoad)?;
        if load.is_complete(commit.size, commit.crc32c) { Ok(load) } else { Err(Refusal::LoadDamaged) }
    }

    /// Runs the SQL text of a load.
    fn load_text(&mut self, log_id: LogId, load: &Load, limits: &Limits) -> Result<Executed, Fault> {
        let fault = |error| Fault(format!("cannot read the SQL text of the load: {error}"));
        load.check_staged().map_err(|error| Fault(error.to_string()))?;
        let text = self.world.disk.open(load.path(), Open::Read).map_err(fault)?;
        let executed = self.database.writer().load_text(&*text, load.size, limits)?;
        if executed.changed {
            self.applied.last_change = Some(log_id);
        }
        Ok(executed)
    }

    /// Makes the file of a committed load the database. The file's content was checked before the load began, so an
    /// error here is a fault of this node. The node then stops with the old database, and tries again at the next
    /// start.
    fn adopt(
        &mut self,
        log_id: LogId,
        mut load: Load,
        commit: LoadCommit,
        write: Option<u64>,
    ) -> Result<Response, Fault> {
        load.prepare(&*self.world.disk).map_err(|error| Fault(error.to_string()))?;
        let mut applied = self.loaded(log_id, commit.sha256, write);
        if commit.unchanged_since.is_some() {
            applied.foreign_keys = self.applied.foreign_keys;
        }
        if commit.is_archived_as_base {
            applied.record_load(commit.load_id, log_id.index, commit.size);
        }
        if let Some(next) = commit.next_change_after_repair {
            applied.changes = next.max(applied.delivered);
        }
        self.replace(load.path(), applied, Replacement::Entry)?;
        Ok(Response::Done)
    }

    /// Replaces the database with the prepared file of a boot. The file never went through the log, so the log up to
    /// this entry is discarded.
    ///
    /// A start replays this entry only if the node stopped before the file became the database. The temporary file is
    /// gone by then, and the entry does nothing.
    fn boot(&mut self, log_id: LogId, boot: &Boot, write: Option<u64>) -> Result<Response, Fault> {
        let spool = self.take_spool(boot.spool);
        if self.load.is_some() {
            return Ok(Response::Refused(Refusal::LoadInProgress));
        }
        if self.applied.membership.membership().nodes().count() != 1 {
            return Ok(Response::Refused(Refusal::NotSingleNode));
        }
        let Some(spool) = spool else {
            return Ok(Response::Refused(Refusal::NoSuchLoad));
        };
        let loaded = self.loaded(log_id, boot.sha256.clone(), write);
        // Replaying the log on the old database wouldn't produce the new database, so the log archive can't continue
        // its timeline.
        let applied = Applied {
            incarnation: boot.incarnation.clone(),
            discarded_by_boot: Some(log_id),
            timeline: Default::default(),
            unarchived_loads: Default::default(),
            ..loaded
        };
        self.replace(spool.file.path(), applied, Replacement::Entry)?;
        Ok(Response::Done)
    }

    /// Makes the file of a recovery the database. As after a boot, the log up to here is discarded. A node without the
    /// file doesn't get here ([`Machine::lacks_file`]).
    fn restore(&mut self, log_id: LogId, restore: Restore) -> Result<Response, Fault> {
        if let Some(refusal) = self.refusal_to_restore() {
            return Ok(Response::Refused(refusal));
        }
        let files = AttemptFiles::new(&self.world.disk, &self.paths, restore.attempt);
        let staged = self.paths.temporary().join(format!("load-{}", log_id.index));
        let is_unchanged = files.link(&staged).map_err(Fault::io("cannot adopt the recovered database"))?;
        let applied = Applied { discarded_by_boot: Some(log_id), ..self.loaded(log_id, restore.origin, None) };
        self.replace(&staged, applied, Replacement::Entry)?;
        if is_unchanged {
            self.database.count_changes_from(restore.attempt);
        }
        files.remove();
        Ok(Response::Done)
    }

    fn refusal_to_restore(&self) -> Option<Refusal> {
        self.applied.last_change.map(|_| Refusal::Changed).or(self.load.as_ref().map(|_| Refusal::LoadInProgress))
    }

    /// Whether this node needs the file of a recovery, and hasn't received it.
    pub(super) fn lacks_file(&self, restore: &Restore) -> bool {
        let file = AttemptFiles::new(&self.world.disk, &self.paths, restore.attempt).database();
        self.refusal_to_restore().is_none() && matches!(self.world.disk.exists(&file), Ok(false))
    }

    fn take_spool(&mut self, id: u64) -> Option<Spool> {
        let at = self.spools.iter().position(|spool| spool.id == id)?;
        Some(self.spools.swap_remove(at))
    }

    /// The replicated state after a load at `log_id`.
    fn loaded(&self, log_id: LogId, loaded_sha256: String, write: Option<u64>) -> Applied {
        let foreign_keys = self.applied.foreign_keys_default;
        let last_applied = Some(log_id);
        let last_change = Some(log_id);
        // The digest is reset, because all nodes have the same database now, whatever they had before. That includes a
        // node that has skipped entries because its database was damaged.
        let begins_anew = self.applied.format_version >= attestation::FORMAT_VERSION_OF_RESTARTS;
        let after = |digest| {
            let before = if begins_anew { attestation::INITIAL_DIGEST } else { digest };
            attestation::after_entry(&before, log_id.index, &Response::Done, &loaded_sha256)
        };
        let digest = self.applied.digest.map(after);
        let mut before = self.applied.clone();
        // A node that has skipped writes may have recorded fewer changes than were delivered. Its next changes would
        // then count as delivered too.
        before.changes = before.changes.max(before.delivered);
        before.note_entry(log_id, write, true);
        if write.is_some() {
            before.activity.note_load(before.time_ms);
        }
        if before.last_change.is_none() && before.format_version >= runs::FORMAT_VERSION {
            before.began_with.clone_from(&loaded_sha256);
            if write.is_none() {
                before.times.restored_ms = before.time_ms;
            }
        }
        Applied { last_applied, last_change, foreign_keys, next_auto_vacuum: None, digest, loaded_sha256, ..before }
    }
}
