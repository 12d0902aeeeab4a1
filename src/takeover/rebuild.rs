//! Builds the database with which the cluster continues.
//!
//! Releases of rqlite differ in some rules of execution, and no file names the release. If a replay meets a rule that
//! is open, the comparison with `db.sqlite` is therefore repeated for each way to answer it. The result counts only if
//! all answers that `db.sqlite` allows give the same tables. See `docs/design/takeover.md#the-rules-of-releases`.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use super::Error;
use super::comparison::{Account, Comparison, Verdict};
use super::replay::failed;
use super::served::Served;
use super::survey::Survey;
use super::work::Work;
use rqlite_base::world::World;
use rqlite_base::world::disk::FREE_MIN;
use rqlite_db::check;
use rqlite_db::rqlite::{Contents, Guess, Replay, Rules};

/// The source that an operator chooses with `-takeover-from`, if `db.sqlite` and the replay differ and nothing shows
/// which is right.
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
    /// A clause for the log line that says which source was used, and how it was checked.
    pub evidence: String,
    pub warnings: Vec<String>,
}

/// Writes the database as of the end of the log to `file`, ready for the store. An existing file is overwritten.
pub fn rebuild(world: &World, survey: &Survey, options: Options, file: &Path) -> Result<Rebuilt, Error> {
    let disk = &*world.disk;
    check_space(world, survey, file.parent().expect("a file has a directory"))?;
    let mut salt = [0; 16];
    world.entropy.fill(&mut salt);
    let trials = Trials { world, survey, foreign_keys: options.foreign_keys, salt, file };
    let Account { evidence, warnings } = match (trials.decide()?, options.source) {
        (Verdict::Proved(account), _) => account,
        (Verdict::Refuted(why) | Verdict::Open(why), None) => return Err(Error::Undecided(why)),
        (Verdict::Refuted(why) | Verdict::Open(why), Some(source)) => trials.take(source, why)?,
    };
    check::prepare(disk, file).map_err(|error| Error::io(file)(io::Error::other(error)))?;
    Ok(Rebuilt { bytes: disk.stat(file).map_err(Error::io(file))?.size, evidence, warnings })
}

/// Reads all tables of the `file` that [`rebuild`] has written.
pub fn contents(world: &World, file: &Path) -> Result<Contents, Error> {
    let read = Replay::open(&*world.disk, file, Rules::default()).and_then(|replay| replay.contents());
    let contents = read.map_err(failed(file, file))?;
    // Opening the file has created a WAL, so the file has to be prepared for the store again.
    check::prepare(&*world.disk, file).map_err(|error| Error::io(file)(io::Error::other(error)))?;
    Ok(contents)
}

/// Fails unless `directory` has the space for a rebuild.
pub fn check_space(world: &World, survey: &Survey, directory: &Path) -> Result<(), Error> {
    let disk = &*world.disk;
    let served = Served::bytes(disk, &survey.directory);
    let needed = survey.snapshot.as_ref().map_or(0, |snapshot| snapshot.database.bytes).max(served) + FREE_MIN;
    // An earlier rebuild may have left its file. This rebuild replaces that file, so its size counts as free space.
    let left = disk.stat(&directory.join(super::files::REBUILT_NAME)).map_or(0, |stat| stat.size);
    match disk.free_space(directory) {
        Ok(free) if free + left < needed => {
            let directory = directory.display();
            let needed = needed.div_ceil(1 << 20);
            let free = free >> 20;
            Err(Error::Refused(format!(
                "a copy of the database needs {needed} MB in {directory}, which has {free} MB free"
            )))
        }
        _ => Ok(()),
    }
}

/// Compares `db.sqlite` with a replay for each [`Guess`] of the rules.
struct Trials<'a> {
    world: &'a World,
    survey: &'a Survey,
    foreign_keys: bool,
    /// All trials draw the same numbers where the log lacks a seed, so that their results differ only by the rules.
    salt: [u8; 16],
    file: &'a Path,
}

/// What a trial has shown about its guess.
#[derive(Debug, PartialEq)]
enum Outcome<T> {
    /// The guess fits `db.sqlite`, and gives these tables.
    Gives(T),
    Refuted,
    /// The guess may be right, but its result is unknown.
    Open,
}

