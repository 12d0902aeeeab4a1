//! The writer: the connection on which log entries are applied.
//!
//! An entry must have the same result on every node, whatever the node did before. Each request therefore starts with
//! the connection in the same state, and the writer restores that state when the request ends.

use std::time::Duration;

use rusqlite::statements::page_changes;
use rusqlite::{PAGE_BYTES_MAX, Switch, ffi};

use super::capture::Capture;
use crate::binding::cache::Cached;
use crate::binding::connection::Connection;
use crate::binding::extensions;
use crate::binding::fault::{self, Failure, Fault};
use crate::binding::statement::Statement;
use crate::binding::value::StatementResult;
use crate::command::{Inspect, Limits, StreamState};
use crate::files::free_pages::FreePages;
use crate::files::main_file::COUNTERS;
use crate::reads::current::SchemaChanges;
use crate::semantics::authorizer::seen;
use crate::semantics::determinism::NO_ROWID;
use crate::semantics::growth::{self, Count};
use crate::semantics::pragmas::PAGES_MAX;
use crate::semantics::rules::Rules;
use crate::semantics::{budget, entry};
use crate::transactions::rowids::replay::PassedOver;
use crate::transactions::table_set::TableSet;

/// Runs instead of a client's `PRAGMA optimize`. With these flags, the choice of tables to analyse doesn't depend on
/// which queries the connection has planned before (`docs/design/hazards.md#h10`).
pub(crate) const OPTIMIZE: &str = "PRAGMA optimize=0x10012";

/// Kinds of statements (bits of [`seen`]) after which the statement cache must be cleared, because the same SQL may now
/// be compiled differently.
pub(crate) const MAKES_CACHE_STALE: u32 = seen::PRAGMA | seen::OPTIMIZE | seen::SCHEMA | seen::STATISTICS | seen::ALTER;

/// The writer.
pub struct Writer {
    pub(crate) connection: Connection,
    /// The rowid of the last inserted row, which rqlite's JSON also shows for an UPDATE or a DELETE in a later request.
    /// It is kept here because SQLite's own value, which SQL can read, is reset for each request.
    pub(crate) last_insert_id: i64,
    pub(crate) shared: Shared,
    pub(crate) foreign_keys: ForeignKeys,
    pub(crate) erasure: Erasure,
    pub(crate) rules: Rules,
    /// `None`: changes of rows aren't recorded.
    pub(crate) capture: Option<Capture>,
    /// Whether each row of the planner's statistics is known to belong to an existing table or index
    /// (`src/db/binding/schema.rs`).
    pub(crate) are_statistics_owned: bool,
    /// The Hrana stream whose request is running, if the request belongs to one.
    pub(crate) stream: Option<StreamState>,
    pub(crate) schema_changes: SchemaChanges,
    /// What [`page_changes`] returned when the running request began.
    pub(crate) page_changes_before: u32,
    /// The rowids that [`Writer::report_passed_over`] will report. The list includes those from the open shared
    /// transaction.
    pub(crate) passed_over: Vec<PassedOver>,
    /// See [`Writer::take_deleted_from`].
    pub(crate) deleted_from: TableSet,
    /// Page size of the database. 0: not known yet.
    page_size: u64,
    /// Number of pages of the database. 0: not known yet.
    pages: u32,
    /// The limit on the number of pages that is in force. SQLite never sets it below the current number of pages.
    max_page_count: u32,
}

/// The writer's state about foreign keys, in addition to SQLite's own flag ([`crate::semantics::foreign_keys`]).
#[derive(Default)]
pub(crate) struct ForeignKeys {
    /// Whether foreign keys are enforced in requests that don't belong to a Hrana stream.
    pub(crate) are_on_in_cluster: bool,
    /// Whether the open transaction has run `PRAGMA foreign_keys=OFF`.
    pub(crate) are_off_in_transaction: bool,
    /// The current value of the switch in SQLite that makes `DROP TABLE` leave the rows of other tables alone.
    pub(crate) drop_spares_children: bool,
}

/// The writer's state about `secure_delete` ([`crate::semantics::erasure`]).
#[derive(Default)]
pub(crate) struct Erasure {
    pub(crate) is_on_in_cluster: bool,
    /// What the last run of a request has left the cluster's setting at. A request may run twice, and must then begin
    /// with the same setting again.
    pub(crate) after_request: Option<bool>,
}

