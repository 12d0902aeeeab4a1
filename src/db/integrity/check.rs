//! Checks whether a file is a database that this node can load. This happens before the load is proposed to the
//! cluster.
//!
//! The check finds the same problems as SQLite's `integrity_check`, but divides them into two kinds. Real damage makes
//! the file invalid. An index or a generated column is merely *stale* if the SQLite that wrote the file computed other
//! values for it than this SQLite does. [`rebuild`] repairs what is stale.
//!
//! The file may be malicious, so the check only reads it, with `trusted_schema=OFF` and in defensive mode.

mod derived;
mod missing;
mod parts;
mod rebuild;
mod structure;

use std::ffi::CStr;
use std::path::Path;
use std::sync::Arc;

pub use parts::{check_on_lanes, check_pin};
pub use rebuild::rebuild;
use rusqlite::config::DbConfig;
use rusqlite::scans::Item;
use rusqlite::{Connection as Raw, OpenFlags, ffi};
pub(crate) use structure::run_check;

use super::checksums::incoming;
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::binding::fault;
use crate::files::image::still_file::StillFile;
use crate::files::main_file;
use crate::files::pin::FilePin;
use crate::semantics::authorizer::Role;
use crate::semantics::{added_functions, text_functions};
use rqlite_base::world::Disk;

/// The beginning of every SQLite file. rqlite checks only these 13 bytes.
pub const MAGIC: &[u8; 13] = b"SQLite format";

/// `integrity_check` puts this line before its messages about damaged pages.
const ABOUT_PAGES: &str = "*** in database main ***\n";

/// Why a file was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    /// The file can't be loaded. The text is one line for the client.
    #[error("{0}")]
    Invalid(String),
    /// This node could not read the file, which says nothing about the file's content.
    #[error("{0}")]
    Unreadable(String),
}

/// What is wrong with the content of a database. It is displayed in one line.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum Defect {
    /// A statement of the check failed.
    #[error("{}", one_line(&.0.message))]
    Sql(#[from] SqlError),
    /// The check found damage, or data that this SQLite can't use.
    #[error("{0}")]
    Found(String),
}

impl From<rusqlite::Error> for Defect {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sql(error.into())
    }
}

impl From<Defect> for SqlError {
    fn from(defect: Defect) -> Self {
        let code = if let Defect::Sql(error) = &defect { error.code } else { ffi::SQLITE_CORRUPT };
        Self::new(code, defect.to_string())
    }
}

/// What a check has found in a file that isn't damaged.
#[derive(Debug, Default)]
pub struct Findings {
    /// Warnings for the client. They name constraints that don't hold in this SQLite, and things that the schema needs
    /// but this program doesn't have.
    pub warnings: Vec<String>,
    /// Indexes and columns for which this SQLite computes other values.
    stale: Vec<Item>,
}

/// Checks the whole file at `path`, on this thread. The file is never changed. It also passes if a load would have to
/// [`rebuild`] a part of it.
pub fn check(disk: &dyn Disk, path: &Path) -> Result<(), CheckError> {
    parts::check_here(disk, path).map(drop)
}

/// Returns SQLite's first message about damaged pages in the pinned file, if there is one. This takes much less time
/// than [`check`].
pub fn destroyed_in_pin(pin: &Arc<FilePin>) -> Option<String> {
    destroyed(StillFile::pinned(pin).open())
}

/// Like [`destroyed_in_pin`], for the file at `path`.
pub fn destroyed_in_file(disk: &dyn Disk, path: &Path) -> Option<String> {
    destroyed(StillFile::at(disk, path).ok()?.open())
}

fn destroyed(connection: Result<Connection, SqlError>) -> Option<String> {
    fault::clear();
    let first = connection.and_then(|connection| {
        // SQLite reports damaged pages before any other problem, so the first message is enough.
        Ok(connection.raw.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0))?)
    });
    // SQLite complains about a page that can't be read as about a damaged one.
    if fault::take().is_some() {
        return None;
    }
    match first {
        Ok(complaint) => complaint.strip_prefix(ABOUT_PAGES).map(one_line),
        // Other errors are ignored here. The code that reads the file next will get them too.
        Err(error) => error.is_about_pages().then_some(error.message),
    }
}