impl<'a> Trials<'a> {
    /// If the verdict is [`Verdict::Proved`], the file contains the result.
    fn decide(&self) -> Result<Verdict, Error> {
        let likeliest = Guess::new(self.survey.release);
        let first = self.compare(&likeliest)?;
        if likeliest.open_rules().is_empty() {
            return Ok(first);
        }
        let mut guesses = vec![likeliest];
        let mut outcomes = vec![self.outcome(&first)?];
        loop {
            let is_new = |guess: &Guess| !guesses.iter().any(|tried| tried.is_like(guess));
            let Some(guess) = guesses.iter().flat_map(Guess::alternatives).find(is_new) else { break };
            outcomes.push(self.outcome(&self.compare(&guess)?)?);
            guesses.push(guess);
        }
        if let Some(chosen) = choose(&outcomes, self.complete_tables()?.as_ref()) {
            return self.compare(&guesses[chosen]);
        }
        if !outcomes.iter().any(|outcome| matches!(outcome, Outcome::Gives(_))) {
            return Ok(first);
        }
        let rules: BTreeSet<_> = guesses.iter().flat_map(Guess::open_rules).collect();
        let rules: Vec<_> = rules.iter().map(ToString::to_string).collect();
        Ok(Verdict::Open(format!(
            "the log has {}, whose effect depends on the release of rqlite. db.sqlite is missing, or may lack the last writes",
            rules.join(", and ")
        )))
    }

    fn work(&self, guess: &Guess) -> Result<Work<'a>, Error> {
        let rules = Rules { foreign_keys: self.foreign_keys, guess: guess.clone() };
        Work::new(self.world, self.survey, rules, self.salt, self.file)
    }

    fn compare(&self, guess: &Guess) -> Result<Verdict, Error> {
        Comparison(self.work(guess)?).run()
    }

    /// Reads the result of the last comparison, which has ended with `verdict`.
    fn outcome(&self, verdict: &Verdict) -> Result<Outcome<Contents>, Error> {
        Ok(match verdict {
            Verdict::Proved(_) => Outcome::Gives(contents(self.world, self.file)?),
            Verdict::Refuted(_) => Outcome::Refuted,
            Verdict::Open(_) => Outcome::Open,
        })
    }

    /// Returns the tables of `db.sqlite`, if a graceful stop shows that it lacks no write. Such a stop leaves no WAL.
    fn complete_tables(&self) -> Result<Option<Contents>, Error> {
        let disk = &*self.world.disk;
        if !self.survey.has_applied_all(disk) {
            return Ok(None);
        }
        let read = Served::find(disk, &self.survey.directory)
            .and_then(|served| served.wal_path().is_none().then(|| served.read(disk, self.file)).transpose());
        match read {
            Err(Error::Damaged { .. }) => Ok(None),
            read => Ok(read?.map(|reading| reading.contents)),
        }
    }

    /// Writes the `source` that the operator has chosen to the file. `why` is the reason why the comparison couldn't
    /// decide.
    fn take(&self, source: Source, why: String) -> Result<Account, Error> {
        let work = self.work(&Guess::new(self.survey.release))?;
        let (evidence, mut warnings) = match source {
            Source::File => {
                let served = Served::find(&*self.world.disk, &self.survey.directory)?;
                ("db.sqlite is taken as it is, because of -takeover-from", work.write_served(&served)?)
            }
            Source::Log => {
                let failures = work.replay()?;
                (
                    "the log is replayed, because of -takeover-from",
                    work.start_warnings().into_iter().chain(failures.warnings()).collect(),
                )
            }
        };
        warnings.push(why);
        Ok(Account { evidence: evidence.into(), warnings })
    }
}

/// Returns the position of an outcome that is certainly rqlite's result. `complete` has the tables of `db.sqlite`, if
/// that is known to lack no write.
fn choose<T: PartialEq>(outcomes: &[Outcome<T>], complete: Option<&T>) -> Option<usize> {
    if let Some(complete) = complete {
        return outcomes.iter().position(|outcome| matches!(outcome, Outcome::Gives(tables) if tables == complete));
    }
    let first = outcomes.iter().position(|outcome| matches!(outcome, Outcome::Gives(_)))?;
    outcomes.iter().all(|outcome| *outcome == Outcome::Refuted || *outcome == outcomes[first]).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Gives, Open, Refuted};
    use super::choose;

    #[test]
    fn a_guess_is_chosen_only_if_no_other_can_give_other_tables() {
        assert_eq!(choose(&[Gives(1), Gives(1)], None), Some(0));
        assert_eq!(choose(&[Refuted, Gives(2)], None), Some(1));
        assert_eq!(choose(&[Gives(1), Gives(2)], None), None);
        assert_eq!(choose(&[Gives(1), Open], None), None);
        assert_eq!(choose::<u8>(&[Refuted, Refuted], None), None);
    }

    #[test]
    fn a_complete_file_decides() {
        assert_eq!(choose(&[Open, Gives(1), Gives(2)], Some(&2)), Some(2));
        assert_eq!(choose(&[Gives(1), Gives(1)], Some(&2)), None);
    }
}
