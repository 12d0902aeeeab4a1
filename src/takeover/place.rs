//! Finds the *place* of `db.sqlite`: the point in the log up to which that file contains the writes. To do so, it
//! compares the file's tables with those of a replay.

use super::Error;
use super::differences::{Differences, Unstable};
use super::replay::{Pass, SHIFT_MS};
use super::work::Work;
use rqlite_db::rqlite::{Contents, Session};

/// Limits on the work of a search, which reads the whole database after each of the last commits.
const SEARCH_BYTES: u64 = 256 << 20;
const SEARCH_COMMITS_MAX: u64 = 500;

/// The state of a replay after some commits.
#[derive(Clone)]
pub(crate) struct Stop {
    pub commits: u64,
    /// How many requests have run.
    pub requests: u64,
    pub session: Option<Session>,
    pub contents: Contents,
}

impl Stop {
    /// Runs `pass` until its number of commits reaches `commits`, and reads its tables.
    pub(crate) fn after(pass: &mut Pass<'_>, commits: u64) -> Result<Self, Error> {
        pass.advance(commits)?;
        Ok(Self {
            commits: pass.commits(),
            requests: pass.requests(),
            session: pass.session(),
            contents: pass.contents()?,
        })
    }

    /// Runs `pass` to its end, and returns its tables. They are read only if they have changed since its `last` stop.
    pub(crate) fn contents_at_end(pass: &mut Pass<'_>, last: Option<&Self>) -> Result<Contents, Error> {
        pass.finish()?;
        last.filter(|last| last.commits == pass.commits())
            .map_or_else(|| pass.contents(), |last| Ok(last.contents.clone()))
    }
}

/// Returns the place of `db.sqlite`, whose tables are `served`. A place is accepted if the replay has equal tables
/// there, or if it is the only place at which they differ just in columns that depend on the time or on random numbers.
///
/// The full replay has made `commits` commits, and has ended with the tables `end`. `counted` is its state after as
/// many commits as the WAL has; this place is tried first.
pub(crate) fn find(
    work: &Work<'_>,
    served: &Contents,
    counted: Option<Stop>,
    commits: u64,
    end: &Contents,
) -> Result<Option<Stop>, Error> {
    let unstable = unstable_columns(work, counted.as_ref(), end)?;
    let fits = |stop: &Stop| Differences::of(served, &stop.contents).are_only_in(&unstable);
    if let Some(counted) = counted.filter(fits) {
        return Ok(Some(counted));
    }
    let bytes = work.world.disk.stat(work.file).map_err(Error::io(work.file))?.size;
    let first = commits.saturating_sub((SEARCH_BYTES / bytes.max(1)).clamp(1, SEARCH_COMMITS_MAX));
    let mut pass = work.begin(0)?;
    let mut equal = None;
    let mut fitting = None;
    let mut count = 0;
    for wanted in first..=commits {
        if wanted > first && pass.commits() >= wanted {
            continue;
        }
        let stop = Stop::after(&mut pass, wanted)?;
        if stop.contents == *served {
            equal = Some(stop);
        } else if fits(&stop) {
            fitting = Some(stop);
            count += 1;
        }
    }
    // If the match is at the first place that was searched, an earlier place might match too, so it isn't known to be
    // the only one.
    Ok(equal.or(fitting.filter(|only| count == 1 && (first == 0 || only.commits > first))))
}

/// Replays the log once more, with shifted times and other random numbers. Returns the columns that this changes,
/// either at the place `counted` or at the `end` of the log.
fn unstable_columns(work: &Work<'_>, counted: Option<&Stop>, end: &Contents) -> Result<Unstable, Error> {
    let mut pass = work.begin(SHIFT_MS)?;
    let mut unstable = Unstable::default();
    let again = counted.map(|first| Stop::after(&mut pass, first.commits)).transpose()?;
    if let Some((first, again)) = counted.zip(again.as_ref()) {
        unstable.add(&first.contents, &again.contents);
    }
    unstable.add(end, &Stop::contents_at_end(&mut pass, again.as_ref())?);
    Ok(unstable)
}
