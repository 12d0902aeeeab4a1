//! Compares the two sources that rqlite leaves for its database: the snapshot with the log, and `db.sqlite`.
//!
//! The snapshot and the log are durable and complete, but a replay of them only imitates rqlite. `db.sqlite` is exactly
//! what rqlite computed, but may lack the last entries of the log. This module therefore looks for the *place* of
//! `db.sqlite`, the point in the log up to which it is complete, and accepts only a place that a comparison of both
//! sources confirms. `docs/design/takeover.md#the-comparison` explains each kind of evidence.

use super::Error;
use super::differences::{Differences, Unstable};
use super::lockstep;
use super::place::{self, Stop};
use super::replay::{Failures, Pass};
use super::served::{self, Reading, Served};
use super::snapshot::unfinished_merge;
use super::staging;
use super::survey::Survey;
use super::work::Work;
use rqlite_db::rqlite::Contents;

pub(crate) enum Verdict {
    /// The evidence is sufficient, and the work file contains the result.
    Proved(Account),
    /// `db.sqlite` isn't what this replay gives at its place. The string describes the difference.
    Refuted(String),
    /// The evidence is insufficient. The string says why.
    Open(String),
}

pub(crate) struct Account {
    pub evidence: String,
    pub warnings: Vec<String>,
}

/// Compares `db.sqlite` with a replay, trying each kind of evidence in turn. If the verdict is [`Verdict::Proved`], the
/// work file contains the result.
pub(crate) struct Comparison<'a>(pub Work<'a>);

