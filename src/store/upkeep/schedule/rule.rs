//! Says when a periodic duty is due, from its record alone.

use std::time::Duration;

use rqlite_base::world::UnixTime;
use rqlite_db::command::DutyRecord;
use rqlite_raft::applied::{FULL_BACKUP, INSPECTION};

/// A duty that needs the object store is tried again this soon after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// A duty is overdue if it is late by its own interval, and by at least this.
const LATENESS_MIN: Duration = Duration::from_secs(3600);

/// Limits of a record. All records together have to fit into the gzip header of a base backup.
const ERROR_BYTES_MAX: usize = 1000;
pub const FINDINGS_MAX: usize = 64;

/// The work that a leader does periodically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Duty {
    Optimize,
    Vacuum,
    /// Compares the nodes' files. Its position is the number of pages that are done.
    Inspection,
    /// Its position is the index of the last change in the backup.
    FullBackup,
    /// Reads a full backup back.
    Verification,
    /// Reads the pages of the base backups again. Its position is a time.
    Scrub,
    /// Looks for gaps in the older parts of the log archive. Its position is the index of a base backup.
    GapSearch,
    /// Removes from the log archive what has expired.
    Retention,
    /// Notes when uploaded writes are lost from the object store, and when they are replaced. Its position is the time
    /// from which they are lost, or 0.
    LossReport,
    /// Checks the structure of a recovered database. Its finding is the damage.
    RecoveryCheck,
}

impl Duty {
    /// Returns its name in the replicated state and in `/status`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Optimize => "optimize",
            Self::Vacuum => "vacuum",
            Self::Inspection => INSPECTION,
            Self::FullBackup => FULL_BACKUP,
            Self::Verification => "verification",
            Self::Scrub => "scrub",
            Self::GapSearch => "gap_search",
            Self::Retention => "retention",
            Self::LossReport => "loss_report",
            Self::RecoveryCheck => "recovery_check",
        }
    }
}

/// How a run has ended.
#[derive(Clone, Debug)]
pub enum Outcome {
    Done(Progress),
    Failed(String),
    /// There is nothing to record, for example because the node has lost its quorum. If the duty is still due, it soon
    /// runs again.
    Postponed,
}

/// What a run leaves for the next one; see [`DutyRecord`].
#[derive(Clone, Debug, Default)]
pub struct Progress {
    pub position: u64,
    pub is_unfinished: bool,
    /// The most important ones first, because only some are kept.
    pub findings: Vec<String>,
    /// Why a part of the work could not be done. The next run goes on from `position`, but this one is no success.
    pub error: Option<String>,
}

/// Adds a run, which has ended at the time `at`, to a duty's `record`.
pub(super) fn note(record: &mut DutyRecord, outcome: Outcome, at: UnixTime, took: Duration) {
    let shortened = |why: String| why[..why.floor_char_boundary(ERROR_BYTES_MAX)].to_owned();
    match outcome {
        Outcome::Postponed => return,
        Outcome::Failed(why) => record.error = shortened(why),
        Outcome::Done(Progress { position, is_unfinished, mut findings, error }) => {
            findings.truncate(FINDINGS_MAX);
            record.error = error.map(shortened).unwrap_or_default();
            record.position = position;
            record.is_unfinished = is_unfinished;
            record.findings = findings;
            if !is_unfinished && record.error.is_empty() {
                record.succeeded_ms = at.as_millis();
                record.took_ns = took.as_nanos() as u64;
            }
        }
    }
    record.ran_ms = at.as_millis();
}

/// Everything that decides when a duty runs.
pub(super) struct Facts {
    pub duty: Duty,
    pub interval: Duration,
    pub record: DutyRecord,
    /// When the cluster's schedule began.
    pub began: UnixTime,
}

impl Facts {
    /// Returns the time until the duty is due.
    pub(super) fn due_in(&self, now: UnixTime) -> Duration {
        let Self { duty, interval, record, .. } = self;
        let has_failed = !record.error.is_empty();
        let pause = match duty {
            // SQLite would refuse these again.
            Duty::Optimize | Duty::Vacuum => *interval,
            _ if has_failed => RETRY_INTERVAL.min(*interval),
            _ if record.is_unfinished => Duration::ZERO,
            // A new cluster shouldn't wait a whole day for these, but has other work at its very start.
            Duty::Inspection if record.ran_ms == 0 => *interval / 10,
            Duty::Verification if record.ran_ms == 0 => Duration::ZERO,
            _ => *interval,
        };
        // A record from the future was made with a wrong clock, and must not postpone the duty until then.
        pause.saturating_sub(now.abs_diff(self.or_began(record.ran_ms)))
    }

