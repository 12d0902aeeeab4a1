//! A directory that serves as an object store, on another disk or shared by several machines.
//!
//! Labels are kept in `METADATA.json`. rqlite writes this file too, but describes only a single object in it. A file
//! system has no conditional writes, so a condition is checked right before a file is renamed into place, while the
//! directory is locked.
//!
//! The directory may be on a file server that is away. Every call therefore runs on a lane and has a deadline, even the
//! one that closes a file. And only [`Folder::prepare`] creates the directory, which could hide a missing mount.

use std::io;
use std::mem;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::sleep;

use super::availability::{Calls, answered};
use super::bandwidth::Throttle;
use super::metadata::{Entry, METADATA, Metadata};
use super::{
    ABANDONED_AFTER, Bucket, Condition, Content, Error, Http, Labels, ListedObject, Listing, ObjectInfo, Upload, split,
};
use rqlite_base::world::{Disk, File, Lane, Open, Stat, UnixTime, World};

/// The file that a writer locks. It is never removed, because another program could still hold a lock on the removed
/// file.
const LOCK: &str = ".lock";

/// Attempts to lock the directory. Nobody holds the lock for longer than a small write takes.
const LOCK_TRIES: u32 = 600;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Attempts to open an object that is being replaced.
const OPEN_TRIES: u32 = 20;

/// Prefix of the names of incomplete files; 16 hexadecimal digits follow.
const UPLOAD_PREFIX: &str = ".upload-";

const PAGE_SIZE: usize = 1000;

const CHUNK_BYTES: usize = 256 << 10;

/// An open directory.
#[derive(Clone)]
pub struct Folder {
    world: World,
    /// The directory of the object store, and the one that is meant, which may be below it.
    root: PathBuf,
    path: PathBuf,
    lane: Lane<()>,
    calls: Calls,
    throttle: Throttle,
}

/// A file that is being written. It has a temporary name until it is complete.
struct FileUpload {
    folder: Folder,
    name: String,
    labels: Labels,
    condition: Condition,
    temporary: PathBuf,
    /// The directories that were created for it, the innermost first.
    created_dirs: Vec<PathBuf>,
    file: OpenFile,
    length: u64,
}

/// A file that is opened, used and closed on a lane of its own.
struct OpenFile {
    folder: Folder,
    lane: Lane<Option<Box<dyn File>>>,
}

impl OpenFile {
    /// Opens a file in `folder` with `open`, which may also return something else. Returns `None` if that does.
    async fn open<R: Send + 'static>(
        folder: &Folder,
        open: impl FnOnce(&dyn Disk, &Path) -> io::Result<Option<(R, Box<dyn File>)>> + Send + 'static,
    ) -> Result<Option<(R, Self)>, Error> {
        let this = Self { folder: folder.clone(), lane: Lane::start(&*folder.world.lanes, "folder", None) };
        let opened = folder.on_lane(&this.lane, move |disk, path, slot| {
            let (found, file) = open(&**disk, path)?.unzip();
            *slot = file;
            Ok(found)
        });
        Ok(opened.await?.map(|found| (found, this)))
    }

    async fn call<R: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn File) -> io::Result<R> + Send + 'static,
    ) -> Result<R, Error> {
        let done = self.folder.calls.run(&self.lane, move |file| work(file.as_deref().expect("it is open")));
        done.await?.map_err(|error| failed(&self.folder.path, &error))
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.lane.submit(|file| *file = None);
    }
}

impl Folder {
    pub fn open(world: &World, path: &Path) -> Self {
        let lane = Lane::start(&*world.lanes, "folder", ());
        let (calls, throttle) = Default::default();
        Self { world: world.clone(), root: path.into(), path: path.into(), lane, calls, throttle }
    }

    /// Opens the directory with the bandwidth of `http`, and with what that knows of calls that hang.
    pub(crate) fn open_with(http: &Http, path: &Path) -> Self {
        Self { calls: http.calls.clone(), throttle: http.throttle.clone(), ..Self::open(http.world(), path) }
    }

