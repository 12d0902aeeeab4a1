//! `-query`: answers a query as of a recovery point. It needs only the settings of the object store, and no running
//! node.

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use rqlite::backup::{Cause, config, recovery};
use rqlite::db::command::Statement;
use rqlite::db::query::Progress;
use rqlite::db::readers::PoolLimits;
use rqlite::db::temporary::TemporaryDirectory;
use rqlite::db::value::{Columns, RowSink, ValueRef};
use rqlite::objects::Http;
use rqlite::store::memory;
use rqlite::store::query::{ConsistencyLevel, Query};
use rqlite::store::time_travel::{DatabaseCopy, RestoredPoint};
use rqlite::world::World;
use rqlite::{escape, sql};

use super::recovery::{prepare_sqlite, report, work_in};

/// Bytes of a result that are printed at once.
const PRINT_BYTES: usize = 64 << 10;

pub fn run(path: &Path, at: &str, sql: &str, extensions: &[PathBuf]) -> ExitCode {
    super::recovery::run(async |world| {
        let settings =
            config::Restore { at: recovery::Target::parse(at, &*world.clock)?, ..config::recovery_of(world, path)? };
        let statements: Vec<&str> = sql::statements(sql).collect();
        if statements.is_empty() {
            return Err("-query has no SQL statement".into());
        }
        let directory = tempfile::tempdir()?;
        prepare_sqlite(world, extensions, directory.path())?;
        let answering = async {
            let copy = open(world, &settings, &directory.path().join("db")).await?;
            for sql in statements {
                print(&copy, sql).await?;
            }
            Ok(())
        };
        work_in(&directory, answering).await?
    })
}

async fn open(world: &World, settings: &config::Restore, directory: &Path) -> Result<DatabaseCopy, Cause> {
    let http = Http::new(world)?;
    let recovered = match recovery::open(world, &http, settings, directory, &mut 0, &mut report).await {
        Err(why) => Err(recovery::advise(why, &recovery::alternatives(world, &http, settings).await)),
        recovered => recovered,
    }?;
    recovered.warnings.iter().chain(&recovered.loss).for_each(|warning| report(&format!("warning: {warning}")));
    let limits = PoolLimits { readers: 1, kept_bytes: 0, memory: memory::for_reads(world.host.memory()) };
    let point = RestoredPoint { timeline: Default::default(), index: 0, time: recovered.until };
    let directory = TemporaryDirectory::new(world.disk.clone(), directory.into());
    Ok(DatabaseCopy::open(world, directory, &recovered.file, point, limits, Default::default())?)
}

async fn print(copy: &DatabaseCopy, sql: &str) -> Result<(), Cause> {
    let statements = [Statement { sql: sql.into(), ..Default::default() }].into();
    let level = ConsistencyLevel::None;
    let query = Query { statements, level, transaction: false, db_timeout: None, linearizable_timeout: Duration::ZERO };
    let reading = copy.query(query).await?.reading;
    loop {
        let (Csv { text, error }, progress) = reading.next(Csv::default(), PRINT_BYTES).await;
        let mut stdout = io::stdout().lock();
        if stdout.is_terminal() {
            write!(stdout, "{}", escape::screen(&String::from_utf8_lossy(&text)))?;
        } else {
            stdout.write_all(&text)?;
        }
        match (error, progress) {
            (Some(error), _) => return Err(error.into()),
            (None, Progress::Finished) => return Ok(()),
            (None, Progress::Paused) => {}
        }
    }
}

/// Writes a result as CSV, after a line with the names of its columns. Unlike a CSV library, it distinguishes NULL from
/// an empty string.
#[derive(Default)]
struct Csv {
    text: Vec<u8>,
    error: Option<String>,
}

impl Csv {
    fn line<'a>(&mut self, values: impl Iterator<Item = ValueRef<'a>>) {
        for (at, value) in values.enumerate() {
            self.text.extend((at > 0).then_some(b','));
            match value {
                ValueRef::Null => {}
                ValueRef::Integer(integer) => self.text.extend(integer.to_string().bytes()),
                ValueRef::Real(real) => self.text.extend(format!("{real:?}").bytes()),
                ValueRef::Blob(blob) => {
                    let digits = blob
                        .iter()
                        .flat_map(|byte| [byte >> 4, byte & 15])
                        .map(|digit| b"0123456789ABCDEF"[usize::from(digit)]);
                    self.text.extend(b"X'".iter().copied().chain(digits).chain(*b"'"));
                }
                ValueRef::Text(text) if text.is_empty() || text.iter().any(|byte| b",\"\r\n".contains(byte)) => {
                    let doubled =
                        text.iter().flat_map(|byte| std::iter::repeat_n(*byte, 1 + usize::from(*byte == b'"')));
                    self.text.extend([b'"'].into_iter().chain(doubled).chain([b'"']));
                }
                ValueRef::Text(text) => self.text.extend_from_slice(text),
            }
        }
        self.text.push(b'\n');
    }
}

impl RowSink for Csv {
    fn begin(&mut self, columns: &Columns) {
        if !columns.names.is_empty() {
            self.line(columns.names.iter().map(|name| ValueRef::Text(name.as_bytes())));
        }
    }

    fn row(&mut self, row: &[ValueRef<'_>]) -> Result<(), String> {
        self.line(row.iter().copied());
        Ok(())
    }

    fn end(&mut self, _elapsed: Duration) {}

    fn error(&mut self, text: &str) {
        self.error = Some(text.into());
    }

    fn buffered(&self) -> usize {
        self.text.len()
    }
}
