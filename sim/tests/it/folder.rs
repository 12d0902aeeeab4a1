//! A directory as an object store, on a disk that fails.

use std::any::Any;
use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::TryStreamExt;
use parking_lot::Mutex;
use rqlite::objects::encrypted::{Encrypted, Keys};
use rqlite::objects::folder::Folder;
use rqlite::objects::{self, Bucket, Condition, Labels, put};
use rqlite::world::disk::replace_small;
use rqlite::world::{Disk, File, Open, Stat, World, os};
use sim::world::disk::{Counted, Error, Failure, PowerFailure, SimDisk};

const NAME: &str = "db.history/cluster/line/base/1";
const DIRECTORY: &str = "/backups";

/// Returns a disk that has the directory of the object store.
fn new_disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create_dir(Path::new(DIRECTORY)).and_then(|()| disk.sync_dir(Path::new("/"))).unwrap();
    disk
}

fn open(disk: &SimDisk) -> Folder {
    Folder::open(&World { disk: Arc::new(disk.clone()), ..os::world() }, Path::new(DIRECTORY))
}

async fn write(folder: &Folder, content: String) -> bool {
    put(folder, NAME, &Labels::from([("content".into(), content.clone())]), Condition::None, content.into())
        .await
        .is_ok()
}

/// Returns the content of the object, and checks that it matches the object's label.
async fn read(folder: &Folder) -> Option<String> {
    let (found, content) = folder.read(NAME).await.ok()?;
    let content = String::from_utf8(content.try_collect::<Vec<_>>().await.unwrap().concat()).unwrap();
    assert_eq!(found.labels.get("content"), Some(&content));
    Some(content)
}

async fn content(bucket: &dyn Bucket) -> Result<Vec<u8>, objects::Error> {
    let (_, content) = bucket.read(NAME).await?;
    Ok(content.try_collect::<Vec<_>>().await?.concat())
}

/// A write must fail if any of its disk operations fails, even the operation that takes the lock. A write that succeeds
/// must survive a power failure.
#[tokio::test]
async fn an_object_that_was_written_outlives_the_power() {
    for after in 0.. {
        let disk = new_disk(after);
        disk.arm(Failure { counted: Counted::Changes, path: String::new(), after, error: Error::Io });
        let is_written = write(&open(&disk), "first".into()).await;
        assert_eq!(is_written, disk.disarm() > 0, "change {after} fails");
        disk.power_fail(PowerFailure::DropAll);
        let found = read(&open(&disk)).await;
        if is_written {
            return assert_eq!(found.as_deref(), Some("first"));
        }
    }
}

/// Log segments have no labels.
#[tokio::test]
async fn an_object_without_labels_outlives_the_power() {
    for after in 0.. {
        let disk = new_disk(after);
        disk.arm(Failure { counted: Counted::Changes, path: String::new(), after, error: Error::Io });
        let is_written = put(&open(&disk), NAME, &Labels::new(), Condition::Absent, "pack".into()).await.is_ok();
        assert_eq!(is_written, disk.disarm() > 0, "change {after} fails");
        disk.power_fail(PowerFailure::DropAll);
        if is_written {
            return assert_eq!(content(&open(&disk)).await, Ok(b"pack".to_vec()));
        }
    }
}

#[tokio::test]
async fn a_replacement_that_fails_leaves_an_object_with_its_own_labels() {
    for (error, power) in [
        (Error::Io, None),
        (Error::Io, Some(PowerFailure::DropAll)),
        (Error::PowerCut, Some(PowerFailure::DropAll)),
        (Error::PowerCut, Some(PowerFailure::Random)),
    ] {
        for after in 0.. {
            let disk = new_disk(after);
            assert!(write(&open(&disk), "old".into()).await);
            disk.arm(Failure { counted: Counted::Changes, path: String::new(), after, error });
            let is_written = write(&open(&disk), "new".into()).await;
            assert_eq!(is_written, disk.disarm() > 0, "change {after} fails");
            if let Some(power) = power {
                disk.power_fail(power);
            }
            let found = read(&open(&disk)).await.expect("one of the two is there");
            if is_written {
                assert_eq!(found, "new");
                break;
            }
        }
    }
}