    /// Checks that the directory can be written to. If it `creates`, the directory needn't exist yet. This blocks.
    pub(crate) fn prepare(disk: &dyn Disk, path: &Path, creates: bool) -> Result<(), Error> {
        if creates && !disk.exists(path).unwrap_or(false) {
            create(disk, path, &missing(disk, path)).map_err(|error| failed(path, &error))?;
        }
        check_root(disk, path)?;
        let touch = path.join(".touch");
        let tried = disk.open(&touch, Open::Create).map(|_| disk.share(&touch));
        let removed = tried.and_then(|()| match disk.remove(&touch) {
            // Another node is running the same check, and has already removed the file.
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        });
        removed.map_err(|error| failed(path, &error))
    }

    /// Runs `work` on this directory's lane.
    async fn on_disk<R: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<dyn Disk>, &Path) -> io::Result<R> + Send + 'static,
    ) -> Result<R, Error> {
        self.on_lane(&self.lane, |disk, path, ()| work(disk, path)).await
    }

    /// Runs `work` if the object store is there. Without that check, all its objects would seem to be deleted.
    async fn on_lane<S: Send + 'static, R: Send + 'static>(
        &self,
        lane: &Lane<S>,
        work: impl FnOnce(&Arc<dyn Disk>, &Path, &mut S) -> io::Result<R> + Send + 'static,
    ) -> Result<R, Error> {
        let (disk, root, path) = (self.world.disk.clone(), self.root.clone(), self.path.clone());
        let done = self.calls.run(lane, move |state| {
            check_root(&*disk, &root)?;
            work(&disk, &path, state).map_err(|error| failed(&path, &error))
        });
        done.await?
    }

    /// Runs `work` while no other writer can change this directory. If locking is impossible (see [`has_no_locks`]), it
    /// runs without a lock.
    async fn locked<R: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk, &Path) -> io::Result<R> + Clone + Send + 'static,
    ) -> Result<R, Error> {
        for _ in 0..LOCK_TRIES {
            let work = work.clone();
            let done = self.on_disk(move |disk, path| {
                let file = path.join(LOCK);
                let is_new = !disk.exists(&file)?;
                let lock = disk.lock(&file);
                if is_new {
                    disk.share(&file);
                }
                let _lock = match lock {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                    Err(error) if has_no_locks(&error) => None,
                    lock => Some(lock?),
                };
                work(&**disk, path).map(Some)
            });
            match done.await? {
                Some(result) => return Ok(result),
                None => sleep(LOCK_RETRY_INTERVAL).await,
            }
        }
        Err(Error::Failed(format!("{}: another program keeps {LOCK} locked", self.path.display())))
    }

    /// Returns the directory of the object `name`, and the name of its file there.
    fn find(&self, name: &str) -> Result<(Self, String), Error> {
        let (directory, file) = name.rsplit_once('/').unwrap_or(("", name));
        let is_plain = |part: &str| Path::new(part).file_name().is_some_and(|file| file == part);
        if !directory.split('/').filter(|_| !directory.is_empty()).chain([file]).all(is_plain) {
            return Err(Error::Failed(format!("{}: {name:?} can't be the name of a file", self.path.display())));
        }
        let path = if directory.is_empty() { self.path.clone() } else { self.path.join(directory) };
        Ok((Self { path, ..self.clone() }, file.into()))
    }
}

