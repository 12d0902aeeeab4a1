//! Checks the *place* of `db.sqlite`: the point in the log up to which that file contains the writes. The number of
//! commits in its WAL gives the place, and the tables of a replay can only confirm it. Tables that match somewhere else
//! prove nothing: after an insert and a delete, they are as before.

use super::Error;
use super::differences::Unstable;
use super::replay::{Pass, SHIFT_MS};
use super::work::Work;
use rqlite_db::rqlite::{Contents, Session};

/// The state of a replay after some commits.
#[derive(Clone)]
pub(crate) struct Stop {
    pub commits: u64,
    /// Whether the last request has gone on to make further commits. A replay can't be continued from such a stop.
    pub is_within_request: bool,
    /// How many requests have run.
    pub requests: u64,
    pub session: Option<Session>,
    pub contents: Contents,
}

impl Stop {
    /// Runs `pass` until its number of commits reaches `commits`, and reads its tables.
    pub(crate) fn after(pass: &mut Pass<'_>, commits: u64) -> Result<Self, Error> {
        let contents = pass.contents_after(commits)?;
        Ok(Self {
            commits: pass.commits().min(commits),
            is_within_request: pass.commits() > commits,
            requests: pass.requests(),
            session: pass.session(),
            contents,
        })
    }

    /// Runs `pass` to its end, and returns its tables. They are read only if they have changed since its `last` stop.
    pub(crate) fn contents_at_end(pass: &mut Pass<'_>, last: Option<&Self>) -> Result<Contents, Error> {
        pass.finish()?;
        last.filter(|last| last.commits == pass.commits())
            .map_or_else(|| pass.contents(), |last| Ok(last.contents.clone()))
    }
}

/// Returns the columns that depend on the time or on random numbers, at the place `counted` or at the end of the
/// replay, whose tables are `end`.
///
/// To find those columns, the log is replayed once more, with shifted times and other random numbers.
pub(crate) fn unstable(work: &Work<'_>, counted: &Stop, end: &Contents) -> Result<Unstable, Error> {
    let mut pass = work.begin(SHIFT_MS)?;
    let mut unstable = Unstable::default();
    let again = Stop::after(&mut pass, counted.commits)?;
    unstable.add(&counted.contents, &again.contents);
    unstable.add(end, &Stop::contents_at_end(&mut pass, Some(&again))?);
    Ok(unstable)
}
