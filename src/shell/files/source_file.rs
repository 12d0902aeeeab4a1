//! Opens input files, including compressed ones, pipes, and databases that are in use.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, ErrorCode, OpenFlags};
use tempfile::NamedTempFile;

use crate::error::{Cause, Error};
use rqlite_base::encoding::{DetectedEncoding, UTF_8, Utf8};
use rqlite_db::setup;
use rqlite_import::compression::{self, CompressionFormat};
use rqlite_import::dump::{self, Options};

/// The first bytes of a database file.
const MAGIC: &[u8; 13] = b"SQLite format";

/// Maximum number of compression layers. A zip archive with a .gz file has two.
const LAYERS_MAX: usize = 2;

/// SQLite's standard VFS, which shares a file with other processes. The node's VFS locks them out.
const VFS: &str = "unix";

const WRITABLE: OpenFlags = OpenFlags::SQLITE_OPEN_READ_WRITE.union(OpenFlags::SQLITE_OPEN_NO_MUTEX);

/// How long the copy waits for an application that is writing to the database.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens a file for reading, or the output of a program if the name begins with `|`, as in `sqlite3`. What is
/// compressed, or can be read only once, is copied to a temporary file first.
pub(crate) fn open(path: &Path) -> Result<File, Error> {
    let mut file = match path.to_str() {
        Some("-") => File::open("/dev/stdin").map_err(Error::file("open", path))?,
        Some(name) if name.starts_with('|') => output_of(&name[1..])?,
        _ => File::open(path).map_err(Error::file("open", path))?,
    };
    let metadata = file.metadata().map_err(Error::file("stat", path))?;
    if metadata.is_dir() {
        return Err(Error::Usage(format!("{} is not a regular file", path.display())));
    }
    if !metadata.is_file() {
        let mut copy = temporary()?;
        io::copy(&mut file, &mut copy).map_err(Error::file("read", path))?;
        file = copy;
    }
    for _ in 0..LAYERS_MAX {
        let head = head(&mut file, path)?;
        let Some(packing) = CompressionFormat::of(&head) else { break };
        // A workbook is a zip archive too.
        if packing == CompressionFormat::Zip && compression::is_document(&mut file) {
            break;
        }
        file.rewind().map_err(Error::file("read", path))?;
        let mut unpacked = temporary()?;
        compression::unpack(&mut file, packing, &mut unpacked).map_err(Error::file_content(path))?;
        file = unpacked;
    }
    file.rewind().map_err(Error::file("read", path))?;
    Ok(file)
}

/// Runs a command line, and returns what it has written.
fn output_of(command: &str) -> Result<File, Error> {
    let file = temporary()?;
    let output = file.try_clone().map_err(Error::Input)?;
    let status = Command::new("sh").args(["-c", command]).stdin(Stdio::null()).stdout(output).status();
    match status.map_err(Error::Input)? {
        status if status.success() => Ok(file),
        status => Err(Error::Program { command: command.into(), status }),
    }
}

/// Opens SQL text for reading, and converts it to UTF-8. A text that is declared as UTF-8 isn't validated, so it may
/// still have invalid bytes.
pub(crate) fn open_sql(path: &Path, encoding: Option<&str>) -> Result<BufReader<Utf8<File>>, Error> {
    let mut file = open(path)?;
    if is_database(&mut file, path)? {
        return Err(Error::Usage(format!("{} is a database; .restore loads it", path.display())));
    }
    let found = match encoding {
        Some(name) => DetectedEncoding::named(name).map_err(rqlite_import::Error::from),
        None => dump::detect_encoding(&mut file),
    };
    let found = found.map_err(Error::file_content(path))?;
    if let Some(line) = found.guessed_from {
        let name = path.display();
        let encoding = found.encoding.name().to_lowercase();
        let remedy = if found.encoding == UTF_8 {
            ".restore loads a node's dump byte for byte, and --encoding names a code page".to_string()
        } else {
            format!("if the text is in {encoding}, use --encoding {encoding}")
        };
        return Err(Error::Usage(format!("{name}: line {line} isn't UTF-8, and nothing was run; {remedy}")));
    }
    file.rewind().map_err(Error::file("read", path))?;
    // The whole text is checked first. A dump of another database begins with DROP TABLE, which would succeed before
    // the first foreign statement fails.
    if let Err(error @ rqlite_import::Error::Foreign(_)) =
        dump::clean(Utf8::new(&file, found.encoding), Options::default(), None)
    {
        return Err(Error::file_content(path)(error));
    }
    file.rewind().map_err(Error::file("read", path))?;
    Ok(BufReader::new(Utf8::new(file, found.encoding)))
}

/// Returns the first bytes of a file.
fn head(file: &mut File, path: &Path) -> Result<Vec<u8>, Error> {
    let mut head = Vec::new();
    let read = file.rewind().and_then(|()| file.by_ref().take(16).read_to_end(&mut head)).and_then(|_| file.rewind());
    read.map_err(Error::file("read", path))?;
    Ok(head)
}

pub(crate) fn is_database(file: &mut File, path: &Path) -> Result<bool, Error> {
    Ok(head(file, path)?.starts_with(MAGIC))
}

/// Returns a consistent copy of the database at `path`. An application that has it open may keep the newest rows in the
/// WAL, or may be writing. The database, its WAL and its journal stay as they are.
///
/// If SQLite can't read the database, the file itself is returned, so that the node says what is wrong with it.
pub(crate) fn copy_database(path: &Path) -> Result<File, Error> {
    match copy(path) {
        Ok(copy) => Ok(copy),
        Err(source) if rqlite_os::journals::find(path).is_some() => Err(Error::FileInUse { path: path.into(), source }),
        Err(_) => File::open(path).map_err(Error::file("open", path)),
    }
}