/// Checks the temporary file at `path` on this thread, and runs a [`rebuild`] if the file needs one. Returns the
/// warnings.
///
/// `is_intact` means that a checksum has already shown the file to be exactly as another SQLite wrote it. Only the
/// values that this other SQLite has computed are checked then.
pub fn adapt(disk: &dyn Disk, path: &Path, is_intact: bool) -> Result<Vec<String>, CheckError> {
    let find = || if is_intact { parts::check_computed(disk, path) } else { parts::check_here(disk, path) };
    let mut findings = find()?;
    let mut warnings = Vec::new();
    if findings.needs_rebuild() {
        warnings = rebuild(disk, path, &findings)?;
        findings = find()?;
        findings.refuse_stale()?;
    }
    warnings.append(&mut findings.warnings);
    Ok(warnings)
}

impl Findings {
    /// Whether the file may be used only after [`rebuild`].
    pub fn needs_rebuild(&self) -> bool {
        !self.stale.is_empty()
    }

    /// Fails if something is still stale after a rebuild, such as an index on an extension's function that isn't
    /// deterministic.
    pub fn refuse_stale(&self) -> Result<(), CheckError> {
        let Some(Item { table, name, .. }) = self.stale.first() else { return Ok(()) };
        let table = display_name(table);
        let name = display_name(name);
        Err(CheckError::Invalid(format!(
            "{name} doesn't match the rows of table {table}, even after a rebuild; drop it"
        )))
    }

    fn and(mut self, other: Self) -> Self {
        self.warnings.extend(other.warnings);
        self.stale.extend(other.stale);
        self
    }
}

/// Prepares a checked file to become the next generation of the database. Afterwards the file is in WAL mode, is
/// complete without its WAL, and is synced.
pub fn prepare(disk: &dyn Disk, path: &Path) -> Result<(), SqlError> {
    let connection = Connection::open(path, disk.sqlite_vfs(), Role::Writer)?;
    connection.raw.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
    let frames = crate::files::frames::checkpoint(&connection, ffi::SQLITE_CHECKPOINT_TRUNCATE).map_err(failed)?;
    assert!(frames.all_checkpointed(), "a WAL would be removed before all its frames were copied");
    let synced = main_file::MainFile::of(&connection).sync();
    drop(connection);
    let mut wal = path.as_os_str().to_owned();
    wal.push("-wal");
    let removed = synced.and_then(|()| match disk.remove(Path::new(&wal)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    });
    removed.and_then(|()| incoming::seal(disk, path)).map_err(failed)
}

/// Runs `PRAGMA quick_check` on a database that isn't open.
pub(crate) fn quick_check(path: &Path, vfs: &str) -> Result<(), Defect> {
    let connection = Connection::open(path, vfs, Role::Internal)?;
    structure::check(&connection.raw).map(drop)
}

fn unreadable(error: impl ToString) -> CheckError {
    CheckError::Unreadable(one_line(&error.to_string()))
}

fn failed(error: impl ToString) -> SqlError {
    SqlError::new(ffi::SQLITE_IOERR, error.to_string())
}

/// Checks the header and the size of the file. SQLite would detect errors in these only later, or would repair them
/// silently.
fn check_header(file: &StillFile) -> Result<(), CheckError> {
    let invalid = |why: String| Err(CheckError::Invalid(why));
    let mut header = [0; 100];
    let size = file.size;
    file.read_at(&mut header, 0).map_err(unreadable)?;
    if size < header.len() as u64 {
        return invalid("file is shorter than a database header".into());
    }
    if &header[..16] != b"SQLite format 3\0" {
        return invalid("file is not a database".into());
    }
    let page_size = main_file::page_size(&header);
    if !page_size.is_power_of_two() {
        return invalid(format!("page size {page_size} is not a power of two"));
    }
    // SQLite opens such a file, but can't write to it.
    let version = header[18];
    if version > 2 {
        return invalid(format!("file can only be written by a newer SQLite (its write version is {version})"));
    }
    let pages = u64::from(main_file::page_count(&header).unwrap_or(0));
    if size < pages * page_size as u64 {
        return invalid(format!("file is truncated: it has {size} bytes instead of {}", pages * page_size as u64));
    }
    if !size.is_multiple_of(page_size as u64) {
        return invalid(format!("file size {size} is not a multiple of the page size {page_size}"));
    }
    Ok(())
}

/// Runs `work`, and distinguishes a defect of the file from an I/O error on this node. SQLite reports both as damage,
/// but the VFS records only the I/O error as a fault.
fn watch_faults<T>(work: impl FnOnce() -> Result<T, Defect>) -> Result<T, CheckError> {
    fault::clear();
    let result = work();
    match fault::take() {
        Some(fault) => Err(CheckError::Unreadable(fault)),
        None => result.map_err(|defect| CheckError::Invalid(defect.to_string())),
    }
}