/// Fails unless the directory of the object store is at `root`. This blocks.
pub fn check_root(disk: &dyn Disk, root: &Path) -> Result<(), Error> {
    let path = root.display();
    match disk.stat(root) {
        Ok(stat) if stat.is_dir => Ok(()),
        Ok(_) => Err(Error::Failed(format!("sub.dir must be a directory, but {path} is a file"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(Error::Unavailable(format!("the directory {path} doesn't exist; mount its volume, or create it")))
        }
        Err(error) => Err(Error::Unavailable(format!("{path}: {error}"))),
    }
}

/// Runs `work`, which uses a path that may be on a file server, and [waits](answered) for it.
pub async fn call<R: Send + 'static>(
    world: &World,
    work: impl FnOnce(&dyn Disk) -> Result<R, Error> + Send + 'static,
) -> Result<R, Error> {
    let disk = world.disk.clone();
    answered(Lane::start(&*world.lanes, "folder", ()).call(move |()| work(&*disk))).await
}

/// Whether a lock has failed because the file system has none, or because the file belongs to another user.
fn has_no_locks(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    matches!(error.kind(), Unsupported | InvalidInput | PermissionDenied) || error.raw_os_error() == Some(libc::ENOLCK)
}

/// Returns `directory` and its parents, as far as they don't exist.
fn missing(disk: &dyn Disk, directory: &Path) -> Vec<PathBuf> {
    let missing = directory.ancestors().take_while(|path| disk.exists(path).is_ok_and(|exists| !exists));
    missing.map(Path::to_path_buf).collect()
}

/// Creates `directory`, and makes the directories that were `missing` durable by syncing their parents.
fn create(disk: &dyn Disk, directory: &Path, missing: &[PathBuf]) -> io::Result<()> {
    disk.create_dir(directory)?;
    missing.iter().rev().for_each(|created| disk.share(created));
    let mut parents = missing.iter().filter_map(|path| path.parent()).filter(|parent| !parent.as_os_str().is_empty());
    parents.try_for_each(|parent| disk.sync_dir(parent))
}

/// Opens an object. Returns `None` if there is none.
fn open(disk: &dyn Disk, directory: &Path, name: &str) -> io::Result<Option<(ObjectInfo, Box<dyn File>)>> {
    let mut info = head_file(disk, directory, name)?;
    let mut tries = 1;
    while let Some(found) = info {
        let file = match disk.open(&directory.join(name), Open::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            file => file?,
        };
        // Read the labels again. If the file was replaced meanwhile, the checksum in the first labels belongs to
        // another file than the one that is open.
        info = head_file(disk, directory, name)?;
        if info.as_ref() == Some(&found) || tries == OPEN_TRIES {
            return Ok(Some((found, file)));
        }
        tries += 1;
    }
    Ok(None)
}

/// Removes the directories that were created for an upload that has failed. A directory that contains another file by
/// now stays.
fn remove_empty(disk: &dyn Disk, created_dirs: &[PathBuf]) {
    for directory in created_dirs {
        if disk.remove_dir(directory).is_err() {
            break;
        }
    }
}

fn failed(path: &Path, error: &io::Error) -> Error {
    let text = format!("{}: {error}", path.display());
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Error::Full(text.into()),
        _ => Error::Failed(text),
    }
}

/// Returns the properties of several files in one directory.
fn head_files(disk: &dyn Disk, directory: &Path, names: &[String]) -> io::Result<Vec<Option<ObjectInfo>>> {
    let stat = |name: &String| match disk.stat(&directory.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        stat => stat.map(Some),
    };
    let stats = names.iter().map(stat).collect::<io::Result<Vec<_>>>()?;
    if stats.iter().all(Option::is_none) {
        return Ok(vec![None; names.len()]);
    }
    let metadata = Metadata::read(disk, directory)?;
    let found = |(name, stat): (&String, Option<Stat>)| {
        let Stat { inode, mtime_ns, size, .. } = stat?;
        Some(ObjectInfo { size, labels: metadata.labels(name, inode), version: format!("{inode}-{mtime_ns}-{size}") })
    };
    Ok(names.iter().zip(stats).map(found).collect())
}

fn head_file(disk: &dyn Disk, directory: &Path, name: &str) -> io::Result<Option<ObjectInfo>> {
    Ok(head_files(disk, directory, &[name.into()])?.remove(0))
}

/// Whether a file is an object, and not metadata, the lock or an unfinished upload.
fn is_object(name: &str) -> bool {
    name != METADATA && name != LOCK && !is_upload(name)
}

