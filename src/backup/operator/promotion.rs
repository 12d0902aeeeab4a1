//! Tells the operator when a recovery wouldn't take this cluster, and settles that with `POST /auto-backup?promote`.

use std::collections::BTreeSet;

use crate::access::document::Document;
use crate::full::memory::AutoBackups;
use crate::leader::round_error::RoundError;
use crate::lineage::candidates::Candidate;
use crate::lineage::evidence::Evidence;
use crate::lineage::record::{Record, Status};
use crate::lineage::rule::{Role, ends};
use crate::recovery::full_backup;

const ADVICE: &str = "If this cluster is the right one, promote it (.promote, or POST /auto-backup?promote)";

impl AutoBackups {
    /// Returns why a recovery wouldn't take this cluster, if this node leads.
    pub fn conflict(&self) -> Option<String> {
        let view = self.age().and(self.recorder.view())?;
        let others = ends(view.record.beyond(&view.leader.writes)).into_iter().map(|source| {
            if source.cluster == view.leader.cluster {
                "another copy of this cluster's data directory".into()
            } else if full_backup::is_foreign(source) {
                "a backup of rqlite or another program".into()
            } else {
                format!("cluster {}", source.cluster)
            }
        });
        let others = Vec::from_iter(others.collect::<BTreeSet<String>>()).join(" and ");
        let lacking = format!("the store has writes that this cluster lacks, from {others}");
        match view.leader.role {
            Role::Current => None,
            Role::Behind => Some(format!("{lacking}, so a recovery would take those. {ADVICE}")),
            Role::Conflict => Some(format!("{lacking}, so a recovery would refuse to choose. {ADVICE}")),
            Role::SetAside => {
                Some("another cluster was promoted, so a recovery would lack the writes of this one".into())
            }
        }
    }

    /// If this cluster is a promoted standby, says how to get the writes that only its former production has.
    pub fn left_behind(&self) -> Option<String> {
        let view = self.age().and(self.recorder.view()).filter(|view| view.leader.origin.is_promotion())?;
        let manifest = &self.keeper.known()?.manifest;
        let source = view.record.sources.iter().rfind(|source| {
            let is_passed_over =
                source.status == Status::SetAside && view.leader.origin.passed_over.contains(&source.cluster);
            is_passed_over
                && source.timeline().is_some()
                && manifest.timeline_for(source).is_some()
                && !view.leader.writes.contains(&source.announced())
        })?;
        let (cluster, timeline) = (&source.cluster, source.timeline()?);
        Some(format!(
            "the former production, cluster {cluster}, has writes that this promoted standby lacks, and may still be \
             running. They are set aside in timeline {timeline} until retention removes it: rqlited -history shows its \
             last entry, and rqlited -restore-from with -at {timeline}/INDEX restores that"
        ))
    }

    /// Returns a message if the location has lost all backups of this cluster, and nobody has accepted that.
    pub fn lost_store(&self) -> Option<String> {
        self.age().and(self.vanished())
    }

    /// Makes this cluster the one that recoveries take, unless this `is_dry_run`. Returns what the others have that it
    /// lacks. The error is a message for the client.
    pub async fn promote(&self, is_dry_run: bool) -> Result<Vec<Candidate>, String> {
        self.job.reloads.ask().await;
        Box::pin(self.set_others_aside(is_dry_run)).await.map_err(|failure| match failure {
            RoundError::Early => "nothing was ever written to this cluster, so it isn't promoted".into(),
            failure => format!("cannot promote this cluster: {failure}"),
        })
    }

    async fn set_others_aside(&self, is_dry_run: bool) -> Result<Vec<Candidate>, RoundError> {
        let bucket = self.bucket()?;
        let evidence = Evidence::gather(&*bucket, &self.job.settings.for_recovery()).await?;
        self.recorder.look_again();
        let writes = [self.recorder.refresh().await?.leader.writes.clone()];
        let mut others = Vec::new();
        for source in ends(evidence.record.beyond(&writes[0])) {
            others.push(evidence.describe(&*bucket, source, &writes, true).await);
        }
        if !is_dry_run {
            let promoted = self.recorder.update(&|record, leader| {
                record.promote(leader);
                Ok(true)
            });
            if !promoted.await?.is_stored {
                self.recorder.look_again();
                let name = Record::name(self.location.name());
                return Err(RoundError::Refused(format!("the account may not read and write {name}")));
            }
            tracing::info!("this cluster was promoted, so recoveries from {} take it", self.location);
            others.iter().for_each(|other| tracing::warn!("set aside {other}"));
            self.store_changed.notify_one();
        }
        Ok(others)
    }
}
