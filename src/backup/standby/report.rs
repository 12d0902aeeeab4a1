//! What a standby tells operators: how far behind it may be, and what it knows of production.

use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};

use super::context::Standby;
use super::heartbeat::SILENT_AFTER;
use rqlite_base::go;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::UnixTime;

/// What the object store shows of production.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Production {
    Writing,
    /// Its last heartbeat says that it has no write that the standby lacks.
    Idle,
    /// Its leader has shut down.
    Stopped,
    /// It is dead, or can't reach the object store. In the second case, it may still accept writes.
    Silent,
    /// The standby can't reach the object store.
    Unknown,
}

pub struct Report {
    pub production: Production,
    /// Upper bound on the age of the oldest write that the standby lacks. `None` until it has a database.
    pub lag: Option<Duration>,
    pub delay: Duration,
    /// Why the standby doesn't follow.
    pub failure: Option<String>,
    /// How far the download of a base backup has got.
    pub download: Option<String>,
    /// The entry after which its data was found to differ from production's.
    pub differs_at: Option<u64>,
}

impl Standby {
    pub fn report(&self) -> Report {
        let now = self.world.clock.now();
        let known = self.known.lock();
        let written = known.position.as_ref().map_or(UnixTime::EPOCH, |position| position.time);
        let production = match known.heartbeat.as_ref().filter(|_| known.outage.is_none()) {
            None => Production::Unknown,
            Some(heartbeat) if heartbeat.has_stopped() && heartbeat.time >= written => Production::Stopped,
            Some(heartbeat) if now.since(heartbeat.time.max(written)) > SILENT_AFTER => Production::Silent,
            Some(heartbeat) if heartbeat.time >= written && known.confirmation().is_some() => Production::Idle,
            Some(_) => Production::Writing,
        };
        Report {
            production,
            lag: self.store.standby().current_at().map(|time| now.since(time)),
            delay: self.delay,
            failure: known.outage.clone().or(known.failure.clone()),
            download: known.download.clone(),
            differs_at: known.differs_at,
        }
    }

    /// Returns `standby` in /status.
    pub fn status(&self) -> Value {
        let report = self.report();
        let location = self.settings().restore.location.to_string();
        let known = self.known.lock();
        let position = known.position.as_ref();
        json!({
            "store": location,
            "cluster": position.map_or("", |position| &position.descent.cluster),
            "timeline": position.map_or("", |position| &position.timeline),
            "index": position.map_or(0, |position| position.index()),
            "checked_index": known.checked_index,
            "current_at": rfc3339(self.store.standby().current_at()),
            "lag_seconds": report.lag.map(|lag| lag.as_millis() as f64 / 1e3),
            "delay": go::Duration::from_std(self.delay).to_string(),
            "production": report.production,
            "download": report.download.unwrap_or_default(),
            "last_error": report.failure.unwrap_or_default(),
        })
    }
}