fn open_untrusted(path: &Path, vfs: &str) -> Result<Raw, SqlError> {
    // SQLite ignores the CHECK constraints of a read-only file, so the file is opened as writable. Nothing writes to it.
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Raw::open_with_flags_and_vfs(path, flags, vfs)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA, false)?;
    connection.execute_batch("PRAGMA query_only=ON")?;
    text_functions::install(&connection)?;
    added_functions::install(&connection)?;
    Ok(connection)
}

/// Whether `error` comes from evaluating an expression in the schema, and not from reading the file.
fn is_expression_error(error: &rusqlite::Error) -> bool {
    error.sqlite_error().is_some_and(|error| error.extended_code.get() & 0xff == ffi::SQLITE_ERROR)
}

fn describe(error: rusqlite::Error) -> String {
    Defect::from(error).to_string()
}

/// Formats a name from the schema for use in a one-line message.
fn display_name(name: &CStr) -> String {
    one_line(&name.to_string_lossy())
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use rusqlite::functions::FunctionFlags;

    use super::*;
    use crate::testing;
    use rqlite_os as os;

    #[test]
    fn rows_outside_a_full_text_index_are_no_damage() {
        testing::initialize();
        let disk = os::world().disk;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.sqlite");
        let sql = "CREATE TABLE t(a); CREATE VIRTUAL TABLE f USING fts4(a, content='t'); INSERT INTO t VALUES('hello')";
        Raw::open(&path).unwrap().execute_batch(sql).unwrap();
        assert_eq!(check(&*disk, &path), Ok(()));
        // A start after a crash checks the file like this.
        assert_eq!(quick_check(&path, disk.sqlite_vfs()), Ok(()));
    }

    /// A load accepts such a file, so a start after a crash must do so too.
    #[test]
    fn a_start_tolerates_the_constraints_that_a_load_does() {
        testing::initialize();
        let disk = os::world().disk;
        let directory = tempfile::tempdir().unwrap();
        for (name, constraint, is_accepted) in [("computed", "round(a, 2) > 2.67", true), ("plain", "a > 3", false)] {
            let path = directory.path().join(name);
            let sql = format!("CREATE TABLE t(a CHECK({constraint})); PRAGMA ignore_check_constraints=ON");
            Raw::open(&path).unwrap().execute_batch(&format!("{sql}; INSERT INTO t VALUES(2.675)")).unwrap();
            assert_eq!(check(&*disk, &path).is_ok(), is_accepted, "{name}");
            assert_eq!(quick_check(&path, disk.sqlite_vfs()).is_ok(), is_accepted, "{name}");
        }
    }

    /// Applications register functions of their own. Their REGEXP may have another dialect.
    #[test]
    fn a_schema_may_use_functions_that_are_missing_here() {
        testing::initialize();
        let disk = os::world().disk;
        let directory = tempfile::tempdir().unwrap();
        for (number, sql) in [
            "CREATE TABLE t(a TEXT CHECK(a REGEXP '@'))",
            "CREATE TABLE t(a TEXT, b NOT NULL AS (a REGEXP '(?=@)')); CREATE INDEX i ON t(a) WHERE a REGEXP '(?=@)'",
            "CREATE TABLE t(a TEXT CHECK(median(a, 1, 2)))",
            "CREATE TABLE t(a TEXT); CREATE INDEX i ON t(slug(a))",
            "CREATE TABLE t(a TEXT); CREATE UNIQUE INDEX i ON t(a) WHERE slug(a) > 'a'",
            "CREATE TABLE t(a TEXT, b TEXT NOT NULL AS (slug(regexp(a, 'b'))) VIRTUAL, CHECK(b > ''))",
        ]
        .iter()
        .enumerate()
        {
            let path = directory.path().join(number.to_string());
            let connection = Raw::open(&path).unwrap();
            let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
            connection.create_scalar_function("regexp", 2, flags, |_| Ok(1)).unwrap();
            connection.create_scalar_function("median", 3, flags, |_| Ok(1)).unwrap();
            connection.create_scalar_function("slug", 1, flags, |_| Ok("b")).unwrap();
            connection.execute_batch(&format!("{sql}; INSERT INTO t(a) VALUES('A@B'), ('C')")).unwrap();
            drop(connection);
            assert_eq!(check(&*disk, &path), Ok(()), "{sql}");
            assert_eq!(quick_check(&path, disk.sqlite_vfs()), Ok(()), "{sql}");
            // Damage is still found.
            let length = std::fs::metadata(&path).unwrap().len() as usize;
            let mut bytes = std::fs::read(&path).unwrap();
            bytes[length - 4096..length - 4000].fill(0xff);
            std::fs::write(&path, bytes).unwrap();
            assert!(check(&*disk, &path).is_err(), "{sql}");
        }
    }
}
