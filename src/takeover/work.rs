//! The work file of a rebuild. All copies of the database are made in this file, one after the other, so a takeover
//! needs the disk space of only one copy.

use std::cell::OnceCell;
use std::path::{Path, PathBuf};

use super::Error;
use super::bolt::Bolt;
use super::replay::{Failures, Pass, Requests, Substitutes, refused, write_start};
use super::served::{Served, pages_checksum};
use super::survey::Survey;
use rqlite_base::world::World;
use rqlite_db::rqlite::Rules;
use rqlite_db::{check, extensions};

pub(crate) struct Work<'a> {
    pub world: &'a World,
    pub survey: &'a Survey,
    rules: Rules,
    /// See [`Substitutes`].
    salt: [u8; 16],
    pub file: &'a Path,
    bolt: Bolt,
    /// Set when the first replay begins.
    start: OnceCell<Start>,
}

/// The starting point of a replay: the database to which the first request of the log is applied.
struct Start {
    /// Its [`pages_checksum`].
    pages: u32,
    /// The warnings from the check of that database.
    warnings: Vec<String>,
}

impl<'a> Work<'a> {
    pub(crate) fn new(
        world: &'a World,
        survey: &'a Survey,
        rules: Rules,
        salt: [u8; 16],
        file: &'a Path,
    ) -> Result<Self, Error> {
        Ok(Self { world, survey, rules, salt, file, bolt: survey.open_log(&*world.disk)?, start: OnceCell::new() })
    }

    /// Whether a replay gets all times and random numbers from the log. An extension may have a source of its own.
    pub(crate) fn is_exact(&self) -> bool {
        self.survey.is_exact && extensions::names().is_empty()
    }

    /// Begins a replay in the file. Where the log lacks a time, SQL sees one that is `shift_ms` after that of the
    /// entry.
    pub(crate) fn begin(&self, shift_ms: u64) -> Result<Pass<'_>, Error> {
        let Self { world, survey, file, .. } = *self;
        write_start(&*world.disk, survey, &self.bolt, file)?;
        let pages = self.start.get().map_or_else(|| pages_checksum(&*world.disk, file), |start| Ok(start.pages))?;
        let source = match (survey.last_load, &survey.snapshot) {
            (None, None) => None,
            (None, Some(snapshot)) => Some(snapshot.database.path.clone()),
            (Some(_), _) => Some(survey.log_path()),
        };
        let is_intact = self.is_start_intact() || self.start.get().is_some();
        let adapt = |source: PathBuf| {
            check::adapt(&*world.disk, file, is_intact).map_err(|error| refused(error, &source, file))
        };
        let warnings = source.map(adapt).transpose()?.unwrap_or_default();
        self.start.get_or_init(|| Start { pages, warnings });
        self.open(self.requests()?, shift_ms)
    }

    /// Opens the file as it is, to run the rest of `requests` in it.
    pub(crate) fn open<'b>(&'b self, requests: Requests<'b>, shift_ms: u64) -> Result<Pass<'b>, Error> {
        Pass::open(self.world, self.file, self.rules.clone(), requests, Substitutes { shift_ms, salt: self.salt })
    }

    pub(crate) fn requests(&self) -> Result<Requests<'_>, Error> {
        Requests::new(self.survey, &self.bolt)
    }

    /// Writes the replay of the whole log to the file.
    pub(crate) fn replay(&self) -> Result<Failures, Error> {
        let mut pass = self.begin(0)?;
        pass.finish()?;
        pass.close()
    }

    /// Returns the warnings from the check of the replay's starting point.
    pub(crate) fn start_warnings(&self) -> Vec<String> {
        self.start.get().map(|start| start.warnings.clone()).unwrap_or_default()
    }

    /// Whether the replay's starting point has the same pages as the main file of `served`. If so, the WAL of `served`
    /// begins at the same state as the requests.
    pub(crate) fn starts_like(&self, served: &Served) -> bool {
        self.start.get().is_some_and(|start| start.pages == served.pages)
    }

    /// Whether checksums show that the database with which a replay begins is as rqlite wrote it.
    pub(crate) fn is_start_intact(&self) -> bool {
        let snapshot = self.survey.snapshot.as_ref().filter(|_| self.survey.last_load.is_none());
        snapshot.is_some_and(|snapshot| snapshot.parts().all(|part| part.crc32c.is_some()))
    }

    /// Writes `db.sqlite` to the file, and checks it. Returns the warnings of the check.
    pub(crate) fn write_served(&self, served: &Served) -> Result<Vec<String>, Error> {
        let disk = &*self.world.disk;
        served.write(disk, self.file)?;
        // If the main file equals the replay's starting point, it has already been checked, and each frame of the WAL
        // has a checksum.
        let is_intact = self.starts_like(served);
        check::adapt(disk, self.file, is_intact).map_err(|error| refused(error, &served.main.path, self.file))
    }
}