fn is_upload(name: &str) -> bool {
    let digits = name.strip_prefix(UPLOAD_PREFIX).unwrap_or_default();
    digits.len() == 16 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[async_trait]
impl Bucket for Folder {
    async fn head(&self, name: &str) -> Result<Option<ObjectInfo>, Error> {
        let (folder, name) = self.find(name)?;
        folder.on_disk(move |disk, path| head_file(&**disk, path, &name)).await
    }

    async fn head_all(&self, names: &[String]) -> Result<Vec<Option<ObjectInfo>>, Error> {
        let Some(first) = names.first() else { return Ok(Vec::new()) };
        let (directory, _) = split(first);
        let files = names.iter().map(|name| name.strip_prefix(directory).filter(|file| !file.contains('/')));
        let Some(files) = files.map(|file| file.map(String::from)).collect::<Option<Vec<_>>>() else {
            return Err(Error::Failed(format!("{}: these objects aren't in one directory", self.path.display())));
        };
        let (folder, _) = self.find(first)?;
        folder.on_disk(move |disk, path| head_files(&**disk, path, &files)).await
    }

    async fn read(&self, name: &str) -> Result<(ObjectInfo, Content), Error> {
        let (folder, name) = self.find(name)?;
        let missing = Error::Missing(format!("{}: it has no {name}", folder.path.display()));
        let opened = OpenFile::open(&folder, move |disk, path| open(disk, path, &name));
        let (found, file) = opened.await?.ok_or(missing)?;
        let pieces = stream::try_unfold((file, 0), |(file, offset)| async move {
            let read = file.call(move |file| {
                let mut bytes = vec![0; CHUNK_BYTES];
                let count = file.read_at(&mut bytes, offset)?;
                bytes.truncate(count);
                Ok(bytes)
            });
            let bytes = read.await?;
            let next = offset + bytes.len() as u64;
            Ok::<_, Error>((!bytes.is_empty()).then(|| (Bytes::from(bytes), (file, next))))
        });
        let throttle = self.throttle.for_downloads();
        let paid = pieces.and_then(move |bytes| {
            let throttle = throttle.clone();
            async move {
                throttle.pay_for(&bytes).await;
                Ok(bytes)
            }
        });
        Ok((found, paid.boxed()))
    }

    async fn read_part(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        let (folder, name) = self.find(name)?;
        let missing = Error::Missing(format!("{}: it has no {name}", folder.path.display()));
        let part = folder.on_disk(move |disk, path| {
            let file = match disk.open(&path.join(name), Open::Read) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                file => file?,
            };
            let mut bytes = vec![0; range.end.min(file.len()?).saturating_sub(range.start) as usize];
            let count = file.read_at(&mut bytes, range.start)?;
            bytes.truncate(count);
            Ok(Some(bytes.into()))
        });
        let part = part.await?.ok_or(missing)?;
        self.throttle.for_downloads().pay_for(&part).await;
        Ok(part)
    }

    async fn write(
        &self,
        name: &str,
        labels: &Labels,
        condition: Condition,
        _size: u64,
    ) -> Result<Box<dyn Upload>, Error> {
        let (folder, name) = self.find(name)?;
        let temporary = folder.path.join(format!("{UPLOAD_PREFIX}{:016x}", self.world.entropy.next_u64()));
        let path = temporary.clone();
        let opened = OpenFile::open(&folder, move |disk, directory| {
            let created_dirs = missing(disk, directory);
            let opened = create(disk, directory, &created_dirs).and_then(|()| disk.open(&path, Open::CreateNew));
            let file = opened.inspect_err(|_| remove_empty(disk, &created_dirs))?;
            disk.share(&path);
            Ok(Some((created_dirs, file)))
        });
        let (created_dirs, file) = opened.await?.expect("it was created");
        let labels = labels.clone();
        Ok(Box::new(FileUpload { folder, name, labels, condition, temporary, created_dirs, file, length: 0 }))
    }

    async fn names(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let prefix = prefix.to_string();
        let mut names = self.on_disk(|disk, path| disk.list(path)).await?;
        names.retain(|name| name.starts_with(&prefix) && is_object(name));
        Ok(names)
    }

    fn list_under(&self, directory: &str, after: &str) -> Listing {
        let after = after.to_string();
        let pending = vec![directory.trim_end_matches('/').to_string()];
        let pages = stream::try_unfold((self.clone(), pending), move |(folder, mut pending)| {
            let after = after.clone();
            async move {
                if pending.is_empty() {
                    return Ok::<_, Error>(None);
                }
                let page =
                    folder.on_disk(move |disk, path| Ok((list_some(disk, path, &mut pending, &after)?, pending)));
                let (page, pending) = page.await?;
                Ok(Some((stream::iter(page.into_iter().map(Ok)), (folder, pending))))
            }
        });
        pages.try_flatten().boxed()
    }

    async fn remove(&self, name: &str) -> Result<(), Error> {
        let (folder, name) = self.find(name)?;
        let removed = folder.on_disk(move |disk, path| match disk.remove(&path.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => disk.sync_dir(path),
        });
        removed.await
    }

    /// Removes only old temporary files, because their names don't tell which object they belong to.
    async fn remove_unfinished(&self, name: &str, now: UnixTime) -> Result<(), Error> {
        let (folder, _) = self.find(&format!("{name}_"))?;
        let is_deep = name.ends_with('/');
        let swept = folder.on_disk(move |disk, path| {
            let mut directories = vec![path.to_path_buf()];
            while let Some(directory) = directories.pop() {
                if !disk.exists(&directory)? {
                    continue;
                }
                for name in disk.list(&directory)?.into_iter().filter(|name| is_deep || is_upload(name)) {
                    let path = directory.join(&name);
                    let stat = match disk.stat(&path) {
                        Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                        stat => stat?,
                    };
                    let written = UnixTime::from_nanos(u64::try_from(stat.mtime_ns).unwrap_or(0));
                    if stat.is_dir {
                        directories.push(path);
                    } else if is_upload(&name) && written + ABANDONED_AFTER < now {
                        disk.remove(&path)?;
                    }
                }
            }
            Ok(())
        });
        swept.await
    }
}

