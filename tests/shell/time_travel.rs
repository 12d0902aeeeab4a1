//! Time-travel queries and undo: `.at`, `.compare` and `.restore`.

use std::fs;
use std::path::Path;

use serde_json::json;

use crate::process::{Node, run};
use crate::stub::{Reply, Stub};

/// The response of a node that is still restoring the recovery point.
const BUSY: &str = "503 Service Unavailable\r\nRetry-After: 5";

#[test]
fn the_present_state_gets_a_name() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let config = json!({"type": "file", "sub": {"dir": path.join("store"), "name": "db.gz"}, "history": {}});
    fs::write(path.join("backup.json"), config.to_string()).unwrap();
    let node = Node::start_with(&["-auto-backup", path.join("backup.json").to_str().unwrap()]);
    let shell = |lines: &str| run(path, node.address, &[], lines).stdout;
    assert!(shell("CREATE TABLE t AS SELECT 7 AS a\n.point v1").contains("The store has the present state as v1 ("));
    assert!(shell("UPDATE t SET a = 8 WHERE a = 7\n.mode list\n.at v1\nSELECT a FROM t").ends_with("a\n7\n"));
    assert!(shell(".at v1\n.point v2").contains("type .at now first"));
    assert!(shell(".point").starts_with("v1  20"));
    assert!(shell(".point --remove v1\n.point").contains("No recovery point has a name"));
}

#[test]
fn a_mistake_is_undone() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let sub = json!({"dir": path.join("store"), "name": "db.gz"});
    let config = json!({"type": "file", "interval": "1h", "sub": sub, "history": {"every": "50ms"}});
    fs::write(path.join("backup.json"), config.to_string()).unwrap();
    let node = Node::start_with(&["-auto-backup", path.join("backup.json").to_str().unwrap()]);
    let shell = |lines: &str| run(path, node.address, &[], lines).stdout;
    shell("CREATE TABLE orders(id INTEGER PRIMARY KEY, customer)");
    // The log archive begins shortly after the first write.
    assert!((0..1000).any(|_| shell(".at 1ms").starts_with("Queries now show")), "the log archive never began");
    shell("INSERT INTO orders(customer) VALUES('Ada'), ('Bo'), ('Ada')\nDELETE FROM orders WHERE customer = 'Ada'");
    shell("INSERT INTO orders VALUES(7, 'Cleo')");

    let log = shell(".log delete");
    let words: Vec<&str> = log.split_whitespace().collect();
    let before = words[words.iter().position(|word| *word == "it:").unwrap() + 1];
    let write = words[1];
    let printed = shell(&format!(
        ".at {before}\n.mode list\nSELECT * FROM orders\nDELETE FROM orders\nBEGIN\nSELECT 1\n.backup x\n.tables\n.at now\n\
         SELECT count(*) FROM orders\n.restore --write {write}\nSELECT * FROM orders\n.at {before}\n.compare orders"
    ));
    let hidden = printed.replace(before, "TIMELINE/INDEX").replace(&format!("write {write} "), "write INDEX ");
    let hidden = regex_lite::Regex::new(r"about [0-9]+ s|(\.undo )[0-9]+").unwrap().replace_all(&hidden, "${1}…");
    insta::assert_snapshot!(hidden, @r"
    Queries now show the database as it was at TIMELINE/INDEX. Nothing can be written until .at now
    id|customer
    1|Ada
    2|Bo
    3|Ada
    ERR! line 4: time-travel queries are read-only; type .at now first
    ERR! line 6: time-travel queries are read-only; type .at now first
    ERR! line 7: .backup doesn't work during time travel; type .at now first
    name
    orders
    count(*)
    2
    An undo of write INDEX would change, in …:
      orders: rows 2 added
        + id=1 customer=Ada
        + id=3 customer=Ada
    Done.
      orders: rows 2 added
    To undo this: .undo …
    id|customer
    1|Ada
    2|Bo
    3|Ada
    7|Cleo
    Queries now show the database as it was at TIMELINE/INDEX. Nothing can be written until .at now
    A rollback of orders to TIMELINE/INDEX would change, in …:
      orders: rows 1 removed
        - id=7 customer=Cleo
    ");
    assert!(!Path::new(&path.join("x")).exists());
}