    /// Returns for how long the duty hasn't succeeded, if that is too long.
    pub(super) fn overdue(&self, now: UnixTime) -> Option<Duration> {
        let age = now.since(self.or_began(self.record.succeeded_ms));
        (age.saturating_sub(self.interval) > self.interval.max(LATENESS_MIN)).then_some(age)
    }

    fn or_began(&self, ms: u64) -> UnixTime {
        if ms == 0 { self.began } else { UnixTime::from_millis(ms) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_raft::applied::Applied;

    const HOUR: Duration = Duration::from_secs(3600);
    const BEGAN: UnixTime = UnixTime::from_secs(1_800_000_000);

    fn new(duty: Duty, hours: u32) -> Facts {
        Facts { duty, interval: hours * HOUR, record: DutyRecord::default(), began: BEGAN }
    }

    /// Each step of a duty takes an hour, so the inspection is longer than any process lives.
    #[test]
    fn a_month_with_a_restart_every_night() {
        let duties = [
            (Duty::Vacuum, 7 * 24, 1, 4),
            (Duty::Optimize, 24, 1, 30),
            (Duty::Verification, 48, 1, 16),
            (Duty::Inspection, 7 * 24, 30, 4),
            (Duty::Scrub, 1, 1, 31 * 23),
            (Duty::GapSearch, 24, 1, 30),
            (Duty::Retention, 1, 1, 31 * 23),
        ];
        for (duty, hours, steps, expected) in duties {
            let mut stored = Applied::default().encode();
            let mut completed = 0;
            for day in 0..31 {
                let record = Applied::decode(&stored).unwrap().duties.first().cloned().unwrap_or_default();
                let mut facts = Facts { record, ..new(duty, hours) };
                // The machine is off at midnight.
                for now in (1..24).map(|hour| BEGAN + (day * 24 + hour) * HOUR) {
                    assert_eq!(facts.overdue(now), None, "{duty:?} on day {day}");
                    if facts.due_in(now).is_zero() {
                        let position = (facts.record.position + 1) % steps;
                        completed += u32::from(position == 0);
                        let progress = Progress { position, is_unfinished: position > 0, ..Progress::default() };
                        note(&mut facts.record, Outcome::Done(progress), now, HOUR);
                    }
                }
                stored = Applied { duties: [facts.record].into(), ..Applied::default() }.encode();
            }
            assert_eq!(completed, expected, "{duty:?}");
        }
    }

    #[test]
    fn a_duty_that_keeps_failing_is_retried_and_becomes_overdue() {
        let mut facts = new(Duty::Scrub, 1);
        for (hours, overdue) in [(1, None), (2, None), (3, Some(3 * HOUR))] {
            let now = BEGAN + hours * HOUR;
            note(&mut facts.record, Outcome::Failed("no answer".into()), now, HOUR);
            assert_eq!((facts.due_in(now), facts.overdue(now)), (RETRY_INTERVAL, overdue));
        }
    }

    #[test]
    fn a_run_with_a_clock_that_was_a_year_ahead_postpones_nothing() {
        let mut facts = new(Duty::Vacuum, 24);
        note(&mut facts.record, Outcome::Done(Progress::default()), BEGAN + 365 * 24 * HOUR, HOUR);
        assert_eq!(facts.due_in(BEGAN + 24 * HOUR), Duration::ZERO);
    }

    #[test]
    fn a_run_that_was_refused_a_part_goes_on_but_is_no_success() {
        let mut record = DutyRecord::default();
        let progress = Progress { position: 7, error: Some("403".into()), ..Progress::default() };
        note(&mut record, Outcome::Done(progress), UnixTime::from_millis(9), Duration::ZERO);
        assert_eq!((record.position, record.ran_ms, record.succeeded_ms, &*record.error), (7, 9, 0, "403"));
    }
}
