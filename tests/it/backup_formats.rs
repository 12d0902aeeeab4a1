//! Automatic backups, in S3 and in a directory, have the names, metadata and formats that rqlite's users expect. Also
//! tests what `-auto-restore` does with the backups that rqlite has left there.

use std::fs;
use std::io::{Read, Write};
use std::time::{Duration, SystemTime};

use bucket::server::S3;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use harness::node::{Node, get, write_config};
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use crate::auto_backups::{status, wait_until_backed_up};

const NAME: &str = "db.sqlite3";

enum Store {
    S3(S3),
    Directory(TempDir),
}

impl Store {
    fn all() -> [Store; 2] {
        [Store::S3(S3::start()), Store::Directory(tempdir().unwrap())]
    }

    /// Writes a configuration file for this object store, with the fields of `more` added. Returns `flag` and the
    /// file's path.
    fn flags(&self, flag: &str, directory: &TempDir, more: Value) -> [String; 2] {
        let mut config = match self {
            Store::S3(store) => store.config(NAME, json!({})),
            Store::Directory(store) => {
                json!({"type": "file", "interval": "100ms", "sub": {"dir": store.path(), "name": NAME}})
            }
        };
        config.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        [flag.into(), write_config(directory.path(), &format!("{flag}.json"), &config)]
    }

    /// Returns the name and the content of the only backup, and the log index in its metadata, where rqlite reads it.
    fn backup(&self) -> (String, Vec<u8>, String) {
        let is_backup = |name: &String| name.ends_with(NAME);
        match self {
            Store::S3(store) => {
                let names: Vec<String> =
                    store.objects.names().into_iter().map(|(_, name)| name).filter(is_backup).collect();
                let [name] = &names[..] else { panic!("{names:?}") };
                let object = store.objects.get("backups", name).unwrap();
                (name.clone(), object.body.into(), object.metadata["x-rqlite-auto-backup-id"].clone())
            }
            Store::Directory(store) => {
                let files = fs::read_dir(store.path()).unwrap().map(|file| file.unwrap().file_name());
                let names: Vec<String> = files.map(|name| name.into_string().unwrap()).filter(is_backup).collect();
                let [name] = &names[..] else { panic!("{names:?}") };
                let path = store.path().join(name);
                let metadata: Value =
                    serde_json::from_slice(&fs::read(store.path().join("METADATA.json")).unwrap()).unwrap();
                assert_eq!(metadata["name"], json!(path));
                let written = SystemTime::UNIX_EPOCH + Duration::from_millis(metadata["timestamp"].as_u64().unwrap());
                assert!(written.elapsed().unwrap() < Duration::from_secs(3600), "{metadata}");
                (name.clone(), fs::read(path).unwrap(), metadata["id"].as_str().unwrap().into())
            }
        }
    }

    /// Puts a backup into the object store, in the form in which rqlite writes it.
    fn leave(&self, body: &[u8]) {
        match self {
            Store::S3(store) => {
                let labels = [("x-rqlite-auto-backup-id".to_string(), "7".to_string())];
                store.objects.put("backups", NAME, body.to_vec(), labels.into());
            }
            Store::Directory(store) => {
                let path = store.path().join(NAME);
                fs::write(&path, body).unwrap();
                let metadata = json!({"id": "7", "timestamp": 1_795_384_487_420_u64, "name": path});
                fs::write(store.path().join("METADATA.json"), metadata.to_string()).unwrap();
            }
        }
    }

    fn remove(&self) {
        match self {
            Store::S3(store) => store.objects.remove("backups", NAME),
            Store::Directory(store) => fs::remove_file(store.path().join(NAME)).unwrap(),
        }
    }
}

fn node(directory: &TempDir, flags: &[String; 2]) -> Node {
    Node::new(directory.path(), &flags.each_ref().map(String::as_str))
}