/// State of the shared transaction ([`super::shared`]).
#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) scope: Scope,
    pub(crate) is_open: bool,
    /// The writer's `last_insert_id` and the length of its `passed_over` list, from before the transaction. Both are
    /// restored if the transaction is undone.
    pub(crate) before: (i64, usize),
    /// `None`: has to be determined again, because the virtual tables or the auto-vacuum mode may have changed.
    pub(crate) database: Option<DatabaseKind>,
    /// Whether a fault has ended a request after some of its statements were committed.
    pub(crate) is_partly_applied: bool,
}

/// The features of a database with which a commit does more than save the changes. They restrict the sharing of
/// transactions.
#[derive(Clone, Copy)]
pub(crate) struct DatabaseKind {
    pub(crate) has_auto_vacuum: bool,
    pub(crate) has_virtual_tables: bool,
}

/// Which statements may join the shared transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Each statement has a transaction of its own, or is in one that the client has begun.
    #[default]
    Unshared,
    /// Only the statements of the running request share a transaction.
    Statements,
    /// The requests that follow may join too. `has_several` says that the running request has several statements, which
    /// would share a transaction even if the request came alone.
    Requests { has_several: bool },
    /// The running request is itself a transaction, and joins the shared transaction as a whole. `is_last` says that no
    /// other request may join after it.
    Transaction { is_last: bool },
}

impl Writer {
    /// Wraps a connection that was opened as a writer.
    pub fn new(connection: Connection) -> Self {
        Self {
            connection,
            last_insert_id: 0,
            shared: Shared::default(),
            foreign_keys: ForeignKeys::default(),
            erasure: Erasure::default(),
            rules: Rules::CURRENT,
            capture: None,
            are_statistics_owned: false,
            stream: None,
            schema_changes: SchemaChanges::default(),
            page_changes_before: 0,
            passed_over: Vec::new(),
            deleted_from: TableSet::default(),
            page_size: 0,
            pages: 0,
            max_page_count: 0,
        }
    }

