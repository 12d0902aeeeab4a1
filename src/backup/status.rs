//! What /status and the metrics say about automatic backups.

use std::time::Duration;

use serde_json::{Value, json};

use super::backup_state::{AutoBackups, BackupStatus};
use super::duties::Duty;
use super::publish::Capabilities;
use rqlite_base::go;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::UnixTime;

const OVERRUN_REPORTED: Duration = Duration::from_secs(60);

impl AutoBackups {
    /// Returns `auto_backups` in /status: rqlite's keys, and some of our own.
    pub fn status(&self) -> Value {
        let BackupStatus { index, name, uploaded_at, took, verified_at, verification_took, .. } =
            self.backup_status().clone();
        let health = self.health().clone();
        let age = |at| self.since(at).map_or("never".into(), |age| go::Duration::from_std(age).to_string());
        let mut status = json!({
            "last_index": index.to_string(),
            "last_upload_duration": go::Duration::from_std(took).to_string(),
            "last_upload_time": rfc3339(uploaded_at),
            "upload_destination": self.location.to_string(),
            "upload_interval": go::Duration::from_std(self.job.settings.interval).to_string(),
            "last_upload_age": age(uploaded_at),
            "last_verified_age": age(verified_at),
            "last_verification_duration": go::Duration::from_std(verification_took).to_string(),
            "last_error": health.error.map(|error| error.text).or(self.duty_error(Duty::Check)).unwrap_or_default(),
            "last_check_error": self.duty_error(Duty::Check).unwrap_or_default(),
            "last_removal_error": self.duty_error(Duty::Removal).unwrap_or_default(),
        });
        if let Some(standing) = self.recorder.role().filter(|_| self.age().is_some()) {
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

    /// Describes the newest backup, as far as this process knows it.
    pub fn describe_newest(&self) -> String {
        let BackupStatus { uploaded_at, verified_at, .. } = *self.backup_status();
        let made = uploaded_at.map_or(String::new(), |at| format!(" of {}", rfc3339(Some(at))));
        let verified = if uploaded_at.is_some() && verified_at >= uploaded_at { "verified " } else { "" };
        format!("the {verified}backup{made} in {}", self.location)
    }

    /// Updates the metrics that are ages, in seconds. -1 means never.
    pub fn count_ages(&self) {
        let BackupStatus { uploaded_at, verified_at, .. } = *self.backup_status();
        let age = |at| self.since(at).map_or(-1, |age| age.as_secs() as i64);
        self.metrics.uploader.last_upload_age_s.set(age(uploaded_at));
        self.metrics.uploader.last_verified_age_s.set(age(verified_at));
    }

    fn since(&self, at: Option<UnixTime>) -> Option<Duration> {
        at.map(|at| self.world.clock.now().since(at))
    }
}
