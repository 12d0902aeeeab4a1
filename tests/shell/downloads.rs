//! Responses that are complete as far as HTTP can tell, but aren't what the shell asked for: a proxy has hidden a
//! broken connection, or has sent its own page.

use std::fs;

use crate::leftovers;
use crate::process::shell;
use crate::stub::{Reply, Stub};

const CHINOOK: &[u8] = include_bytes!("../../fixtures/sqlite/chinook/chinook.sqlite");

const PAGE: &[u8] = b"<!DOCTYPE html><title>Please sign in</title>";

#[test]
fn an_incomplete_backup_replaces_nothing() {
    let half = &CHINOOK[..1 << 19];
    let dump = b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nINSERT INTO t VALUES('a');\nCOMMIT;\n";
    let cut_dump = b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nINSERT INTO t VALUES('a;\nCOMMIT;\n";

    check(&[".backup old.csv", ".backup -"], half, "the backup is incomplete: it has 524288 of");
    check(&[".backup old.csv", ".dump old.csv"], b"", "the backup is incomplete");
    check(&[".backup old.csv"], dump, "not an SQLite database");
    check(&[".dump old.csv", ".dump -", ".dump"], cut_dump, "and not with COMMIT");
    check(&[".dump old.csv"], &[dump, &b"disk I/O error\n"[..]].concat(), "and not with COMMIT");
    check(&[".backup old.csv", ".dump old.csv", ".dump"], PAGE, "it begins with \"<!DOCTYPE html>");
    let cut_rows = br#"{"results":[{"columns":["a"],"types":[""],"values":[["T61"],["T62"]"#;
    for body in [PAGE, cut_rows] {
        check(&[".export old.csv t", "SELECT a FROM t"], body, "unexpected answer");
    }

    #[track_caller]
    fn check(commands: &[&str], body: &[u8], want: &str) {
        let body = body.to_vec();
        let stub = Stub::start(move |_| Reply::ok(body.clone()));
        let directory = tempfile::tempdir().unwrap();
        let old = directory.path().join("old.csv");
        fs::write(&old, "old").unwrap();
        for command in commands {
            let output = shell(directory.path(), &["-p", &stub.address.port().to_string(), command]).output().unwrap();
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.code() == Some(1) && error.contains(want), "{command}: {}, {error}", output.status);
            assert_eq!(fs::read_to_string(&old).unwrap(), "old", "{command}");
        }
        assert_eq!(leftovers(directory.path()), Vec::<String>::new());
    }
}

#[test]
fn a_backup_on_the_standard_output_has_no_message_after_it() {
    let stub = Stub::start(|_| Reply::ok(CHINOOK));
    let directory = tempfile::tempdir().unwrap();
    let output = shell(directory.path(), &["-p", &stub.address.port().to_string(), ".backup -"]).output().unwrap();
    assert!(output.status.success() && output.stdout == CHINOOK);
}