#[test]
fn the_shell_waits_until_a_recovery_point_is_restored() {
    let mut asked = 0;
    let stub = Stub::start(move |request| match request.target.as_str() {
        "/db/query?at=%3F&q=SELECT+1" => Reply::status("400 Bad Request", "at: ? is neither a time"),
        "/db/query?at=x%2F8&timeout=1s&q=SELECT+1" | "/db/compare?at=x%2F8&table=a&table=b+c" if asked < 2 => {
            asked += 1;
            Reply::status(BUSY, "the database as it was is being restored (applied log entry 10000)")
        }
        "/db/compare?at=x%2F8&table=a&table=b+c" => {
            asked = 0;
            let sample = r#"{"change":"changed","row":[1,"old"],"now":[1,"new"]}"#;
            Reply::ok(format!(
                r#"{{"seconds":3,"tables":[{{"name":"a","changed":1,"columns":["id","v"],"samples":[{sample}]}}]}}"#
            ))
        }
        "/db/compare?write=9" => Reply::ok(r#"{"tables":[{"name":"a"}]}"#),
        "/db/restore?at=x%2F8&table=a&table=b+c&complete" => {
            Reply::ok(r#"{"index":57,"tables":[{"name":"a","changed":1}],"undo":"/db/restore?write=57"}"#)
        }
        _ => Reply::ok(r#"{"results":[{"columns":["1"],"types":["integer"],"values":[[1]]}]}"#),
    });
    let directory = tempfile::tempdir().unwrap();
    let lines = ".mode list\n.headers off\n.compare\n.at 25:00\n.at x/8\n.at\nSELECT 1\n.compare a,'b c'\n.restore a,'b c'\n.at\n.restore --write 9\n.restore";
    let ran = run(directory.path(), stub.address, &[], lines);
    let change = "  a: rows 1 changed\n    ~ id=1 v=old  (now id=1 v=new)\n";
    let wanted = format!(
        "ERR! line 3: choose a recovery point first, as in .at 14:02, or a write, as in --write 57\n\
         ERR! line 4: 25:00 is not a recovery point; use what .log shows, or 2026-12-21T14:03:00Z, 14:03, 14:03+01:00, yesterday 14:03, or 10m for ten minutes ago\n\
         Queries now show the database as it was at x/8. Nothing can be written until .at now\n\
         x/8\n\
         1\n\
         A rollback of a, b c to x/8 would change, in about 3 s:\n{change}\
         A rollback of a, b c to x/8 would change, in about 3 s:\n{change}\
         Done.\n  a: rows 1 changed\nTo undo this: .undo 57\n\
         now\n\
         An undo of write 9 would change nothing\n\
         ERR! line 12: please specify an input file to restore from\n"
    );
    assert_eq!(ran.stdout, wanted);
    // The node was asked again until it had restored the recovery point.
    let requests = stub.requests();
    let asked = |target: &str| requests.lines().filter(|line| line.split(' ').nth(1) == Some(target)).count();
    assert_eq!(asked("/db/query?at=x%2F8&timeout=1s&q=SELECT+1"), 3, "{requests}");
    assert_eq!(asked("/db/compare?at=x%2F8&table=a&table=b+c"), 1 + 3, "{requests}");
    assert_eq!(asked("/db/query?at=x%2F8&stored="), 1, "{requests}");
}

#[test]
fn an_older_node_has_no_time_travel() {
    let stub = Stub::start(|_| Reply::ok(r#"{"results":[{"columns":["1"],"types":["integer"],"values":[[1]]}]}"#));
    let ran = run(tempfile::tempdir().unwrap().path(), stub.address, &[], ".at 10m\n.at");
    assert_eq!(ran.stdout, "ERR! line 1: this node is too old for time-travel queries\nnow\n");
}

#[test]
fn without_a_prompt_undo_takes_only_a_write_that_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start_with(&[]);
    let shell = |lines: &str| run(directory.path(), node.address, &[], lines).stdout;
    shell("CREATE TABLE t(a NOT NULL)\nINSERT INTO t VALUES (7)\nDELETE FROM t WHERE a = 7\nDELETE FROM t WHERE b = 7");
    for (command, why) in [
        (".undo", "needs the number of a write"),
        (".undo --partial", "needs the number of a write"),
        (".undo --help", "--help is no option"),
        (".undo --text 7", "several writes match"),
        (".undo --text UPDATE", "no write matches"),
    ] {
        let printed = shell(command);
        assert!(printed.contains("ERR! line 1: nothing was changed") && printed.contains(why), "{command}: {printed}");
    }
    // The write that has failed doesn't count.
    let printed = shell(".undo --text 'delete from t'\n.mode list\nSELECT a FROM t");
    assert!(printed.contains("DELETE FROM t") && printed.ends_with("a\n7\n"), "{printed}");
    let write = printed.split("To undo this: .undo ").nth(1).unwrap().lines().next().unwrap();
    assert!(shell(&format!(".undo --partial {write}\n.mode list\nSELECT count(*) FROM t")).ends_with("\n0\n"));
    assert!(shell(".help undo").starts_with(".undo [INDEX|--text TEXT]\n"));
}

#[test]
fn without_a_prompt_undo_takes_no_match_of_half_a_search() {
    let write = json!({"index": 7, "kind": "execute", "statements": [{"sql": "DELETE FROM t"}]});
    let page = json!({"writes": [write], "warning": "the store is away", "next": "x/7"}).to_string();
    let stub = Stub::start(move |_| Reply::ok(page.clone()));
    let printed = run(tempfile::tempdir().unwrap().path(), stub.address, &[], ".undo --text DELETE").stdout;
    for part in ["write 7", "ERR! line 1: nothing was changed", "the store is away", "--from"] {
        assert!(printed.contains(part), "{printed}");
    }
    assert!(!stub.requests().contains("write=7"));
}
