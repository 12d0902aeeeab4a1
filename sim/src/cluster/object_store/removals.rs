//! Removes many objects at once, as a careless person or a wrong lifecycle rule does.

use serde_json::Value;

use super::{BUCKET, NAME, Store, is_own, plain};
use crate::checks::invariants::uploads;
use crate::checks::operations::Index;
use crate::cluster::shared::Shared;

impl Store {
    /// Removes all objects of the cluster's timelines.
    pub fn remove_archive(&self, shared: &Shared) {
        self.archived_names(shared).iter().for_each(|name| self.lose(name, shared));
    }

    /// Removes the objects that have the pages of the cluster's base backups.
    pub fn remove_pages(&self, shared: &Shared) {
        let names = self.archived_names(shared);
        names.iter().filter(|name| name.contains("/pages/")).for_each(|name| self.lose(name, shared));
    }

    /// Removes the cluster's full backups and base backups of the states from `index` on, and the log segments that
    /// begin there or later.
    pub fn remove_from(&self, index: Index, shared: &Shared) {
        for name in self.archived_names(shared) {
            if (name.contains("/base/") || name.contains("/log/")) && index_in(&name) >= Some(index) {
                self.lose(&name, shared);
            }
        }
        for (name, object) in self.backups(shared) {
            if uploads::read(&object.metadata).is_ok_and(|upload| upload.changed.1 >= index) {
                self.lose(&name, shared);
            }
        }
    }

    /// Returns the highest index that the manifest mentions for the cluster's current timeline and its full backup.
    ///
    /// Source: `docs/reference/archive-format.md#the-manifest`.
    pub fn recorded_index(&self, shared: &Shared) -> Index {
        let manifest = self.manifest();
        let mut lines = manifest["lines"].as_array().into_iter().flatten();
        let is_current = |line: &&Value| line["standing"] == "current" && is_own(&line["cluster"].to_string(), shared);
        let Some(line) = lines.find(is_current) else { return 0 };

        let roots = line["roots"].as_array().into_iter().flatten().filter_map(|root| index_in(root.as_str()?));
        let labels = &manifest["backups"][line["cluster"].as_str().unwrap_or_default()]["labels"];
        let backup = uploads::read(&serde_json::from_value(labels.clone()).unwrap_or_default());
        roots.chain(line["reached"].as_u64()).chain(backup.map(|backup| backup.changed.1)).max().unwrap_or(0)
    }

    fn manifest(&self) -> Value {
        let Some(object) = self.objects.get(BUCKET, &format!("{NAME}.owner/manifest.json")) else { return Value::Null };
        serde_json::from_slice(&plain(&object.body)).expect("nobody damages the manifest")
    }

    fn archived_names(&self, shared: &Shared) -> Vec<String> {
        let names = self.objects.names().into_iter().map(|(_, name)| name);
        names.filter(|name| name.contains(".history/") && is_own(name, shared)).collect()
    }
}

/// Returns the index with which the file name of a base backup or a log segment begins.
fn index_in(name: &str) -> Option<Index> {
    name.rsplit('/').next()?.split('.').next()?.parse().ok()
}