/// Returns the next page of objects. `pending` is a stack of the files and directories that aren't listed yet.
fn list_some(
    disk: &Arc<dyn Disk>,
    path: &Path,
    pending: &mut Vec<String>,
    after: &str,
) -> io::Result<Vec<ListedObject>> {
    let mut listed = Vec::new();
    while listed.len() < PAGE_SIZE
        && let Some(name) = pending.pop()
    {
        let at = path.join(&name);
        let stat = match disk.stat(&at) {
            // It was removed just now.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            stat => stat?,
        };
        if !stat.is_dir {
            let written = UnixTime::from_nanos(u64::try_from(stat.mtime_ns).unwrap_or(0));
            listed.push(ListedObject { name, size: stat.size, written, is_cold: false });
            continue;
        }
        if !listed.is_empty() {
            // List the directory only if the caller asks for another page.
            pending.push(name);
            break;
        }
        let mut names = match disk.list(&at) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            names => names?,
        };
        names.retain(|name| is_object(name));
        // Sort each name as if it were a directory, to get the order of the full names: `a.b/` comes before `a/`.
        names.sort_by(|one, other| other.bytes().chain([b'/']).cmp(one.bytes().chain([b'/'])));
        // `0` sorts right after the slash, so `NAME0` comes after everything in the directory `NAME`. Entries that are
        // completely before `after` are skipped.
        let names = names.into_iter().map(|inside| if name.is_empty() { inside } else { format!("{name}/{inside}") });
        pending.extend(names.filter(|name| format!("{name}0").as_str() > after));
    }
    listed.retain(|object| object.name.as_str() > after);
    Ok(listed)
}

