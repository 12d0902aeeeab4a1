//! Makes the database that a takeover goes on with, from the two accounts that rqlite leaves of it.
//!
//! The snapshot and the log are durable and complete, but a replay of them only imitates rqlite. `db.sqlite` is exactly what rqlite
//! computed, but may lack the end of the log. So the question is where in the log `db.sqlite` stands, and the answer must be shown by
//! the tables of both. `docs/design/takeover.md#the-comparison` explains each kind of evidence.

use std::cell::OnceCell;
use std::io;
use std::path::{Path, PathBuf};

use super::Error;
use super::bolt::Bolt;
use super::differences::{Differences, Unstable};
use super::replay::{Failures, Pass, Requests, failed, refused, write_start};
use super::served::{self, Reading, Served, pages_checksum};
use super::snapshot::unfinished_merge;
use super::survey::Survey;
use rqlite_base::world::World;
use rqlite_base::world::disk::FREE_MIN;
use rqlite_storage::db::check;
use rqlite_storage::db::rqlite::{Contents, Replay, Rules};

/// The second replay runs so much later that every time differs, whether it is in seconds or in milliseconds.
const SHIFT_MS: u64 = 1001;

/// A search for the place of `db.sqlite` reads the whole database after each of the last commits. These bound its work.
const SEARCH_BYTES: u64 = 256 << 20;
const SEARCH_COMMITS_MAX: u64 = 500;

/// What an operator can choose where the two accounts differ, and nothing shows which is right (`-takeover-from`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// `db.sqlite` as it is.
    File,
    /// The replay.
    Log,
}

/// The flags that a rebuild depends on.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub foreign_keys: bool,
    pub source: Option<Source>,
}

/// What a rebuild has done.
#[derive(Debug)]
pub struct Rebuilt {
    /// Size of the database.
    pub bytes: u64,
    /// Says in a part of a sentence what the result is, and how it was checked.
    pub evidence: String,
    pub warnings: Vec<String>,
}

/// Writes the database as of the end of the log to `file`, ready for the store. What is there is overwritten.
pub fn rebuild(world: &World, survey: &Survey, options: Options, file: &Path) -> Result<Rebuilt, Error> {
    let disk = &*world.disk;
    check_space(world, survey, file.parent().expect("a file has a directory"))?;
    let rules = Rules { foreign_keys: options.foreign_keys, is_v10: survey.is_v10 };
    let work = Work { world, survey, bolt: survey.open_log(disk)?, rules, file, start: OnceCell::new() };
    let Account { evidence, warnings } = match (work.compare()?, options.source) {
        (Verdict::Proved(account), _) => account,
        (Verdict::Open(why), None) => return Err(Error::Undecided(why)),
        (Verdict::Open(why), Some(source)) => work.take(source, why)?,
    };
    check::prepare(disk, file).map_err(|error| Error::io(file)(io::Error::other(error)))?;
    Ok(Rebuilt { bytes: disk.stat(file).map_err(Error::io(file))?.size, evidence, warnings })
}

/// Reads all tables of the `file` that [`rebuild`] has written.
pub fn contents(world: &World, file: &Path) -> Result<Contents, Error> {
    let read = Replay::open(&*world.disk, file, Rules { foreign_keys: false, is_v10: false })
        .and_then(|replay| replay.contents());
    let contents = read.map_err(failed(file, file))?;
    // Opening it has made a WAL.
    check::prepare(&*world.disk, file).map_err(|error| Error::io(file)(io::Error::other(error)))?;
    Ok(contents)
}

/// Fails unless `directory` has the space for a rebuild.
pub fn check_space(world: &World, survey: &Survey, directory: &Path) -> Result<(), Error> {
    let disk = &*world.disk;
    let served = Served::bytes(disk, &survey.directory);
    let needed = survey.snapshot.as_ref().map_or(0, |snapshot| snapshot.database.bytes).max(served) + FREE_MIN;
    // A rebuild before this one may have left its file, which this one replaces.
    let left = disk.stat(&directory.join(super::files::REBUILT_NAME)).map_or(0, |stat| stat.size);
    match disk.free_space(directory) {
        Ok(free) if free + left < needed => {
            let (directory, needed, free) = (directory.display(), needed.div_ceil(1 << 20), free >> 20);
            Err(Error::Refused(format!(
                "a copy of the database needs {needed} MB in {directory}, which has {free} MB free"
            )))
        }
        _ => Ok(()),
    }
}

enum Verdict {
    /// The file has the result.
    Proved(Account),
    /// The text says what stands in the way.
    Open(String),
}

struct Account {
    evidence: String,
    warnings: Vec<String>,
}

