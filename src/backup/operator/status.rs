//! What /status and the metrics say about automatic backups.

use std::time::Duration;

use serde_json::{Value, json};

use crate::access::pending_object::Capabilities;
use crate::full::memory::AutoBackups;
use crate::leader::publisher_status::Upkeep;
use rqlite_base::go;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::UnixTime;
use rqlite_store::schedule::Duty;

const OVERRUN_REPORTED: Duration = Duration::from_secs(60);

const DUTIES: [Duty; 2] = [Duty::FullBackup, Duty::Verification];

impl AutoBackups {
    /// Returns the age of the oldest acknowledged write that the object store lacks, or zero if it has them all. The
    /// age of a write that was made during an upload counts from the beginning of that upload.
    pub fn age_of_unsaved_writes(&self) -> Duration {
        let times = self.store.observed().applied.times;
        if times.scheduled_ms == 0 {
            // The cluster hasn't raised its format version yet, so only an upper bound is known.
            return self.archiver().map_or(self.age(), |archiver| archiver.age()).unwrap_or_default();
        }
        let oldest_ms = [times.unsaved_ms, self.lost_ms()].into_iter().filter(|ms| *ms > 0).min();
        self.since(oldest_ms.map(UnixTime::from_millis)).unwrap_or_default()
    }

    /// Returns the time from which the object store lacks writes that were uploaded, or 0. What an earlier leader has
    /// found stands until this one has seen for itself that nothing is missing.
    pub(crate) fn lost_ms(&self) -> u64 {
        let schedule = self.store.schedule();
        let is_sound = match self.archiver() {
            Some(archiver) => archiver.health().is_up_to_date() && archiver.checked_segments().is_some(),
            None => self.health().is_up_to_date() && schedule.last(Duty::Verification).error.is_empty(),
        };
        match self.lost_since() {
            Some(time) => time.as_millis().max(self.store.observed().applied.times.scheduled_ms),
            None if is_sound => 0,
            None => schedule.last(Duty::LossReport).position,
        }
    }

    /// If this leader knows that the object store lacks writes that were uploaded, returns up to when it has them, or
    /// 0.
    fn lost_since(&self) -> Option<UnixTime> {
        self.age()?;
        let [uploaded_at, _] = self.successes();
        let location = self.store.observed().applied.backup_location.clone();
        if uploaded_at.is_none() && !location.is_empty() && location != self.location.to_string() {
            return Some(UnixTime::EPOCH);
        }
        let has_lost_backup = self.damaged_backup().is_some() || self.health().has_lost_objects;
        match self.archiver() {
            Some(archiver) if has_lost_backup => archiver.broken_since(),
            Some(archiver) => Some(archiver.broken_since()?.max(uploaded_at.unwrap_or_default())),
            None => has_lost_backup.then_some(UnixTime::EPOCH),
        }
    }

    /// Returns when a full backup was last uploaded, and when one was last read back.
    fn successes(&self) -> [Option<UnixTime>; 2] {
        DUTIES
            .map(|duty| self.store.schedule().last(duty).succeeded_ms)
            .map(|ms| (ms > 0).then(|| UnixTime::from_millis(ms)))
    }

    /// Returns `auto_backups` in /status: rqlite's keys, and some of our own.
    pub fn status(&self) -> Value {
        let name = self.backup_status().name.clone();
        let index = self.store.schedule().last(Duty::FullBackup).position;
        let [uploaded_at, verified_at] = self.successes();
        let [took, verification_took] =
            DUTIES.map(|duty| Duration::from_nanos(self.store.schedule().last(duty).took_ns));
        let health = self.health().clone();
        let age = |at| self.since(at).map_or("never".into(), |age| go::Duration::from_std(age).to_string());
        let interval = go::Duration::from_std(self.job.settings.interval).to_string();
        let mut status = json!({
            "age_of_unsaved_writes": go::Duration::from_std(self.age_of_unsaved_writes()).to_string(),
            "last_index": index.to_string(),
            "last_upload_duration": go::Duration::from_std(took).to_string(),
            "last_upload_time": rfc3339(uploaded_at),
            "upload_destination": self.location.to_string(),
            "upload_interval": if self.job.settings.is_on_demand { "never".into() } else { interval },
            "last_upload_age": age(uploaded_at),
            "last_verified_age": age(verified_at),
            "last_verification_duration": go::Duration::from_std(verification_took).to_string(),
            "last_error": health.error.map(|error| error.text).or(self.upkeep_error(Upkeep::Check)).unwrap_or_default(),
            "last_check_error": self.upkeep_error(Upkeep::Check).unwrap_or_default(),
            "last_removal_error": self.upkeep_error(Upkeep::Removal).unwrap_or_default(),
        });
        if self.age().is_some()
            && let Some(standing) = self.recorder.role()
        {
            status["standing"] = json!(standing);
        }
        if self.http.dialect().omits_conditions() || health.capabilities.is_some_and(|found| !found.is_conditional) {
            status["conditional_writes"] = json!(false);
        } else if health.capabilities.is_some() {
            status["conditional_writes"] = json!(health.enforces_conditions != Some(false));
        }
        if let Some(Capabilities { may_read, .. }) = health.capabilities {
            status["may_read"] = json!(may_read);
        }
        if !name.is_empty() {
            status["name"] = json!(name);
        }
        if let Some(progress) = self.backup_status().upload.upgrade() {
            status["upload"] = json!(*progress.lock());
        }
        if let Some(archiver) = self.archiver() {
            status["history"] = archiver.status();
        }
        status
    }

    /// Returns the bandwidth limit in bytes per second, if the limit has delayed log segments recently: in the last
    /// minute, or in the last two upload intervals if that is longer.
    pub fn overrun_bandwidth(&self) -> Option<u64> {
        let bandwidth = self.http.bandwidth()?;
        let interval = self.archiver()?.interval();
        (bandwidth.last_overrun()?.elapsed() < OVERRUN_REPORTED.max(2 * interval)).then(|| bandwidth.bytes_per_second())
    }

    /// Returns what was wrong with the last backup that was read back, until another backup passes the check.
    pub fn damaged_backup(&self) -> Option<String> {
        self.backup_status().damaged.clone()
    }

    /// Returns why the last update of the record or the manifest has failed, if this node still leads.
    pub fn manifest_error(&self) -> Option<String> {
        self.age().and(self.recorder.error().or(self.keeper.error()))
    }

    /// Describes the newest backup.
    pub fn describe_newest(&self) -> String {
        let [uploaded_at, verified_at] = self.successes();
        let made = uploaded_at.map_or(String::new(), |at| format!(" of {}", rfc3339(Some(at))));
        let verified = if uploaded_at.is_some() && verified_at >= uploaded_at { "verified " } else { "" };
        format!("the {verified}backup{made} in {}", self.location)
    }

    /// Updates the metrics that are ages, in seconds. -1 means never.
    pub fn count_ages(&self) {
        let [uploaded_at, verified_at] = self.successes();
        let age = |at| self.since(at).map_or(-1, |age| age.as_secs() as i64);
        self.metrics.uploader.last_upload_age_s.set(age(uploaded_at));
        self.metrics.uploader.last_verified_age_s.set(age(verified_at));
    }

    fn since(&self, at: Option<UnixTime>) -> Option<Duration> {
        at.map(|at| self.world.clock.now().since(at))
    }
}