impl Comparison<'_> {
    pub(crate) fn run(&self) -> Result<Verdict, Error> {
        let work = &self.0;
        let disk = &*self.0.world.disk;
        let served = match Served::find(disk, &work.survey.directory) {
            Err(Error::Damaged { why, .. }) => return self.replay_unchecked(&why),
            served => served?,
        };
        // After a clean shutdown there is no WAL and no request to replay. Comparing the pages is then enough, and no
        // table has to be read.
        if served.wal_path().is_none() && work.requests()?.next()?.is_none() {
            work.replay()?;
            if work.starts_like(&served) {
                return Ok(
                    self.replayed("the log has no later writes, and db.sqlite has the same pages".into(), Vec::new())
                );
            }
        }
        if !work.is_exact() && staging::proves_complete(work, &served)? {
            let evidence = "db.sqlite is taken, since wal-staging shows that it has all writes".into();
            return Ok(Verdict::Proved(Account { evidence, warnings: work.write_served(&served)? }));
        }
        let theirs = match served.read(disk, work.file) {
            Err(Error::Damaged { why, .. }) => return self.replay_unchecked(&why),
            reading => reading?,
        };
        match self.compare_tables(&served, &theirs) {
            Err(Error::Damaged { path, why }) if path == served.main.path => Ok(Verdict::Open(format!(
                "rqlite's db.sqlite differs from a replay of its log, and is damaged ({why})"
            ))),
            verdict => verdict,
        }
    }

    fn compare_tables(&self, served: &Served, theirs: &Reading) -> Result<Verdict, Error> {
        let work = &self.0;
        let mut pass = work.begin(0)?;
        // The number of commits in the WAL shows how far `db.sqlite` has got only if the WAL begins at the same state
        // as the replay.
        let is_counted = work.starts_like(served);
        let counted = is_counted.then(|| Stop::after(&mut pass, theirs.commits)).transpose()?;
        if let Some(stop) = counted.as_ref().filter(|stop| stop.contents == theirs.contents) {
            return self.replay_rest(pass, stop.commits);
        }
        let end = Stop::contents_at_end(&mut pass, counted.as_ref())?;
        if end == theirs.contents {
            let commits = pass.commits();
            return self.replay_rest(pass, commits);
        }
        let idle = std::mem::take(&mut pass.idle);
        drop(pass);
        if let Some(why) = self.why_useless(served).filter(|_| !is_counted) {
            return self.replay_unchecked(why);
        }

        // Times and random values explain a difference only if the log lacks some.
        let may_drift = is_counted && !work.is_exact();
        let stop = counted.filter(|stop| may_drift && stop.commits == theirs.commits && !stop.is_within_request);
        let unstable = stop.as_ref().map(|stop| place::unstable(work, stop, &end)).transpose()?;
        let is_stable = unstable.as_ref().is_some_and(Unstable::is_empty);
        let place = stop
            .zip(unstable)
            .filter(|(stop, unstable)| Differences::of(&theirs.contents, &stop.contents).are_only_in(unstable))
            .map(|(stop, _)| stop);
        // A request that did nothing in the replay may have done something in rqlite. If it did, the tables match at
        // this place only by coincidence. The walk finds out.
        let idle_before = place.as_ref().map_or(&[][..], |place| &idle[..idle.len().min(place.requests as usize)]);
        let needs_walk = may_drift && (place.is_none() || idle_before.contains(&true));
        let walk = if needs_walk { lockstep::walk(work, served, theirs.commits)? } else { None };
        let has_strayed =
            walk.as_ref().is_some_and(|walk| idle_before.iter().zip(&walk.idle).any(|(ours, theirs)| ours > theirs));
        if let Some(place) = place.filter(|_| !has_strayed)
            && let Some(verdict) = self.continue_served(served, &theirs.contents, &place)?
        {
            return Ok(verdict);
        }

        let differences = Differences::of(&theirs.contents, &end).describe();
        let lacks_from = walk.map(|walk| walk.lacks_from);
        if lacks_from == Some(None) || (is_counted && theirs.commits == self.commits_max()?) {
            let mut warnings = work.write_served(served)?;
            warnings.push(format!(
                "a replay of the log gives other data than rqlite's db.sqlite, which is taken: {differences}. If that has nothing to do \
                 with time or chance, check that this node has the -fk, the extensions and the time zone that rqlite had"
            ));
            let evidence = "db.sqlite is taken, since its WAL has a commit for each write in the log".into();
            return Ok(Verdict::Proved(Account { evidence, warnings }));
        }
        let end = work.survey.last_write.index;
        let why = format!("rqlite's db.sqlite differs from a replay of its log ({differences})");
        Ok(match lacks_from.flatten() {
            Some(from) if !is_stable => {
                Verdict::Open(format!("{why} and may lack the writes in entries {from} to {end}"))
            }
            _ if is_counted => Verdict::Refuted(why),
            _ => Verdict::Open(why),
        })
    }

    /// Decides whether to ignore a `db.sqlite` that differs from the replay, and whose main file isn't the replay's
    /// starting point. Returns the reason if the file is useless as evidence.
    fn why_useless(&self, served: &Served) -> Option<&'static str> {
        let survey = self.0.survey;
        let is_before_all = served.is_as_recorded == Some(true) || (survey.snapshot.is_none() && served.pages == 0);
        if survey.last_load.is_some() && is_before_all {
            return Some("it is from before the last load");
        }
        let is_snapshot_all = survey.writes == 0 && self.0.is_start_intact();
        (is_snapshot_all && served.is_as_recorded != Some(true))
            .then_some("it differs from the snapshot, and only that has a checksum which fits")
    }

    /// Makes `db.sqlite` the result, and applies the log after `place` to it. `contents` are its tables. Requests that
    /// did nothing in the replay are applied too, because they may refer to a random key that only `db.sqlite` has.
    ///
    /// Returns `None` if the rest of the log may depend on the state of rqlite's connection, such as a temporary table.
    fn continue_served(&self, served: &Served, contents: &Contents, place: &Stop) -> Result<Option<Verdict>, Error> {
        let mut warnings = self.0.write_served(served)?;
        let mut requests = self.0.requests()?;
        while requests.count < place.requests && requests.next()?.is_some() {}
        let mut pass = self.0.open(requests, 0)?;
        place.session.map(|session| pass.resume(session)).transpose()?;
        pass.finish()?;
        if place.session.is_none() && pass.requests() > place.requests {
            return Ok(None);
        }
        let more = pass.commits();
        let failures = pass.close()?;
        if failures.follow_attach {
            return Ok(None);
        }
        if more > 0 {
            warnings.extend([self.unchecked_end(more)].into_iter().chain(failures.warnings()));
        }
        let differences = Differences::of(contents, &place.contents).describe();
        let evidence = format!(
            "db.sqlite is taken, since a replay differs from it only in what depends on time or chance ({differences})"
        );
        Ok(Some(Verdict::Proved(Account { evidence, warnings })))
    }

    /// Replays the rest of the log in `pass`, whose tables were equal to those of `db.sqlite` after `confirmed`
    /// commits.
    fn replay_rest(&self, mut pass: Pass<'_>, confirmed: u64) -> Result<Verdict, Error> {
        if pass.commits() == confirmed {
            pass.failures = Failures::default();
        }
        pass.finish()?;
        let evidence = "a replay of the log has the same tables as db.sqlite".to_string();
        match pass.commits() - confirmed {
            0 => {
                let attached =
                    "the log has an ATTACH of another file; that file isn't taken over, and this server refuses ATTACH";
                let warnings = Vec::from_iter(pass.has_refused_attach().then(|| attached.into()));
                pass.close().map(|_| self.replayed(evidence, warnings))
            }
            more => Ok(self.unless_attached(
                format!("{evidence}, as far as that goes"),
                vec![self.unchecked_end(more)],
                pass.close()?,
            )),
        }
    }

    /// Replays the log without a comparison. `why` is the reason why `db.sqlite` can't be used.
    fn replay_unchecked(&self, why: &str) -> Result<Verdict, Error> {
        let Survey { snapshot, directory, .. } = self.0.survey;
        if snapshot.as_ref().is_some_and(|snapshot| snapshot.is_merging) {
            return Err(unfinished_merge(directory));
        }
        let mut warnings = vec![format!("the result can't be compared with rqlite's own {}: {why}", served::NAME)];
        warnings.extend(snapshot.iter().filter_map(|snapshot| snapshot.doubt()));
        Ok(self.unless_attached("the log is replayed, with nothing to compare".into(), warnings, self.0.replay()?))
    }

    /// Returns the verdict for a replay with `failures` that `db.sqlite` can't confirm. They only cause warnings,
    /// unless a statement has failed after an `ATTACH`.
    fn unless_attached(&self, evidence: String, mut warnings: Vec<String>, failures: Failures) -> Verdict {
        if failures.follow_attach {
            let why = "the log attaches another database file, which a replay can't do, and db.sqlite doesn't show what the \
                       statements after that did";
            return Verdict::Open(why.into());
        }
        warnings.extend(failures.warnings());
        self.replayed(evidence, warnings)
    }

    /// Returns the verdict that the replay, which is in the work file, is the result.
    fn replayed(&self, evidence: String, warnings: Vec<String>) -> Verdict {
        Verdict::Proved(Account { evidence, warnings: [self.0.start_warnings(), warnings].concat() })
    }

    /// Returns an upper bound on the number of commits that rqlite has made for the requests.
    fn commits_max(&self) -> Result<u64, Error> {
        let mut requests = self.0.requests()?;
        let mut commits = 0;
        while let Some(request) = requests.next()? {
            commits += request.commits_max();
        }
        Ok(commits)
    }

    fn unchecked_end(&self, commits: u64) -> String {
        let doubt = if self.0.is_exact() {
            "with the times and the seeds in the log"
        } else {
            "but times and random values in them may differ from those that clients saw"
        };
        format!(
            "transactions at the end of the log that rqlite's db.sqlite lacks: {commits}. That is normal after a kill or a power failure. \
             They are replayed as rqlite would at its next start, {doubt}"
        )
    }
}