/// All copies are made in the same `file`, one after the other. So a takeover needs the space of only one.
struct Work<'a> {
    world: &'a World,
    survey: &'a Survey,
    bolt: Bolt,
    rules: Rules,
    file: &'a Path,
    /// Is known after the first pass has begun.
    start: OnceCell<Start>,
}

/// The database with which the requests of the log begin.
struct Start {
    /// Its [`pages_checksum`].
    pages: u32,
    /// What its check has found.
    warnings: Vec<String>,
}

/// The state of a replay after some commits.
struct Stop {
    commits: u64,
    requests: u64,
    contents: Contents,
}

/// A place in the log at which `db.sqlite` may stand.
struct Place {
    commits: u64,
    requests: u64,
    differences: Differences,
}

impl Work<'_> {
    fn compare(&self) -> Result<Verdict, Error> {
        let disk = &*self.world.disk;
        let served = match Served::find(disk, &self.survey.directory) {
            Err(Error::Damaged { why, .. }) => return self.replay_unchecked(&why),
            served => served?,
        };
        // This is the case after an orderly stop, and needs no look at the tables.
        if !served.has_wal() && self.requests()?.next()?.is_none() {
            self.begin(0)?.close()?;
            if self.start().pages == served.pages {
                let evidence = "the log has no later writes, and db.sqlite has the same pages";
                return Ok(self.proved(evidence.into(), Vec::new()));
            }
        }
        match served.read(disk, self.rules, self.file) {
            Err(Error::Damaged { why, .. }) => self.replay_unchecked(&why),
            reading => self.compare_with(&served, &reading?),
        }
    }

    fn compare_with(&self, served: &Served, theirs: &Reading) -> Result<Verdict, Error> {
        let place = |Stop { commits, requests, contents }: &Stop| Place {
            commits: *commits,
            requests: *requests,
            differences: Differences::of(&theirs.contents, contents),
        };
        let mut pass = self.begin(0)?;
        // Only if the WAL begins where the replay does, the number of its commits says where it ends.
        let counted = (self.start().pages == served.pages).then_some(theirs.commits);
        let at_count = counted.map(|commits| stop(&mut pass, commits)).transpose()?;
        if let Some(at_count) = at_count.as_ref().filter(|stop| stop.contents == theirs.contents) {
            return self.replay_rest(pass, at_count.commits);
        }
        let end = finish(&mut pass, at_count.as_ref())?;
        if end.contents == theirs.contents {
            return self.replay_rest(pass, end.commits);
        }
        drop(pass);
        if counted.is_none()
            && let Some(why) = self.why_useless(served)
        {
            return self.replay_unchecked(why);
        }

        let unstable = self.find_unstable(at_count.as_ref(), &end)?;
        let fits = |place: &Place| place.differences.are_only_in(&unstable);
        let found = match at_count.as_ref().map(place).filter(|place| Some(place.commits) == counted && fits(place)) {
            Some(place) => Some(place),
            None => self.search(end.commits, place, fits)?,
        };
        let differences = place(&end).differences.describe();
        let taken = match found {
            Some(Place { commits, differences, .. }) if differences.is_empty() => {
                let mut pass = self.begin(0)?;
                pass.advance(commits)?;
                return self.replay_rest(pass, commits);
            }
            Some(place) => self.continue_served(served, &place, &end, &unstable),
            None if counted == Some(self.commits_max()?) => self.write_served(served).map(|mut warnings| {
                warnings.push(format!(
                    "a replay of the log gives other data than rqlite's db.sqlite, which is taken: {differences}. If that has nothing \
                     to do with time or chance, check that this node has the -fk, the extensions and the time zone that rqlite had"
                ));
                let evidence = "db.sqlite is taken, since its WAL has a commit for each write in the log".into();
                Some(Account { evidence, warnings })
            }),
            None => Ok(None),
        };
        let open = format!("rqlite's db.sqlite differs from a replay of its log ({differences})");
        match taken {
            Ok(Some(account)) => Ok(Verdict::Proved(account)),
            Ok(None) => Ok(Verdict::Open(open)),
            Err(Error::Damaged { path, why }) if path == served.main.path => {
                Ok(Verdict::Open(format!("{open}, and is damaged: {why}")))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns why nothing follows from a `db.sqlite` that differs from the replay, and doesn't begin where that does.
    fn why_useless(&self, served: &Served) -> Option<&'static str> {
        let is_before_all =
            served.is_as_recorded == Some(true) || (self.survey.snapshot.is_none() && served.pages == 0);
        if self.survey.last_load.is_some() && is_before_all {
            return Some("it is from before the last load");
        }
        let is_snapshot_all = self.survey.writes == 0 && self.is_start_intact();
        (is_snapshot_all && served.is_as_recorded != Some(true))
            .then_some("it fails its checksum, which the snapshot passes")
    }

    /// Replays the log once more, at other times and with other random numbers. Returns what that changes at the two stops.
    fn find_unstable(&self, at_count: Option<&Stop>, end: &Stop) -> Result<Unstable, Error> {
        let (mut pass, mut unstable) = (self.begin(SHIFT_MS)?, Unstable::default());
        let again = at_count.map(|first| stop(&mut pass, first.commits)).transpose()?;
        if let Some((first, again)) = at_count.zip(again.as_ref()) {
            unstable.add(&first.contents, &again.contents);
        }
        unstable.add(&end.contents, &finish(&mut pass, again.as_ref())?.contents);
        Ok(unstable)
    }

    /// Looks for the place of `db.sqlite` among the last of the log's `commits`. Returns one at which all tables are equal, or else the
    /// only one that `fits`.
    fn search(
        &self,
        commits: u64,
        place: impl Fn(&Stop) -> Place,
        fits: impl Fn(&Place) -> bool,
    ) -> Result<Option<Place>, Error> {
        let bytes = self.world.disk.stat(self.file).map_err(Error::io(self.file))?.size;
        let first = commits.saturating_sub((SEARCH_BYTES / bytes.max(1)).clamp(1, SEARCH_COMMITS_MAX));
        let (mut pass, mut found) = (self.begin(0)?, Vec::new());
        for wanted in first..=commits {
            if wanted == first || pass.commits() < wanted {
                found.extend(Some(place(&stop(&mut pass, wanted)?)).filter(&fits));
            }
        }
        if let Some(equal) = found.iter().rposition(|place| place.differences.is_empty()) {
            return Ok(Some(found.swap_remove(equal)));
        }
        // If the first place fits, one before it might too.
        Ok(found.pop().filter(|only| found.is_empty() && (first == 0 || only.commits > first)))
    }

    /// Takes `db.sqlite`, which stands at `place`, and applies the rest of the log to it. Returns `None` unless that leads to the
    /// tables of the whole replay, which ended at `end`.
    fn continue_served(
        &self,
        served: &Served,
        place: &Place,
        end: &Stop,
        unstable: &Unstable,
    ) -> Result<Option<Account>, Error> {
        let mut warnings = self.write_served(served)?;
        let differences = place.differences.describe();
        let evidence = format!(
            "db.sqlite is taken, since a replay differs from it only in what depends on time or chance ({differences})"
        );
        if place.commits == end.commits {
            return Ok(Some(Account { evidence, warnings }));
        }
        let mut requests = self.requests()?;
        while requests.count < place.requests && requests.next()?.is_some() {}
        // The new connection lacks what earlier requests have left on rqlite's, such as temporary tables. That would show here.
        let mut pass = Pass::open(self.world, self.file, self.rules, requests, 0)?;
        let is_same = Differences::of(&finish(&mut pass, None)?.contents, &end.contents).are_only_in(unstable);
        warnings.push(unchecked_end(pass.commits()));
        warnings.extend(pass.close()?.warnings());
        Ok(is_same.then_some(Account { evidence, warnings }))
    }

    /// Ends a `pass` whose tables were those of `db.sqlite` after so many `commits`.
    fn replay_rest(&self, mut pass: Pass<'_>, commits: u64) -> Result<Verdict, Error> {
        pass.failures = Failures::default();
        pass.finish()?;
        let evidence = "a replay of the log has the same tables as db.sqlite".to_string();
        match pass.commits() - commits {
            0 => {
                let attached =
                    "the log has an ATTACH of another file; that file isn't taken over, and this server refuses ATTACH";
                let warnings = Vec::from_iter(pass.has_refused_attach().then(|| attached.into()));
                pass.close().map(|_| self.proved(evidence, warnings))
            }
            more => Ok(self.unless_attached(
                format!("{evidence}, as far as that goes"),
                vec![unchecked_end(more)],
                pass.close()?,
            )),
        }
    }

    /// Replays the log when `db.sqlite` is of no use, for the reason `why`.
    fn replay_unchecked(&self, why: &str) -> Result<Verdict, Error> {
        if self.survey.snapshot.as_ref().is_some_and(|snapshot| snapshot.is_merging) {
            return Err(unfinished_merge(&self.survey.directory));
        }
        let mut warnings = vec![format!("the result can't be compared with rqlite's own {}: {why}", served::NAME)];
        warnings.extend(self.survey.snapshot.iter().filter_map(|snapshot| snapshot.doubt()));
        Ok(self.unless_attached("the log is replayed, with nothing to compare".into(), warnings, self.replay()?))
    }

    /// Judges a replay whose `failures` `db.sqlite` doesn't confirm.
    fn unless_attached(&self, evidence: String, mut warnings: Vec<String>, failures: Failures) -> Verdict {
        if failures.follow_attach {
            let why = "the log attaches another database file, which a replay can't do, and db.sqlite doesn't show what the \
                       statements after that did";
            return Verdict::Open(why.into());
        }
        warnings.extend(failures.warnings());
        self.proved(evidence, warnings)
    }

    /// Takes the `source` that the operator has chosen, since the verdict is open for the reason `why`.
    fn take(&self, source: Source, why: String) -> Result<Account, Error> {
        let (evidence, mut warnings) = match source {
            Source::File => {
                let served = Served::find(&*self.world.disk, &self.survey.directory)?;
                ("db.sqlite is taken as it is, because of -takeover-from", self.write_served(&served)?)
            }
            Source::Log => {
                let failures = self.replay()?;
                let warnings = self.start().warnings.iter().cloned().chain(failures.warnings()).collect();
                ("the log is replayed, because of -takeover-from", warnings)
            }
        };
        warnings.push(why);
        Ok(Account { evidence: evidence.into(), warnings })
    }

    /// Returns the verdict for a replay that the file has.
    fn proved(&self, evidence: String, warnings: Vec<String>) -> Verdict {
        Verdict::Proved(Account { evidence, warnings: [self.start().warnings.clone(), warnings].concat() })
    }

    /// Writes the replay of the whole log to the file.
    fn replay(&self) -> Result<Failures, Error> {
        let mut pass = self.begin(0)?;
        pass.finish()?;
        pass.close()
    }

    /// Begins a replay in the file.
    fn begin(&self, shift_ms: u64) -> Result<Pass<'_>, Error> {
        let Self { world, survey, file, .. } = *self;
        write_start(&*world.disk, survey, &self.bolt, self.rules, file)?;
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
        Pass::open(world, file, self.rules, self.requests()?, shift_ms)
    }

    fn start(&self) -> &Start {
        self.start.get().expect("a pass has begun")
    }

    /// Whether checksums show that the database with which a replay begins is as rqlite wrote it.
    fn is_start_intact(&self) -> bool {
        let snapshot = self.survey.snapshot.as_ref().filter(|_| self.survey.last_load.is_none());
        snapshot.is_some_and(|snapshot| snapshot.parts().all(|part| part.crc32c.is_some()))
    }

    /// Writes `db.sqlite` to the file, and checks it. Returns the warnings of the check.
    fn write_served(&self, served: &Served) -> Result<Vec<String>, Error> {
        let disk = &*self.world.disk;
        served.write(disk, self.rules, self.file)?;
        // The start has been checked then, and each frame of the WAL has a checksum.
        let is_intact = self.start.get().is_some_and(|start| start.pages == served.pages);
        check::adapt(disk, self.file, is_intact).map_err(|error| refused(error, &served.main.path, self.file))
    }

    fn requests(&self) -> Result<Requests<'_>, Error> {
        Requests::new(self.survey, &self.bolt)
    }

    /// Returns how many commits rqlite can have made for the requests at most.
    fn commits_max(&self) -> Result<u64, Error> {
        let (mut requests, mut commits) = (self.requests()?, 0);
        while let Some(request) = requests.next()? {
            commits += request.commits_max();
        }
        Ok(commits)
    }
}

/// Runs `pass` until it has made so many `commits`, and reads its tables.
fn stop(pass: &mut Pass<'_>, commits: u64) -> Result<Stop, Error> {
    pass.advance(commits)?;
    Ok(Stop { commits: pass.commits(), requests: pass.requests(), contents: pass.contents()? })
}

/// Runs `pass` to its end, and reads its tables, unless they are still those of its `last` stop.
fn finish(pass: &mut Pass<'_>, last: Option<&Stop>) -> Result<Stop, Error> {
    pass.finish()?;
    match last.filter(|last| last.commits == pass.commits()) {
        Some(last) => Ok(Stop { commits: last.commits, requests: pass.requests(), contents: last.contents.clone() }),
        None => stop(pass, u64::MAX),
    }
}

fn unchecked_end(commits: u64) -> String {
    format!(
        "transactions at the end of the log that rqlite's db.sqlite lacks: {commits}. That is normal after a kill or a power failure. \
         They are replayed, as rqlite would at its next start, with nothing to compare"
    )
}