/// The writer and the reader run concurrently, on separate threads.
#[tokio::test]
async fn an_object_that_is_replaced_is_read_with_its_own_labels() {
    let disk = new_disk(1);
    let writer = open(&disk);
    let reader = open(&disk);
    assert!(write(&writer, "0".into()).await);
    let writes = async {
        for number in 1..=2_000 {
            assert!(write(&writer, number.to_string()).await);
        }
    };
    tokio::join!(writes, async { while read(&reader).await.unwrap() != "2000" {} });
}

/// The two errors must not be confused, because a reader gives up on a corrupt object, but retries after a failure of
/// the object store.
#[tokio::test]
async fn an_encrypted_object_is_not_damaged_because_a_read_fails() {
    // This pair of keys is only for this test.
    const PUBLIC: &str = "age16cyg8ukhs623zkpjmrh8pp870s45hjrh59ku6fhdueccnvv2649sauuk4t";
    const SECRET: &str = "AGE-SECRET-KEY-17NY4YCNRAW82HDE26T4PRWPTCZCXMS5K67FEX3NPWE28UX02KWMQUDP908";
    let disk = new_disk(1);
    let keys = Keys { encrypt_to: vec![PUBLIC.into()], decrypt_with: "/key".into() };
    replace_small(&disk, &keys.decrypt_with, SECRET.as_bytes()).unwrap();
    let bucket = Encrypted::new(Arc::new(disk.clone()), Box::new(open(&disk)), &keys);
    // The object is large enough to need several disk reads.
    let written = vec![7; 600_000];
    put(&bucket, NAME, &Labels::new(), Condition::None, written.clone().into()).await.unwrap();
    for after in 0.. {
        disk.arm(Failure { counted: Counted::Reads, path: String::new(), after, error: Error::Io });
        let found = content(&bucket).await.map(|found| found == written);
        if disk.disarm() > 0 {
            assert_eq!(found, Ok(true));
            break;
        }
        assert!(matches!(found, Err(objects::Error::Failed(_))), "read {after} fails: {found:?}");
    }

    assert!(disk.flip_bit(&Path::new(DIRECTORY).join(NAME), 8 * 400_000));
    let found = content(&bucket).await.map(drop);
    assert!(matches!(found, Err(objects::Error::Damaged(_))), "{found:?}");
}

/// A writer may be paused at any step, so it must hold the lock throughout. No other program may write between the
/// writer's check of the old object and its last rename.
#[tokio::test]
async fn a_writer_keeps_others_out_until_it_is_done() {
    let disk = Arc::new(Contested { disk: new_disk(1), steps: Mutex::default() });
    let folder = Folder::open(&World { disk: disk.clone(), ..os::world() }, Path::new(DIRECTORY));
    put(&folder, NAME, &Labels::new(), Condition::Absent, "first".into()).await.unwrap();
    assert!(write(&folder, "second".into()).await);
    let steps = disk.steps.lock();
    assert!(!steps.is_empty() && steps.iter().all(|(_, is_locked)| *is_locked), "{steps:?}");
}

/// A disk on which another program tries to lock the directory before each `stat` of the object, and before each
/// rename.
struct Contested {
    disk: SimDisk,
    /// Each `stat` and rename so far, and whether the directory was locked at that time.
    steps: Mutex<Vec<(String, bool)>>,
}

impl Contested {
    fn contest(&self, step: &str, path: &Path) {
        let tried = self.disk.lock(&path.with_file_name(".lock"));
        let is_locked = tried.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        self.steps.lock().push((format!("{step} {}", path.display()), is_locked));
    }
}

impl Disk for Contested {
    fn stat(&self, path: &Path) -> io::Result<Stat> {
        if path.ends_with(NAME) {
            self.contest("stat", path);
        }
        self.disk.stat(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.contest("rename to", to);
        self.disk.rename(from, to)
    }

    fn open(&self, path: &Path, mode: Open) -> io::Result<Box<dyn File>> {
        self.disk.open(path, mode)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        self.disk.lock(path)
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
        self.disk.sqlite_vfs()
    }
}
