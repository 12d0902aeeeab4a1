//! Finds the timeline that a recovery would take. That needs a dozen requests, so it is repeated only after a change.

use std::time::Duration;

use futures::future::try_join;
use tokio::time::Instant;

use super::context::{Settings, Standby};
use super::route::{self, Route};
use crate::access::document::Document;
use crate::access::store_errors;
use crate::archive::timelines::{self, Timeline};
use crate::leader::prefix::head_if_allowed;
use crate::lineage::record::Record;
use crate::manifest::Manifest;
use crate::recovery::newest::Newest;
use crate::recovery::restore_error::RestoreError;
use rqlite_objects::{self as objects, Labels};

/// The survey is repeated this often even if nothing points to a change.
const SURVEY_INTERVAL: Duration = Duration::from_secs(600);

/// What changes if a new survey may have another result: the record, the manifest, and a heartbeat that tells of
/// writes which the standby lacks.
#[derive(PartialEq)]
struct Versions([Option<String>; 2], Option<Labels>);

/// What a recovery would find.
pub(super) struct Survey {
    pub record: Record,
    pub route: Route,
    /// The timeline that a recovery would take, and that of the database.
    pub chosen: Timeline,
    pub own: Timeline,
    /// An entry that `own` is known to have reached.
    pub end: u64,
    versions: Versions,
    made: Instant,
    /// When `versions` were last found to be the same.
    confirmed: Instant,
}

impl Versions {
    async fn read(standby: &Standby, settings: &Settings) -> Result<Self, objects::Error> {
        let (bucket, name) = (settings.bucket()?, settings.restore.location.name());
        let [record, manifest] = [Record::name(name), Manifest::name(name)];
        let found = try_join(head_if_allowed(&*bucket, &record), head_if_allowed(&*bucket, &manifest)).await?;
        let known = standby.known.lock();
        let heartbeat = known.heartbeat.as_ref().filter(|_| known.confirmation().is_none());
        let versions = [found.0, found.1].map(|found| found.map(|found| found.version));
        Ok(Self(versions, heartbeat.map(|heartbeat| heartbeat.labels.clone())))
    }
}

impl Survey {
    pub(super) async fn make(standby: &Standby, settings: &Settings) -> Result<Self, RestoreError> {
        let (bucket, location) = (settings.bucket()?, &settings.restore.location);
        let versions = Versions::read(standby, settings).await?;
        let Newest { tail, record, .. } = Box::pin(Newest::find(&*bucket, &settings.restore)).await?;
        let tail = tail.ok_or_else(|| store_errors::no_archive(location))?;
        let (mut route, mut own, mut end) = (Route::Move, tail.timeline.clone(), tail.end());
        if let Some(position) = standby.store.standby().position().await {
            let chosen = record.source_of(&own.name).expect("each timeline has a source");
            let is_alive = standby.known.lock().heartbeat.as_ref().is_some_and(|it| it.names(&position.timeline));
            route = route::choose(&record, chosen, &position, is_alive);
            if position.timeline != own.name {
                let directory = timelines::directory(location, &position.descent.cluster, &position.timeline);
                own = Timeline::open(&*bucket, &directory).await?;
                let found = record.source_of(&own.name).and_then(|source| source.found.as_ref());
                end = found.map_or(0, |found| found.last.index);
            }
        }
        if route == Route::Refuse {
            return Err(RestoreError::Undecided(format!(
                "this standby has writes that cluster {} lacks, whose backups are the newest in {location}. Promote \
                 the one that is right, or start the standby with an empty data directory",
                tail.cluster
            )));
        }
        let made = Instant::now();
        Ok(Self { record, route, chosen: tail.timeline, own, end, versions, made, confirmed: made })
    }

    /// Makes the survey again if it may be outdated, unless that was checked within `interval`. Returns whether it did.
    pub(super) async fn refresh(
        &mut self,
        standby: &Standby,
        settings: &Settings,
        interval: Duration,
    ) -> Result<bool, RestoreError> {
        if self.confirmed.elapsed() < interval {
            return Ok(false);
        }
        self.confirmed = Instant::now();
        let is_due =
            self.made.elapsed() >= SURVEY_INTERVAL || Versions::read(standby, settings).await? != self.versions;
        if is_due {
            *self = Self::make(standby, settings).await?;
        }
        Ok(is_due)
    }
}