fn copy(path: &Path) -> Result<File, Cause> {
    // SQLite follows symbolic links, but looks for its other files beside the real one.
    let path = path.canonicalize()?;
    setup::initialize(&std::env::temp_dir());
    let beside = |suffix: &str| PathBuf::from(format!("{}{suffix}", path.display()));
    let journals: Vec<_> = ["-wal", "-journal"].into_iter().filter(|suffix| beside(suffix).exists()).collect();
    if journals.is_empty() {
        // There is no WAL and no journal, so SQLite won't change the database. It is still opened for writing, because
        // only then does SQLite remove the auxiliary files that it creates for reading.
        return copy_from(Connection::open_with_flags_and_vfs(&path, WRITABLE, VFS)?);
    }
    let uri = format!("file:{}?readonly_shm=1", percent_encode(path.as_os_str().as_encoded_bytes(), NON_ALPHANUMERIC));
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let error = match Connection::open_with_flags_and_vfs(uri, flags, VFS).map_err(Cause::from).and_then(copy_from) {
        Ok(copy) => return Ok(copy),
        Err(error) => error,
    };
    let code = error.downcast_ref::<rusqlite::Error>().and_then(rusqlite::Error::sqlite_error_code);
    if !matches!(code, Some(ErrorCode::CannotOpen | ErrorCode::ReadOnly)) {
        return Err(error);
    }
    // The application has crashed, and SQLite has to write to recover the database. The files are copied first, so that
    // the originals stay unchanged.
    let directory = tempfile::tempdir()?;
    let suffixes = || journals.iter().copied().chain([""]);
    let stamps = || suffixes().map(|suffix| fs::metadata(beside(suffix))?.modified()).collect::<io::Result<Vec<_>>>();
    let before = stamps()?;
    for suffix in suffixes() {
        io::copy(&mut File::open(beside(suffix))?, &mut File::create(directory.path().join(format!("copy{suffix}")))?)?;
    }
    if stamps()? != before {
        return Err("it has changed while it was read".into());
    }
    copy_from(Connection::open_with_flags_and_vfs(directory.path().join("copy"), WRITABLE, VFS)?)
}

fn copy_from(from: Connection) -> Result<File, Cause> {
    from.busy_timeout(LOCK_TIMEOUT)?;
    let file = NamedTempFile::new()?;
    let mut to = Connection::open_with_flags_and_vfs(file.path(), WRITABLE, VFS)?;
    to.execute_batch("PRAGMA synchronous=OFF")?;
    // All pages are copied within one transaction. Otherwise each write of the application would begin the copy anew.
    match Backup::new(&from, &mut to)?.step(-1)? {
        StepResult::Done => {}
        _ => return Err("the database is locked".into()),
    }
    drop(to);
    Ok(file.reopen()?)
}

pub(crate) fn temporary() -> Result<File, Error> {
    tempfile::tempfile().map_err(Error::file("create a temporary file in", &std::env::temp_dir()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The files of an open database are copied, which leaves them as a crash would.
    #[test]
    fn a_database_is_read_without_changing_any_of_its_files() {
        const UNFINISHED: &str = "PRAGMA cache_size=1; BEGIN; INSERT INTO t VALUES (zeroblob(100000))";
        check("wal", "", &["", "-wal", "-shm"]);
        check("wal", "", &["", "-wal"]);
        check("wal", "PRAGMA wal_checkpoint(TRUNCATE)", &["", "-wal", "-shm"]);
        check("wal", "PRAGMA wal_checkpoint(TRUNCATE)", &[""]);
        check("delete", UNFINISHED, &["", "-journal"]);
        check("delete", "", &[""]);

        #[track_caller]
        fn check(mode: &str, then: &str, suffixes: &[&str]) {
            setup::initialize(&std::env::temp_dir());
            let [live, crashed] = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let open = |path: &Path| Connection::open_with_flags_and_vfs(path, OpenFlags::default(), VFS).unwrap();
            let name = "my app?#%.db";
            let application = open(&live.path().join(name));
            let sql = format!("PRAGMA journal_mode={mode}; CREATE TABLE t(a); INSERT INTO t VALUES (1), (2); {then}");
            application.execute_batch(&sql).unwrap();
            for file in suffixes.iter().map(|suffix| format!("{name}{suffix}")) {
                fs::copy(live.path().join(&file), crashed.path().join(&file)).unwrap();
            }
            let files = || {
                let paths = fs::read_dir(&crashed).unwrap().map(|entry| entry.unwrap().path());
                paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect::<std::collections::BTreeMap<_, _>>()
            };
            let before = files();
            let mut copy = NamedTempFile::new().unwrap();
            io::copy(&mut copy_database(&crashed.path().join(name)).unwrap(), &mut copy).unwrap();
            assert!(files() == before, "the files have changed");
            assert_eq!(open(copy.path()).query_row("SELECT count(*) FROM t", [], |row| row.get(0)), Ok(2));
        }
    }

    #[test]
    fn errors_keep_their_kind_and_cause() {
        let file = NamedTempFile::new().unwrap();
        fs::write(&file, [0x1f, 0x8b, 0]).unwrap();
        let damaged = open(file.path()).unwrap_err();
        assert!(matches!(damaged, Error::FileContent { source: rqlite_import::Error::Unusable(_), .. }), "{damaged:?}");
        let failed = open(Path::new("|exit 3")).unwrap_err();
        assert!(matches!(failed, Error::Program { status, .. } if status.code() == Some(3)), "{failed:?}");
    }
}