#[test]
fn backups_have_rqlite_s_names_labels_and_formats() {
    for settings in [
        json!({}),
        json!({"no_compress": true}),
        json!({"vacuum": true}),
        json!({"timestamp": true, "no_compress": true, "vacuum": true}),
    ] {
        let is = |setting: &str| settings[setting] == true;
        for store in Store::all() {
            let directory = tempdir().unwrap();
            let mut node = node(&directory, &store.flags("-auto-backup", &directory, settings.clone()));
            node.start();
            // This is one entry of the log, so there is one backup. It has free pages unless it is vacuumed.
            let statements = r#"["CREATE TABLE t(a)", "INSERT INTO t VALUES(randomblob(100000))", "DELETE FROM t"]"#;
            assert!(node.post("/db/execute", statements).is_success());
            wait_until_backed_up(&node);

            let (name, body, index) = store.backup();
            let time = name.strip_suffix(NAME).unwrap();
            match is("timestamp") {
                true => assert!(time.len() == 15 && time[..14].parse::<u64>().is_ok() && time.ends_with('_'), "{name}"),
                false => assert_eq!(time, ""),
            }
            assert_eq!(status(&node)["last_index"], index.as_str());
            let mut database = body.clone();
            if !is("no_compress") {
                database.clear();
                GzDecoder::new(&body[..]).read_to_end(&mut database).unwrap();
            }
            assert!(database.starts_with(b"SQLite format 3\0"), "{settings}");
            // Bytes 36 to 39 of the file's header hold the number of free pages
            // (https://www.sqlite.org/fileformat.html).
            let free = u32::from_be_bytes(database[36..40].try_into().unwrap());
            assert_eq!(free == 0, is("vacuum"), "{settings}: {free} free pages");
        }
    }
}

#[test]
fn only_a_new_node_begins_with_the_backup() {
    let directory = tempdir().unwrap();
    let mut existing = Node::new(directory.path(), &[]);
    existing.start();
    existing.execute("CREATE TABLE t(a)");
    existing.execute("INSERT INTO t VALUES('of the backup')");
    let plain = get(&existing, "/db/backup").body;
    existing.execute("UPDATE t SET a = 'newer'");
    existing.kill();
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(&plain).unwrap();
    let counted = |node: &Node| {
        let vars = get(node, "/debug/vars").json();
        let store = &vars["store"];
        let downloads = &vars["downloader"]["num_downloads_ok"];
        [&store["num_auto_restores"], &store["num_auto_restores_skipped"], downloads].map(Value::as_u64)
    };
    // The name doesn't tell whether a backup is compressed.
    for (store, backup) in Store::all().into_iter().zip([packed.finish().unwrap(), plain]) {
        store.leave(&backup);
        let flags = store.flags("-auto-restore", &directory, json!({}));
        let elsewhere = tempdir().unwrap();
        let mut new = node(&elsewhere, &flags);
        new.start();
        assert_eq!(new.query("SELECT a FROM t"), [json!(["of the backup"])]);
        new.wait_until(|new| counted(new) == [Some(1), Some(0), Some(1)]);
        new.execute("UPDATE t SET a = 'newer'");
        new.kill();

        store.remove();
        existing.set_flags(&flags.each_ref().map(String::as_str));
        for node in [&mut new, &mut existing] {
            node.start();
            assert_eq!(node.query("SELECT a FROM t"), [json!(["newer"])]);
            assert_eq!(counted(node), [Some(0), Some(1), Some(0)]);
            let data = node.data_dir.display();
            let why = format!("auto-restore requested, but data already exists in {data}, skipping");
            node.expect_log(&why);
        }
        existing.kill();
    }
}

#[test]
fn a_node_begins_without_a_missing_backup_only_if_it_may() {
    for store in Store::all() {
        let directory = tempdir().unwrap();
        let mut node = node(&directory, &store.flags("-auto-restore", &directory, json!({"timeout": "1s"})));
        node.spawn();
        assert_eq!(node.wait().code(), Some(1));
        node.expect_log("failed to download auto-restore file: ");

        let may = json!({"timeout": "1s", "continue_on_failure": true});
        node.set_flags(&store.flags("-auto-restore", &directory, may).each_ref().map(String::as_str));
        node.start();
        node.execute("CREATE TABLE t(a)");
        assert_eq!(get(&node, "/debug/vars").json()["store"]["num_auto_restores_failed"], 1);
    }
}
