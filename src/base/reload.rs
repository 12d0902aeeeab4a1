//! Files that are read again when they change, such as the credentials of users.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::world::disk::read_small;
use crate::world::{Disk, Lane, World};

/// How often the files are read, to see whether they have changed.
const INTERVAL: Duration = Duration::from_secs(1);

/// The contents of the files, or why one of them can't be read.
type Contents = Result<Vec<Vec<u8>>, String>;

type Parse<T> = Box<dyn Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync>;

/// A value that is parsed from files, and parsed again when they change. Cloning is cheap.
pub struct Reloaded<T> {
    shared: Arc<Shared<T>>,
}

struct Shared<T> {
    files: Vec<PathBuf>,
    parse: Parse<T>,
    last: Mutex<Contents>,
    value: watch::Sender<Arc<T>>,
}

impl<T> Clone for Reloaded<T> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Reads `files`, and parses their contents with `parse`.
    pub fn read(
        disk: &dyn Disk,
        files: Vec<PathBuf>,
        parse: impl Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Self, String> {
        let contents = contents(disk, &files)?;
        let value = parse(&contents)?;
        Ok(Self::new(files, Ok(contents), value, parse))
    }

    /// Does the same with a `value` that was parsed from `files` a moment ago.
    pub fn parsed(
        disk: &dyn Disk,
        files: Vec<PathBuf>,
        value: T,
        parse: impl Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync + 'static,
    ) -> Self {
        let contents = contents(disk, &files);
        Self::new(files, contents, value, parse)
    }

    fn new(
        files: Vec<PathBuf>,
        last: Contents,
        value: T,
        parse: impl Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync + 'static,
    ) -> Self {
        let (last, value) = (Mutex::new(last), watch::Sender::new(Arc::new(value)));
        Self { shared: Arc::new(Shared { files, parse: Box::new(parse), last, value }) }
    }

    /// Returns the value from the last time that the files could be parsed.
    pub fn get(&self) -> Arc<T> {
        self.shared.value.borrow().clone()
    }

    /// Waits until there is another value than `old`, and returns it.
    pub async fn changed(&self, old: &Arc<T>) -> Arc<T> {
        let mut value = self.shared.value.subscribe();
        let changed = value.wait_for(|now| !Arc::ptr_eq(now, old)).await;
        changed.expect("`self` has the sender").clone()
    }

    /// Parses the files again whenever they have changed. Never returns.
    pub async fn watch(self, world: World) {
        let lane = Lane::serial_queue(&*world.lanes, "reload", ());
        loop {
            sleep(INTERVAL).await;
            let (files, disk) = (self.clone(), world.disk.clone());
            lane.call(move |()| files.refresh(&*disk)).await;
        }
    }

    pub fn refresh(&self, disk: &dyn Disk) {
        let Shared { files, parse, last, value } = &*self.shared;
        let now = contents(disk, files);
        let mut last = last.lock();
        if now == *last {
            return;
        }
        let names: Vec<_> = files.iter().map(|file| file.display().to_string()).collect();
        let names = names.join(", ");
        match now.as_deref().map_err(String::clone).and_then(parse) {
            Ok(parsed) => {
                value.send_replace(Arc::new(parsed));
                tracing::info!("{names} changed; the new content is in use");
            }
            Err(why) => {
                tracing::error!("cannot use the new content of {names}: {why}; the old content stays in use")
            }
        }
        *last = now;
    }
}

fn contents(disk: &dyn Disk, files: &[PathBuf]) -> Contents {
    files.iter().map(|file| content(disk, file)).collect()
}

/// Reads a small file. The errors have Go's texts.
pub fn content(disk: &dyn Disk, file: &Path) -> Result<Vec<u8>, String> {
    let bytes = read_small(disk, file).map_err(|error| format!("open {}: {error}", file.display()))?;
    bytes.ok_or_else(|| format!("open {}: no such file or directory", file.display()))
}
