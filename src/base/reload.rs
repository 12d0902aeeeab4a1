//! Files that are read again when they change, such as the credentials of users.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::encoding;
use crate::world::disk::read_small;
use crate::world::panics::contain;
use crate::world::{Disk, Lane, World};

/// How often the files are read, to see whether they have changed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A file can't be read. The messages that begin with `open` are Go's.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("open {}: no such file or directory", .0.display())]
    Missing(PathBuf),
    #[error("open {}: {source}", file.display())]
    Io { file: PathBuf, source: io::Error },
    #[error("{}: {source}", file.display())]
    Encoding { file: PathBuf, source: encoding::Error },
}

type Contents = Result<Vec<Vec<u8>>, ReadError>;

type Parse<T> = Box<dyn Fn(&[Vec<u8>]) -> Result<T, Box<dyn Error + Send + Sync>> + Send + Sync>;

/// A value that is parsed from files, and parsed again when they change. Cloning is cheap.
pub struct Reloaded<T> {
    shared: Arc<Shared<T>>,
}

struct Shared<T> {
    files: Vec<PathBuf>,
    parse: Parse<T>,
    last: Mutex<Contents>,
    value: watch::Sender<Arc<T>>,
    rejection: Rejection,
}

/// Holds the reason why the current content of some files was rejected, if it was. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Rejection(Arc<Mutex<Option<String>>>);

impl Rejection {
    /// Returns the logged message; `None` if the content is in use.
    pub fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }
}

impl<T> Clone for Reloaded<T> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Reads `files`, and parses their contents with `parse`.
    pub fn read<E: From<ReadError> + Into<Box<dyn Error + Send + Sync>>>(
        disk: &dyn Disk,
        files: Vec<PathBuf>,
        parse: impl Fn(&[Vec<u8>]) -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Self, E> {
        let contents = contents(disk, &files)?;
        let value = parse(&contents)?;
        Ok(Self::new(files, Ok(contents), value, parse))
    }

    /// Like [`Reloaded::read`], with a `value` that the caller has just parsed from `files`.
    pub fn parsed<E: Into<Box<dyn Error + Send + Sync>>>(
        disk: &dyn Disk,
        files: Vec<PathBuf>,
        value: T,
        parse: impl Fn(&[Vec<u8>]) -> Result<T, E> + Send + Sync + 'static,
    ) -> Self {
        let contents = contents(disk, &files);
        Self::new(files, contents, value, parse)
    }

    fn new<E: Into<Box<dyn Error + Send + Sync>>>(
        files: Vec<PathBuf>,
        last: Contents,
        value: T,
        parse: impl Fn(&[Vec<u8>]) -> Result<T, E> + Send + Sync + 'static,
    ) -> Self {
        let parse: Parse<T> = Box::new(move |contents| contain(|| parse(contents))?.map_err(E::into));
        let value = watch::Sender::new(Arc::new(value));
        Self {
            shared: Arc::new(Shared { files, parse, last: Mutex::new(last), value, rejection: Rejection::default() }),
        }
    }

    /// Returns the value from the last time that the files could be parsed.
    pub fn get(&self) -> Arc<T> {
        self.shared.value.borrow().clone()
    }

    pub fn rejection(&self) -> Rejection {
        self.shared.rejection.clone()
    }

    /// Waits until the value is no longer `old`, and returns the new value.
    pub async fn changed(&self, old: &Arc<T>) -> Arc<T> {
        let mut value = self.shared.value.subscribe();
        let changed = value.wait_for(|now| !Arc::ptr_eq(now, old)).await;
        changed.expect("`self` has the sender").clone()
    }

    /// Parses the files again whenever they have changed.
    pub async fn watch(self, world: World) {
        if self.shared.files.is_empty() {
            return;
        }
        // The files may be on a server that hangs, so the lane shares its thread with no other.
        let lane = Lane::start(&*world.lanes, "reload", ());
        loop {
            sleep(POLL_INTERVAL).await;
            let files = self.clone();
            let disk = world.disk.clone();
            lane.call(move |()| files.refresh(&*disk)).await;
        }
    }

    /// Parses the files again if they have changed, without waiting for the next poll.
    pub async fn refresh_now(&self, world: &World) {
        let files = self.clone();
        let disk = world.disk.clone();
        Lane::start(&*world.lanes, "reload", ()).call(move |()| files.refresh(&*disk)).await;
    }

    pub fn refresh(&self, disk: &dyn Disk) {
        let Shared { files, parse, last, value, rejection } = &*self.shared;
        let now = contents(disk, files);
        let mut last = last.lock();
        // An error is logged once, not at each poll.
        if now.as_ref().map_err(ReadError::to_string) == last.as_ref().map_err(ReadError::to_string) {
            return;
        }
        let names: Vec<_> = files.iter().map(|file| file.display().to_string()).collect();
        let names = names.join(", ");
        let refuse = |error: &dyn Error| {
            let text = format!("cannot use the new content of {names}: {error}; the old content stays in use");
            tracing::error!("{text}");
            *rejection.0.lock() = Some(text);
        };
        match now.as_deref().map(parse) {
            Ok(Ok(parsed)) => {
                value.send_replace(Arc::new(parsed));
                *rejection.0.lock() = None;
                tracing::info!("{names} changed; the new content is in use");
            }
            Ok(Err(error)) => refuse(&*error),
            Err(error) => refuse(error),
        }
        *last = now;
    }
}

fn contents(disk: &dyn Disk, files: &[PathBuf]) -> Contents {
    files.iter().map(|file| content(disk, file)).collect()
}

/// Reads a small file.
pub fn content(disk: &dyn Disk, file: &Path) -> Result<Vec<u8>, ReadError> {
    let bytes = read_small(disk, file).map_err(|source| ReadError::Io { file: file.into(), source })?;
    bytes.ok_or_else(|| ReadError::Missing(file.into()))
}

/// Reads a small file of text.
pub fn text(disk: &dyn Disk, file: &Path) -> Result<String, ReadError> {
    encoding::decode(&content(disk, file)?).map_err(|source| ReadError::Encoding { file: file.into(), source })
}
