//! A directory as an object store, on a disk that fails.

use std::path::Path;
use std::sync::Arc;

use futures::TryStreamExt;
use rqlite::objects::folder::Folder;
use rqlite::objects::{Bucket, Condition, Labels, put};
use rqlite::world::{World, os};
use sim::world::disk::{Counted, Error, Failure, PowerFailure, SimDisk};

const NAME: &str = "db.history/cluster/line/base/1";

fn open(disk: &SimDisk) -> Folder {
    Folder::open(&World { disk: Arc::new(disk.clone()), ..os::world() }, Path::new("/backups/here"))
}

async fn write(folder: &Folder, content: String) -> bool {
    put(folder, NAME, &Labels::from([("content".into(), content.clone())]), Condition::None, content.into())
        .await
        .is_ok()
}

/// Returns the content, which must be what its label says.
async fn read(folder: &Folder) -> Option<String> {
    let (found, content) = folder.read(NAME).await.ok()?;
    let content = String::from_utf8(content.try_collect::<Vec<_>>().await.unwrap().concat()).unwrap();
    assert_eq!(found.labels.get("content"), Some(&content));
    Some(content)
}

/// No failed operation is passed over, not even that for the lock.
#[tokio::test]
async fn an_object_that_was_written_outlives_the_power() {
    for after in 0.. {
        let disk = SimDisk::new(after);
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

/// The two run on threads of their own.
#[tokio::test]
async fn an_object_that_is_replaced_is_read_with_its_own_labels() {
    let disk = SimDisk::new(1);
    let (writer, reader) = (open(&disk), open(&disk));
    assert!(write(&writer, "0".into()).await);
    let writes = async {
        for number in 1..=2_000 {
            assert!(write(&writer, number.to_string()).await);
        }
    };
    tokio::join!(writes, async { while read(&reader).await.unwrap() != "2000" {} });
}
