//! The file of a database other than the node's own. It is an ordinary file, or a [layer](crate::files::image::layer)
//! over an image.

use std::any::Any;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::files::image::layer::Layer;
use crate::files::image::{Image, vfs};
use crate::files::page_set::PageSet;
use rqlite_base::world::{Disk, File, Open, Stat, World};

/// The file of a database other than the node's own: an ordinary one, or a layer over an image. Clones are the same
/// file.
#[derive(Clone)]
pub struct DatabaseFile {
    pub path: PathBuf,
    pub(super) layer: Option<Arc<Layer>>,
    /// The pages that a replay has changed in a downloaded file, if they are known.
    pub replayed: Option<Arc<PageSet>>,
}

impl From<PathBuf> for DatabaseFile {
    fn from(path: PathBuf) -> Self {
        Self { path, layer: None, replayed: None }
    }
}

impl std::fmt::Debug for DatabaseFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.fmt(f)
    }
}

impl DatabaseFile {
    /// Creates a layer over `image` at `path`. SQLite has to open it in the world that [`DatabaseFile::world`] returns.
    pub fn over(image: Arc<dyn Image>, disk: &dyn Disk, path: PathBuf) -> io::Result<Self> {
        disk.open(&path, Open::CreateNew)?.set_len(u64::from(image.page_count()) * image.page_size() as u64)?;
        Ok(Self { path: PathBuf::new(), layer: Some(Arc::new(Layer::new(image))), replayed: None }.at(disk, path))
    }

    /// Creates a second layer over the same image. Nothing may have been written to this layer, because its own pages
    /// aren't copied.
    pub fn fork(&self, disk: &dyn Disk, path: PathBuf) -> io::Result<Self> {
        assert!(self.own_pages().is_some_and(|pages| pages.is_empty()), "only the pages of its image are forked");
        Self::over(self.layer.as_ref().expect("it has an image").image.clone(), disk, path)
    }

    /// Returns the same file under a new `path`, to which it has been renamed or is about to be.
    pub fn at(&self, disk: &dyn Disk, path: PathBuf) -> Self {
        if let Some(layer) = &self.layer {
            vfs::announce_layer(disk.sqlite_vfs(), &path, layer);
        }
        Self { path, ..self.clone() }
    }

    pub fn after_replay(self, changed: Option<PageSet>) -> Self {
        Self { replayed: changed.map(Arc::new), ..self }
    }

    /// Whether the file on the disk is only a layer.
    pub fn is_layer(&self) -> bool {
        self.layer.is_some()
    }

    /// Returns a world in which SQLite can read all these `files`.
    pub fn world<'a>(world: &World, files: impl IntoIterator<Item = &'a Self>) -> World {
        let layers: Vec<_> = files.into_iter().filter_map(|file| file.layer.as_ref()).collect();
        if layers.is_empty() {
            return world.clone();
        }
        let disk = Arc::new(LayeredDisk { vfs: vfs::for_layers(world.disk.sqlite_vfs()), disk: world.disk.clone() });
        let waiting = layers.iter().any(|layer| layer.image.may_wait()).then(|| world.lanes.waiting()).flatten();
        World { disk, lanes: waiting.unwrap_or_else(|| world.lanes.clone()), ..world.clone() }
    }

    /// Returns why a page could not be read, if one couldn't.
    pub fn failure(&self) -> Option<String> {
        self.layer.as_ref()?.failure()
    }

    /// Returns the pages that may differ from those of the node's main file now, if they are known.
    pub fn changed_since(&self) -> Option<PageSet> {
        let mut pages = self.layer.as_ref()?.image.changed_since()?;
        pages.extend(self.own_pages()?.iter());
        Some(pages)
    }

    /// Returns the pages that may differ from those of the layer's image.
    pub(crate) fn own_pages(&self) -> Option<PageSet> {
        Some(self.layer.as_ref()?.own_pages())
    }

    /// Whether both are layers over the same pages.
    pub fn shares_image(&self, other: &Self) -> bool {
        let name = |file: &Self| file.layer.as_ref()?.image.name();
        name(self).is_some_and(|own| Some(own) == name(other))
    }

    /// Returns the number of pages that the layer's image has.
    pub fn image_pages(&self) -> Option<u32> {
        Some(self.layer.as_ref()?.image.page_count())
    }
}

/// A disk whose VFS can open layers.
struct LayeredDisk {
    disk: Arc<dyn Disk>,
    vfs: &'static str,
}

impl Disk for LayeredDisk {
    fn open(&self, path: &Path, mode: Open) -> io::Result<Box<dyn File>> {
        self.disk.open(path, mode)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        self.disk.lock(path)
    }

    fn stat(&self, path: &Path) -> io::Result<Stat> {
        self.disk.stat(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir(path)
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        self.disk.sync_dir(directory)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.disk.list(directory)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_space(path)
    }

    fn sqlite_vfs(&self) -> &str {
        self.vfs
    }
}