#[async_trait]
impl Upload for FileUpload {
    async fn push(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        while !bytes.is_empty() {
            let chunk = self.folder.throttle.next_chunk(&mut bytes).await;
            let (offset, length) = (self.length, chunk.len() as u64);
            let written = self.file.call(move |file| {
                file.write_at(&chunk, offset)?;
                // Start writing to the disk now. Otherwise the whole file would be synced at once in the end, and other
                // syncs would wait for it.
                file.begin_write(offset, length);
                Ok(())
            });
            written.await?;
            self.length += length;
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<(), Error> {
        self.file.call(|file| file.sync()).await?;
        let name = self.name.clone();
        let temporary = self.temporary.clone();
        let condition = self.condition.clone();
        let labels = self.labels.clone();
        let now = self.folder.world.clock.now();
        let placed = self.folder.locked(move |disk, path| {
            let found = head_file(disk, path, &name)?;
            if condition != Condition::None && condition != Condition::unchanged(found.as_ref()) {
                return Ok(Err(Error::Changed));
            }
            if labels.is_empty() && found.is_none() {
                disk.rename(&temporary, &path.join(&name))?;
                disk.sync_dir(path)?;
                return Ok(Ok(()));
            }
            let mut metadata = Metadata::read(disk, path)?;
            metadata.keep_first(disk, path)?;
            // Until the rename is durable, either the old or the new file may have the name, so both have an entry.
            let written = Entry { inode: disk.stat(&temporary)?.inode, labels: labels.clone() };
            let mut entries = vec![written.clone()];
            if let Some(before) = found {
                entries.insert(0, Entry { inode: disk.stat(&path.join(&name))?.inode, labels: before.labels });
            }
            let there = disk.list(path)?;
            metadata.objects.retain(|name, _| there.contains(name));
            metadata.objects.insert(name.clone(), entries);
            if let Some(id) = labels.get("id") {
                metadata.id.clone_from(id);
                metadata.timestamp = now.as_millis();
                metadata.name = path.join(&name).display().to_string();
            }
            metadata.write(disk, path)?;
            disk.rename(&temporary, &path.join(&name))?;
            disk.sync_dir(path)?;
            // The rename is durable, so remove the old entry. In a copy of the directory the inodes differ, and
            // couldn't tell which of two entries is right.
            metadata.objects.insert(name, vec![written]);
            metadata.write(disk, path)?;
            Ok(Ok(()))
        });
        placed.await?
    }

    async fn abort(&mut self) {
        let temporary = self.temporary.clone();
        let created_dirs = mem::take(&mut self.created_dirs);
        let removed = self.folder.on_disk(move |disk, _| {
            disk.remove(&temporary)?;
            remove_empty(&**disk, &created_dirs);
            Ok(())
        });
        // If this fails, a later upload removes the file.
        let _ = removed.await;
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;
    use crate::put;
    use rqlite_os as os;

    /// Several clusters may make backups to one directory.
    #[tokio::test]
    async fn objects_that_are_written_at_the_same_time_keep_their_labels() {
        let directory = tempfile::tempdir().unwrap();
        let world = os::world();
        let names: Vec<String> = (0..8).map(|cluster| format!("db.{cluster}")).collect();
        let labels: Vec<Labels> = names.iter().map(|name| Labels::from([("name".into(), name.clone())])).collect();
        let clusters: Vec<Folder> = names.iter().map(|_| Folder::open(&world, directory.path())).collect();
        let write = |at: usize| put(&clusters[at], &names[at], &labels[at], Condition::Absent, "content".into());
        assert_eq!(join_all((0..names.len()).map(write)).await, vec![Ok(()); names.len()]);

        let found = clusters[0].head_all(&names).await.unwrap();
        let found: Vec<Labels> = found.into_iter().map(|found| found.unwrap().labels).collect();
        assert_eq!(found, labels);
        assert_eq!(clusters[0].names("").await, Ok(names));
    }
}
