//! The commands `.backup` and `.dump`, which write a backup from the node to a file.

mod completeness;

use std::io::{self, Seek, Write};
use std::path::Path;

use hyper::StatusCode;
use tempfile::TempPath;

use self::completeness::{BackupCheck, BackupKind, Completeness};
use crate::connection::client::Request;
use crate::connection::query_string::escape;
use crate::connection::results::Names;
use crate::error::Error;
use crate::files::target_file::{TargetFile, is_standard_output};
use crate::names;
use crate::session::Session;
use crate::statements::sql::query_outside_transaction;
use crate::terminal::progress::Progress;
use rqlite_base::sql::literal;
use rqlite_db::check::{self, CheckError};
use rqlite_db::setup;
use rqlite_os as os;

pub(crate) async fn backup(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let argument = argument.unwrap_or("");
    let to_verify = argument.strip_prefix("--verify").or(argument.strip_suffix(" --verify")).map(str::trim);
    let name = to_verify.unwrap_or(argument);
    if name.is_empty() {
        return Err(Error::Usage("please specify an output file for the backup".into()));
    }
    let name = names::database_file(name);
    os::journals::ensure_none(Path::new(&name)).map_err(Error::Usage)?;
    session.refuse_in_time_travel(".backup")?;
    let mut file = TargetFile::create(Path::new(&name))?;
    session.warn_in_transaction();
    let completeness = download(session, "db/backup", BackupKind::Database, |chunk| file.append(chunk)).await?;
    if to_verify.is_some() || completeness == Completeness::Unknown {
        verify(&file).await?;
    }
    file.finish()?;
    if is_standard_output(Path::new(&name)) {
        return Ok(());
    }
    session.print("backup file written successfully\n")
}

/// Checks a backup as a node does before it loads one. This happens before the file gets its name, so a bad backup
/// doesn't replace an older one.
async fn verify(file: &TargetFile) -> Result<(), Error> {
    let path =
        file.temporary_path().ok_or_else(|| Error::Usage("only a regular file can be verified".into()))?.to_path_buf();
    // SQLite leaves this file behind. It is also removed if the check is interrupted.
    let _wal = TempPath::try_from_path(format!("{}-wal", path.display()))?;
    let check = move || {
        setup::initialize(&std::env::temp_dir());
        check::check(&*os::world().disk, &path)
    };
    match tokio::task::spawn_blocking(check).await.map_err(io::Error::other)? {
        Ok(()) => Ok(()),
        Err(CheckError::Invalid(why)) => Err(Error::DamagedBackup(why.into())),
        Err(CheckError::Unreadable(why)) => Err(Error::UnreadableBackup(why.into())),
    }
}

/// Writes an SQL dump. After the file's name, the argument may name tables.
pub(crate) async fn dump(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    session.refuse_in_time_travel(".dump")?;
    session.warn_in_transaction();
    let Some(argument) = argument else { return show_dump(session).await };
    let (name, tables) = names::first(argument);
    let tables = existing_tables(session, names::list(tables)).await?;
    let mut file = TargetFile::create(Path::new(&name))?;
    download(session, &dump_path(&tables), BackupKind::Dump, |chunk| file.append(chunk)).await?;
    file.finish()?;
    if is_standard_output(Path::new(&name)) {
        return Ok(());
    }
    session.print("SQL text file written successfully\n")?;
    // In sqlite3, the argument of `.dump` is a table and not a file, so the user may have meant that.
    let is_bare = session.behaviour.is_interactive && tables.is_empty() && !name.contains(['.', '/']);
    if is_bare && existing_tables(session, vec![name.clone()]).await.is_ok() {
        notice!("{name} is also a table; .dump - {name} prints it.");
    }
    Ok(())
}

/// Prints a dump to the current output for results, as sqlite3 does.
async fn show_dump(session: &mut Session) -> Result<(), Error> {
    let failed = |error| Error::file("write a temporary file in", &std::env::temp_dir())(error);
    let mut file = crate::files::source_file::temporary()?;
    let mut lines = 0;
    let write = |chunk: &[u8]| {
        lines += chunk.iter().filter(|byte| **byte == b'\n').count();
        file.write_all(chunk).map_err(failed)
    };
    download(session, &dump_path(&[]), BackupKind::Dump, write).await?;
    file.rewind().map_err(failed)?;
    session.write(lines, |out| Ok(io::copy(&mut file, out).map(drop)?))
}

/// Returns the tables' names as the database spells them. Fails if one is missing, because a node would silently leave
/// it out.
async fn existing_tables(session: &mut Session, tables: Vec<String>) -> Result<Vec<String>, Error> {
    if tables.is_empty() {
        return Ok(tables);
    }
    let wanted: Vec<String> = tables.iter().map(|table| literal(table)).collect();
    let sql = format!(
        "SELECT name FROM sqlite_schema WHERE type = 'table' AND name COLLATE NOCASE IN ({})",
        wanted.join(", ")
    );
    if let Some(table) = tables.iter().find(|table| table.contains(',')) {
        return Err(Error::Usage(format!(
            "{table}: the name has a comma, so only a dump of all tables can contain this table"
        )));
    }
    let mut found = Names::default();
    let settings = session.settings.clone();
    query_outside_transaction(session, &settings, &sql).await?.parse(&mut found)?;
    let same = |table: &String| found.0.iter().find(|name| name.eq_ignore_ascii_case(table)).cloned();
    tables.iter().map(|table| same(table).ok_or_else(|| Error::Sql(format!("no such table: {table}")))).collect()
}

/// Downloads the backup at `path`, and passes it to `write` chunk by chunk. Fails if the response is truncated, or
/// isn't a backup.
async fn download(
    session: &mut Session,
    path: &str,
    kind: BackupKind,
    mut write: impl FnMut(&[u8]) -> Result<(), Error>,
) -> Result<Completeness, Error> {
    let mut response = session.client.send(Request::get(path)).await?;
    match response.status {
        StatusCode::OK => {}
        StatusCode::UNAUTHORIZED => return Err(Error::Unauthorized),
        // This message is the same as in rqlite's shell.
        _ => return Err(response.into_error("server responded with:", ", ").await),
    }
    let progress = Progress::new(response.length);
    let mut checker = BackupCheck::new(kind);
    let mut done = 0;
    while let Some(chunk) = response.chunk().await? {
        checker.add(&chunk)?;
        write(&chunk)?;
        done += chunk.len() as u64;
        progress.at(done);
    }
    // If the content can't prove that it is complete, the response's Content-Length does.
    checker.finish().map(|completeness| if response.length.is_some() { Completeness::Complete } else { completeness })
}

fn dump_path(tables: &[String]) -> String {
    match tables {
        [] => "db/backup?fmt=sql".to_string(),
        tables => format!("db/backup?fmt=sql&tables={}", escape(&tables.join(","))),
    }
}

#[cfg(test)]
mod tests {
    use super::{dump_path, names};

    #[test]
    fn tables_are_named() {
        check("", "db/backup?fmt=sql");
        check("a, b c,d", "db/backup?fmt=sql&tables=a%2Cb+c%2Cd");
        check(" ,", "db/backup?fmt=sql");

        #[track_caller]
        fn check(tables: &str, want: &str) {
            assert_eq!(dump_path(&names::list(tables)), want, "{tables}");
        }
    }
}
