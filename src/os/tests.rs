//! Tests of what `rqlite_base` does with files, on a real disk.

use std::os::unix::fs::symlink;

use rqlite_base::reload::{ReadError, Reloaded};
use rqlite_base::world::Open;
use rqlite_base::world::disk::{remove_all, replace_small};

use crate::world;

#[test]
fn what_a_link_leads_to_stays() {
    let disk = world().disk;
    let directory = tempfile::tempdir().unwrap();
    let ours = directory.path().join("ours");
    let other = directory.path().join("other");
    disk.create_dir(&ours.join("a/b")).unwrap();
    disk.create_dir(&other).unwrap();
    disk.open(&ours.join("a/b/file"), Open::CreateNew).unwrap();
    disk.open(&other.join("file"), Open::CreateNew).unwrap();
    symlink(&other, ours.join("a/link")).unwrap();
    symlink("nowhere", ours.join("dangling")).unwrap();
    remove_all(&*disk, &ours).unwrap();
    assert!(!disk.exists(&ours).unwrap() && disk.exists(&other.join("file")).unwrap());
}

#[tokio::test]
async fn a_waiting_task_gets_the_new_value() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("text");
    let disk = world().disk;
    replace_small(&*disk, &file, b"old").unwrap();
    let parse = |contents: &[Vec<u8>]| Ok::<_, ReadError>(contents[0].clone());
    let text = Reloaded::parsed(&*disk, vec![file.clone()], b"old".to_vec(), parse);
    let old = text.get();
    replace_small(&*disk, &file, b"new").unwrap();
    let (new, ()) = tokio::join!(text.changed(&old), async { text.refresh(&*disk) });
    assert_eq!((&**old, &**new), (&b"old"[..], &b"new"[..]));
}

#[test]
fn a_changed_file_is_used_once_it_can_be_parsed() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("number");
    let disk = world().disk;
    let write = |text: &str| replace_small(&*disk, &file, text.as_bytes()).unwrap();
    let open = || {
        let parse = |contents: &[Vec<u8>]| -> Result<u64, Box<dyn std::error::Error + Send + Sync>> {
            Ok(String::from_utf8_lossy(&contents[0]).parse()?)
        };
        Reloaded::read(&*disk, vec![file.clone()], parse).map_err(|error| error.to_string())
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
