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

    fn refresh(&self, disk: &dyn Disk) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::disk::replace_small;
    use crate::world::os;

    #[tokio::test]
    async fn whoever_waits_gets_the_new_value() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("text");
        let disk = os::world().disk;
        replace_small(&*disk, &file, b"old").unwrap();
        let text = Reloaded::parsed(&*disk, vec![file.clone()], b"old".to_vec(), |contents| Ok(contents[0].clone()));
        let old = text.get();
        replace_small(&*disk, &file, b"new").unwrap();
        let (new, ()) = tokio::join!(text.changed(&old), async { text.refresh(&*disk) });
        assert_eq!((&**old, &**new), (&b"old"[..], &b"new"[..]));
    }

    #[test]
    fn a_changed_file_is_used_once_it_can_be_parsed() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("number");
        let disk = os::world().disk;
        let write = |text: &str| replace_small(&*disk, &file, text.as_bytes()).unwrap();
        let open = || {
            let parse = |contents: &[Vec<u8>]| {
                String::from_utf8_lossy(&contents[0]).parse::<u64>().map_err(|error| error.to_string())
            };
            Reloaded::read(&*disk, vec![file.clone()], parse)
        };
        assert_eq!(open().err(), Some(format!("open {}: no such file or directory", file.display())));
        write("x");
        assert_eq!(open().err().as_deref(), Some("invalid digit found in string"));
        write("1");
        let number = open().unwrap();
        let now = || {
            number.refresh(&*disk);
            *number.get()
        };
        assert_eq!(now(), 1);
        write("2");
        assert_eq!(now(), 2);
        write("two");
        assert_eq!(now(), 2);
        disk.remove(&file).unwrap();
        assert_eq!(now(), 2);
        write("3");
        assert_eq!(now(), 3);
    }
}
