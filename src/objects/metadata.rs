//! The labels of the files in a directory that serves as an object store.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::Labels;
use rqlite_base::world::Disk;
use rqlite_base::world::disk::{read_small, replace_small_with};

pub(crate) const METADATA: &str = "METADATA.json";

/// Content of `METADATA.json`. The first three fields are rqlite's, and describe the newest object.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Metadata {
    pub id: String,
    /// Milliseconds since 1970.
    pub timestamp: u64,
    pub name: String,
    pub objects: BTreeMap<String, Vec<Entry>>,
}

/// Labels of the file with this inode. They are written before the file is renamed into place, so the inode tells
/// whether they belong to the file that has the name now.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Entry {
    pub inode: u64,
    pub labels: Labels,
}

impl Metadata {
    pub(crate) fn read(disk: &dyn Disk, directory: &Path) -> io::Result<Self> {
        let bytes = read_small(disk, &directory.join(METADATA))?.unwrap_or_default();
        // A file that is damaged or not ours is replaced together with the next object.
        Ok(serde_json::from_slice(&bytes).unwrap_or_default())
    }

    /// Copies the labels of an object that rqlite has written from the first three fields to `objects`, because these
    /// fields will soon describe another object.
    pub(crate) fn keep_first(&mut self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        let Some(name) = Path::new(&self.name).file_name().map(|name| name.to_string_lossy().into_owned()) else {
            return Ok(());
        };
        if !self.id.is_empty() && !self.objects.contains_key(&name) && disk.exists(&directory.join(&name))? {
            let inode = disk.stat(&directory.join(&name))?.inode;
            self.objects.insert(name, vec![Entry { inode, labels: Labels::from([("id".into(), self.id.clone())]) }]);
        }
        Ok(())
    }

    /// Returns the labels of the file `name`, which has this inode.
    pub(crate) fn labels(&self, name: &str, inode: u64) -> Labels {
        let entries = self.objects.get(name).map(Vec::as_slice).unwrap_or_default();
        // If no inode matches, the directory was copied. If there are two entries, an upload was about to replace the
        // file, and the first entry describes the old one.
        if let Some(entry) = entries.iter().find(|entry| entry.inode == inode).or(entries.first()) {
            return entry.labels.clone();
        }
        let is_first = Path::new(&self.name).file_name().is_some_and(|known| known == name);
        if is_first { Labels::from([("id".into(), self.id.clone())]) } else { Labels::new() }
    }

    pub(crate) fn write(&self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        let bytes = serde_json::to_vec(self).map_err(io::Error::other)?;
        replace_small_with(disk, &directory.join(METADATA), &bytes, |file| disk.share(file))
    }
}
