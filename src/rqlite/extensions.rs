//! Collects SQLite extensions in the data directory (`-extensions-path`), and loads them.
//!
//! Source: `docs/reference/server.md`.

use std::env::consts::DLL_SUFFIX;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;

use crate::db::{SqlError, extensions, setup};
use crate::world::{Disk, File, Open, World};

/// Why the extensions can't be loaded.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("extension path does not exist: {}", .0.display())]
    Missing(PathBuf),
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "-extensions-path has a file that isn't a loadable library: {0}; it must be a shared library for this machine, and \
         the libraries that it needs must be installed (see `ldd`)"
    )]
    NotLoadable(String),
    #[error(transparent)]
    Sqlite(#[from] SqlError),
}

/// Copies the extensions at `paths` into `directory`, which is emptied first, and loads them on every later connection.
/// `temporary` is the directory for SQLite's temporary files.
pub fn load(world: &World, paths: &[PathBuf], directory: &Path, temporary: &Path) -> Result<(), Error> {
    let disk = &*world.disk;
    let failed = |source| Error::Io { path: directory.into(), source };
    disk.create_dir(directory).map_err(failed)?;
    for name in disk.list(directory).map_err(failed)? {
        disk.remove(&directory.join(name)).map_err(failed)?;
    }
    collect_all(disk, paths, &mut |name, content| copy(disk, content, directory, name))?;
    let mut files = Vec::new();
    let mut crc32c = 0;
    for name in disk.list(directory).map_err(failed)? {
        let path = directory.join(&name);
        let mut file = Reader { file: disk.open(&path, Open::Read).map_err(failed)?, offset: 0 };
        let mut piece = vec![0; 64 << 10];
        crc32c = crc32c::crc32c_append(crc32c, name.as_bytes());
        loop {
            match file.read(&mut piece).map_err(failed)? {
                0 => break,
                length => crc32c = crc32c::crc32c_append(crc32c, &piece[..length]),
            }
        }
        files.push(path);
    }
    if files.is_empty() {
        return Ok(());
    }
    setup::initialize(temporary);
    extensions::load(&files, crc32c).map_err(|error| explain(error, &files))?;
    tracing::info!("loaded these SQLite extensions: {}", extensions::names().join(", "));
    Ok(())
}

/// Replaces a misleading error of SQLite. If a file can't be loaded, SQLite appends `.so` to its name, tries again, and
/// reports only that this second file is missing.
fn explain(error: SqlError, files: &[PathBuf]) -> Error {
    let text = error.to_string();
    let was_retried = |file: &&PathBuf| {
        let other = format!("{}{DLL_SUFFIX}", file.display());
        text.contains(&other) && !files.contains(&other.into())
    };
    match files.iter().find(was_retried).and_then(|file| file.file_name()) {
        Some(name) => Error::NotLoadable(name.to_string_lossy().into()),
        None => Error::Sqlite(error),
    }
}

/// Returns the names of the files that [`load`] would load for `paths`.
pub fn names(disk: &dyn Disk, paths: &[PathBuf]) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    let mut note = |name: &str, _: &mut dyn Read| {
        names.push(name.into());
        Ok(())
    };
    collect_all(disk, paths, &mut note).map(|()| names)
}

/// A callback that receives the name and the content of each extension.
type Receiver<'a> = dyn FnMut(&str, &mut dyn Read) -> io::Result<()> + 'a;

fn collect_all(disk: &dyn Disk, paths: &[PathBuf], receive: &mut Receiver<'_>) -> Result<(), Error> {
    for path in paths {
        if !disk.exists(path).is_ok_and(|exists| exists) {
            return Err(Error::Missing(path.clone()));
        }
        collect(disk, path, receive).map_err(|source| Error::Io { path: path.clone(), source })?;
    }
    Ok(())
}

/// Gives `receive` the files of a directory or an archive, or a single file.
fn collect(disk: &dyn Disk, path: &Path, receive: &mut Receiver<'_>) -> io::Result<()> {
    if disk.stat(path)?.is_dir {
        for name in disk.list(path)?.iter().filter(|name| !name.starts_with('.')) {
            if !disk.stat(&path.join(name))?.is_dir {
                receive(name, &mut Reader { file: disk.open(&path.join(name), Open::Read)?, offset: 0 })?;
            }
        }
        return Ok(());
    }
    let mut file = Reader { file: disk.open(path, Open::Read)?, offset: 0 };
    let mut start = [0; 4];
    let length = file.file.read_at(&mut start, 0)?;
    match &start[..length] {
        b"PK\x03\x04" => {
            let mut archive = zip::ZipArchive::new(file).map_err(io::Error::other)?;
            for n in 0..archive.len() {
                let mut entry = archive.by_index(n).map_err(io::Error::other)?;
                let name = entry.name().map_err(io::Error::other)?.into_owned();
                receive(flat(&name, "zip file")?, &mut entry)?;
            }
        }
        [0x1f, 0x8b, ..] => {
            for entry in tar::Archive::new(GzDecoder::new(file)).entries()? {
                let mut entry = entry?;
                let name = entry.path()?.to_string_lossy().into_owned();
                // `tar -C DIRECTORY .` begins with an entry for the directory itself.
                if !matches!(name.as_str(), "." | "./") {
                    receive(flat(&name, "tar.gz file")?, &mut entry)?;
                }
            }
        }
        _ => {
            let name = path.file_name().map(|name| name.to_string_lossy()).unwrap_or_default();
            receive(&name, &mut file)?;
        }
    }
    Ok(())
}

/// Returns the name of a file in an archive. Fails if the file is in a subdirectory of the archive.
fn flat<'a>(name: &'a str, archive: &str) -> io::Result<&'a str> {
    let name = name.trim_start_matches("./");
    if name.is_empty() || name.contains(['/', '\\']) || name == ".." {
        return Err(io::Error::other(format!("{archive} contains subdirectories")));
    }
    Ok(name)
}

fn copy(disk: &dyn Disk, from: &mut dyn Read, directory: &Path, name: &str) -> io::Result<()> {
    let file = disk.open(&directory.join(name), Open::Create)?;
    let mut piece = vec![0; 64 << 10];
    let mut offset = 0;
    loop {
        let length = from.read(&mut piece)?;
        if length == 0 {
            return Ok(());
        }
        file.write_at(&piece[..length], offset)?;
        offset += length as u64;
    }
}

/// Adapts a [`File`] to `Read` and `Seek`, which the libraries for archives need.
struct Reader {
    file: Box<dyn File>,
    offset: u64,
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read_at(buffer, self.offset)?;
        self.offset += length as u64;
        Ok(length)
    }
}

impl Seek for Reader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let offset = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(offset) => self.file.len()?.checked_add_signed(offset),
            SeekFrom::Current(offset) => self.offset.checked_add_signed(offset),
        };
        self.offset = offset.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.offset)
    }
}