    /// Returns the connection, for reads only.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    pub fn schema_changes(&self) -> SchemaChanges {
        self.schema_changes
    }

    /// Returns the mode that a `PRAGMA auto_vacuum` has requested. SQLite keeps that mode only in the connection until
    /// the next VACUUM applies it, so it has to be a part of the replicated state.
    pub fn next_auto_vacuum(&self) -> Option<u32> {
        rusqlite::next_auto_vacuum(&self.connection.raw)
    }

    /// Sets what [`Writer::next_auto_vacuum`] returns.
    pub fn set_next_auto_vacuum(&mut self, mode: Option<u32>) {
        rusqlite::set_next_auto_vacuum(&self.connection.raw, mode);
    }

    /// Sets the rules for the entries that follow.
    pub fn follow(&mut self, rules: Rules) -> Result<(), Fault> {
        if std::mem::replace(&mut self.rules, rules) != rules {
            self.connection.authorizer.follow(rules);
            for (switch, is_on) in [
                (Switch::LeavesFreePages, !rules.restores_free_pages),
                (Switch::ClearsFreedPages, !rules.keeps_freed_pages),
                (Switch::SamplesParameters, !rules.keeps_plans),
                (Switch::LacksAddedFunctions, !rules.has_added_functions),
                (Switch::OnlyDeclaredShadows, !rules.knows_undeclared_shadows),
                (Switch::WorksForFree, !rules.charges_functions),
                (Switch::KeepsReusedTrunks, !rules.clears_reused_trunks),
            ] {
                rusqlite::set_switch(&self.connection.raw, switch, is_on).map_err(Fault::of)?;
            }
            // The authorizer is called only when a statement is prepared, so cached statements would bypass the new
            // rules.
            self.connection.statements.clear();
        }
        self.set_defensive(rules.is_defensive).map(drop)
    }

    /// Sets whether SQLite refuses statements that could damage the database. Returns whether it did so before.
    pub(crate) fn set_defensive(&mut self, on: bool) -> Result<bool, Fault> {
        let before = self.connection.is_defensive().map_err(Fault::of)?;
        if before != on {
            // The change invalidates the cached statements. SQLite would prepare them again while they run, and that
            // would be charged to their budgets.
            self.connection.statements.clear();
            self.connection.set_defensive(on).map_err(Fault::of)?;
        }
        Ok(before)
    }

    /// Whether the database is like a new one: it has no schema, and no setting that differs from a new file's.
    pub fn is_empty(&self) -> Result<bool, Fault> {
        const SQL: &str = "SELECT NOT EXISTS(SELECT 1 FROM sqlite_schema) AND page_size = 4096 AND auto_vacuum = 0 \
             AND encoding = 'UTF-8' AND user_version = 0 AND application_id = 0 FROM pragma_page_size, \
             pragma_auto_vacuum, pragma_encoding, pragma_user_version, pragma_application_id";
        self.connection.value(SQL).map_err(Fault::of)
    }

    /// Returns the size of the database in bytes, including the WAL. 0: not known yet.
    pub fn size(&self) -> u64 {
        u64::from(self.pages) * self.page_size
    }

    /// Passes the pages that `inspect` names to `receive`. The change counters in the first page
    /// are zeroed, because they differ from node to node. Returns the number of the next page, or `None` after the last
    /// page.
    pub fn read_pages(&self, inspect: &Inspect, mut receive: impl FnMut(&[u8])) -> Result<Option<u32>, Fault> {
        let Inspect { first, bytes, erases_free_pages } = *inspect;
        if first <= 1 {
            // This empties the page cache. A cached page would hide damage in the file, although readers would see that
            // damage.
            self.internal("PRAGMA shrink_memory")?;
        }
        self.internal("BEGIN; SELECT 1 FROM sqlite_schema LIMIT 1")?;
        let mut page = Box::new([0; PAGE_BYTES_MAX]);
        let free = if erases_free_pages { self.free_pages(&mut page)? } else { FreePages::default() };
        let mut left = bytes as usize;
        let mut next = None;
        for number in first.max(1).. {
            let size = rusqlite::read_page(&self.connection.raw, number, &mut page).map_err(Fault::of)?;
            if size == 0 {
                break;
            }
            if number == 1 {
                COUNTERS.into_iter().for_each(|counter| page[counter].fill(0));
            }
            free.erase(&mut page[..size], u64::from(number - 1) * size as u64);
            receive(&page[..size]);
            left = left.saturating_sub(size);
            if left == 0 {
                next = Some(number + 1);
                break;
            }
        }
        self.internal("COMMIT")?;
        Ok(next)
    }

    /// Reads the freelist within a read transaction.
    fn free_pages(&self, buffer: &mut [u8; PAGE_BYTES_MAX]) -> Result<FreePages, Fault> {
        let raw = &self.connection.raw;
        let page_size = rusqlite::read_page(raw, 1, buffer).map_err(Fault::of)?;
        let pages = self.connection.pragma("page_count").map_err(Fault::of)?.unwrap_or_default() as u32;
        let read = |number: u32, page: &mut [u8]| {
            rusqlite::read_page(raw, number, buffer).map(|_| page.copy_from_slice(&buffer[..page_size]))
        };
        Ok(FreePages::read(page_size, pages, read).map_err(Fault::of)?.unwrap_or_default())
    }

    /// Prepares the connection for a request.
    pub(crate) fn begin(&mut self, limits: &Limits, count: Count) -> Result<(), Fault> {
        // Resetting the step counters of all statements is only needed if virtual tables or extensions may have
        // internal statements. The counter of a client's statement is reset before each run anyway.
        if self.shared.database.is_none_or(|database| database.has_virtual_tables) || extensions::checksum().is_some() {
            budget::restart_step_counts(&self.connection.raw);
        }
        let is_open = !self.connection.is_autocommit();
        assert_eq!(is_open, self.is_sharing(), "a request begins outside of a transaction, or in the shared one");
        fault::clear();
        self.page_changes_before = page_changes(&self.connection.raw);
        self.limit_size(limits.max_bytes)?;
        self.connection.begin_request();
        entry::set_local_time(limits.local_time);
        self.reset_foreign_keys()?;
        self.begin_erasure()?;
        self.resume_stream();
        self.connection.budget.begin_request(limits.request_steps);
        if is_open {
            growth::join(growth::max_bytes(limits));
            return Ok(());
        }
        self.count_growth(growth::max_bytes(limits), count)
    }

    /// Removes what the request has set on the connection. A shared transaction stays open.
    pub(crate) fn end(&mut self) -> Result<(), Fault> {
        // A recorded fault counts even if the request has succeeded. SQLite ignores some failures, or returns them as a
        // row (`integrity_check`), and other nodes would then have a different result.
        fault::check()?;
        self.note_pages();
        self.clean_up()?;
        // The schema may have been read again, and later requests depend on all of it.
        fault::check()
    }

    /// Ends one of the queued requests that share an entry. These requests come from different clients, so the next
    /// request must not inherit this one's open transaction, temporary tables or pragmas. Returns whether a
    /// transaction was still open, and is rolled back.
    pub(crate) fn end_queued_request(&mut self) -> Result<bool, Fault> {
        // Only plain writes share a transaction, and they leave nothing behind.
        if self.is_sharing() {
            return Ok(false);
        }
        let is_open = !self.connection.is_autocommit();
        self.roll_back()?;
        self.clean_up().map(|()| is_open)
    }

    /// Undoes what the statements since the last call have done to the connection.
    fn clean_up(&mut self) -> Result<(), Fault> {
        let mut seen = self.connection.authorizer.take_seen_in_request();
        if seen & seen::TEMPORARY != 0 {
            self.close_temporary_database()?;
            seen |= seen::SCHEMA;
        }
        if seen & seen::PRAGMA != 0 {
            self.note_erasure();
            // These pragmas take effect while they are prepared, even if the statement then fails or is an EXPLAIN.
            self.internal(
                "PRAGMA recursive_triggers=0; PRAGMA defer_foreign_keys=0; PRAGMA legacy_alter_table=0; \
                 PRAGMA writable_schema=0",
            )?;
        }
        self.renew_schema(seen)?;
        if seen & MAKES_CACHE_STALE != 0 {
            self.connection.statements.clear();
        }
        if seen & (seen::CREATE_VIRTUAL | seen::UNUSUAL_SCHEMA | seen::WRITABLE_SCHEMA) != 0 {
            self.shared.database = None;
        }
        Ok(())
    }

    /// Begins to count how much disk space the next transaction takes. The limit is `max` bytes.
    pub(crate) fn count_growth(&mut self, max: u64, count: Count) -> Result<(), Fault> {
        if self.pages == 0 {
            self.pages = self.connection.pragma("page_count").map_err(Fault::of)?.unwrap_or_default() as u32;
        }
        if count == Count::Exact {
            self.connection.release_memory();
        }
        growth::begin(max, self.pages, count);
        Ok(())
    }

    /// Updates the number of pages after a commit.
    pub(crate) fn note_pages(&mut self) {
        self.pages = growth::committed_pages().unwrap_or(self.pages);
    }

    /// Whether SQLite's `max_page_count` already corresponds to a size limit of `max_bytes`.
    pub(crate) fn is_limited_to(&mut self, max_bytes: u64) -> Result<bool, Fault> {
        if self.page_size == 0 {
            self.page_size = self.connection.pragma("page_size").map_err(Fault::of)?.unwrap_or(4096) as u64;
        }
        Ok(self.max_page_count == self.page_limit(max_bytes))
    }

    fn limit_size(&mut self, max_bytes: u64) -> Result<(), Fault> {
        if !self.is_limited_to(max_bytes)? {
            // If the database is already larger than the limit, SQLite sets the current size as the limit instead. The
            // stored value then differs from the wanted one, so the next request sets the limit again, just as a
            // restarted node would.
            let pragma = format!("max_page_count={}", self.page_limit(max_bytes));
            self.max_page_count = self.connection.pragma(&pragma).map_err(Fault::of)?.unwrap_or_default() as u32;
        }
        Ok(())
    }

    /// Returns the limit in pages for a limit of `max_bytes` (0: none).
    fn page_limit(&self, max_bytes: u64) -> u32 {
        if max_bytes == 0 { PAGES_MAX } else { (max_bytes / self.page_size).clamp(1, PAGES_MAX as u64) as u32 }
    }

    /// Takes the statement for `sql` from the cache, or prepares the first statement of `sql`. Also returns the offset
    /// at which the rest of the text begins.
    pub(crate) fn prepare(&mut self, sql: &str) -> Result<(Option<Cached>, usize), Failure> {
        self.reset_foreign_keys_after_transaction()?;
        if let Some(cached) = self.connection.statements.take(sql, self.connection.pragmas()) {
            self.deleted_from |= cached.deletes_from;
            return Ok((Some(cached), sql.len()));
        }
        self.deleted_from |= self.connection.authorizer.take_deleted_from();
        // This discards the value that an earlier `PRAGMA foreign_keys` may have left, so that it isn't attributed to
        // this statement.
        self.connection.authorizer.take_foreign_keys();
        let prepared = self.connection.prepare(sql, ffi::SQLITE_PREPARE_PERSISTENT);
        self.follow_foreign_keys_pragma()?;
        if prepared.is_err() && self.connection.authorizer.seen_in_request() & MAKES_CACHE_STALE != 0 {
            // A pragma takes effect while it is prepared, even if a syntax error follows in its SQL. The cached
            // statements may be stale then.
            self.connection.statements.clear();
        }
        let (mut prepared, seen) = prepared?;
        if seen & seen::PRAGMA != 0 && self.is_sharing() {
            // A pragma takes effect while it is prepared, and some (`foreign_keys`) do nothing inside a transaction. So
            // end the shared transaction, and prepare the pragma again.
            drop(prepared);
            self.stop_sharing()?;
            return self.prepare(sql);
        }
        if seen & seen::OPTIMIZE != 0 {
            prepared.statement = self.connection.prepare(OPTIMIZE, 0)?.0.statement;
        }
        prepared.statement.iter_mut().for_each(Statement::keep_for_its_pragmas);
        let pragmas = self.connection.pragmas();
        let deletes_from = self.connection.authorizer.take_deleted_from();
        self.deleted_from |= deletes_from;
        Ok((prepared.statement.map(|statement| Cached { statement, seen, pragmas, deletes_from }), prepared.tail))
    }

    /// Returns the tables from which rows may have been deleted since the last call.
    pub fn take_deleted_from(&mut self) -> TableSet {
        self.deleted_from |= self.connection.authorizer.take_deleted_from();
        std::mem::take(&mut self.deleted_from)
    }

    /// Called after each statement of a text. Returns the numbers that rqlite's JSON shows if the text ends here. They
    /// are 0 unless the text `has_changed_rows`, because they would be those of another write.
    pub(crate) fn written(&mut self, has_changed_rows: bool) -> StatementResult {
        let rowid = self.connection.raw.last_insert_rowid();
        if rowid != NO_ROWID {
            self.last_insert_id = rowid;
        }
        let (last_insert_id, rows_affected) =
            if has_changed_rows { (self.last_insert_id, self.connection.raw.changes() as i64) } else { (0, 0) };
        StatementResult::Write { last_insert_id, rows_affected, elapsed: Duration::ZERO }
    }

    /// Starts to record the changes of rows in `capture`, or stops recording if `capture` is `None`.
    pub fn record_changes(&mut self, capture: Option<Capture>) {
        // SAFETY: `self.capture` is dropped after the connection, and replaced only after SQLite has forgotten it here.
        unsafe { Capture::attach(capture.as_ref(), &self.connection) };
        // SQLite decides whether a DELETE of all rows reports each row when it prepares the statement. Cached
        // statements would keep the old decision.
        self.connection.statements.clear();
        self.capture = capture;
    }

    /// Called before the statement with this `number` in the entry's list.
    pub(crate) fn number_recording(&self, number: usize) {
        if let Some(capture) = &self.capture {
            capture.number_statement(number);
        }
    }

    /// Called before a statement runs.
    pub(crate) fn begin_recording(&self) {
        if let Some(capture) = &self.capture {
            capture.begin_statement();
        }
    }

    /// Called after a statement has run. `seen` is what the authorizer saw in it.
    pub(crate) fn end_recording(&self, seen: u32, has_failed: bool) {
        if let Some(capture) = &self.capture {
            let is_transaction = self.is_sharing() && !self.is_in_joined_transaction();
            capture.end_statement(&self.connection, seen, has_failed, is_transaction);
        }
    }

    /// Called after the writer's own COMMIT, or instead of it if the request has joined the shared transaction.
    pub(crate) fn end_recorded_transaction(&self) {
        if let Some(capture) = &self.capture {
            capture.end_transaction(self.connection.is_autocommit());
        }
    }

    /// Commits the open transaction.
    pub(crate) fn commit(&mut self) -> Result<(), Failure> {
        self.connection.run("COMMIT")?;
        self.end_recorded_transaction();
        self.note_pages();
        Ok(())
    }

    /// Rolls back the open transaction, if there is one, or completes a rollback that SQLite has made by itself.
    pub(crate) fn roll_back(&self) -> Result<(), Fault> {
        if !self.connection.is_autocommit() {
            self.internal("ROLLBACK")?;
        }
        self.connection.end_leftover_read().map_err(Fault::of)
    }

    /// Runs an internal statement. Such a statement can only fail because of a problem on this node, so any error is a
    /// fault.
    pub(crate) fn internal(&self, sql: &str) -> Result<(), Fault> {
        self.connection.run(sql).map_err(Fault::of)
    }
}
