//! The extensions of the container image, with the whole product.

use std::collections::BTreeSet;
use std::fs;

use harness::cluster::Cluster;
use harness::node::{Node, get};
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::cdc::Endpoint;
use crate::undo::last_write;

const DIRECTORIES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/target/extensions/misc,",
    env!("CARGO_MANIFEST_DIR"),
    "/target/extensions/sqlite-vec"
);

/// `plain_content` belongs to the application, although it is named like a shadow table.
const SCHEMA: &str = "
    CREATE VIRTUAL TABLE plain USING vec0(v float[2], chunk_size=8);
    CREATE VIRTUAL TABLE keyed USING vec0(id TEXT PRIMARY KEY, p INTEGER PARTITION KEY, a int8[4], b bit[8], m TEXT, +x TEXT, chunk_size=8);
    CREATE VIRTUAL TABLE words USING spellfix1;
    CREATE TABLE plain_content AS SELECT 'abc' AS word;
    CREATE TABLE rules AS SELECT 0 AS iLang, 'a' AS cFrom, 'b' AS cTo, 10 AS Cost;
    CREATE VIRTUAL TABLE fuzzy USING fuzzer(rules);
    CREATE VIRTUAL TABLE near USING approximate_match(vocabulary_table=plain_content, vocabulary_word=word, edit_distances=rules);
    CREATE TABLE results(name, value NOT NULL);
    INSERT INTO plain(rowid, v) SELECT value, json_array(value, 1) FROM generate_series(0, 30);
    INSERT INTO keyed SELECT 'k' || value, value % 2, vec_int8(json_array(value, 1, 2, 3)), vec_bit(x'0f'), 'more than twelve bytes', 'x' FROM generate_series(0, 30);
    DELETE FROM plain WHERE rowid BETWEEN 8 AND 15;
    INSERT INTO words(word, soundslike) VALUES ('psalm', 'salm'), ('knee', 'nee')";

/// A query for each file.
const USES: [(&str, &str); 16] = [
    ("amatch", "word FROM near WHERE word MATCH 'abc' AND distance < 20"),
    ("base64", "base64(x'01')"),
    ("base85", "base85(x'01')"),
    ("compress", "compress(zeroblob(99))"),
    ("decimal", "decimal_add('0.1', '0.2')"),
    ("fuzzer", "max(word) FROM fuzzy WHERE word MATCH 'abc' AND distance < 20"),
    ("ieee754", "ieee754(1.5)"),
    ("prefixes", "count(*) FROM prefixes('abc')"),
    ("rot13", "rot13('abc')"),
    ("sha1", "sha1('abc')"),
    ("shathree", "sha3('abc')"),
    ("spellfix", "word FROM words WHERE word MATCH 'salm'"),
    ("uint", "'a9' < 'a10' COLLATE uint"),
    ("uuid", "uuid_blob(uuid())"),
    ("vec0", "min(rowid) FROM plain WHERE v MATCH '[20,1]' AND k = 1"),
    ("zorder", "zorder(1, 2)"),
];

/// Returns the content of all tables, as `/db/query` shows it with these `parameters`.
fn content(node: &Node, parameters: &str) -> Value {
    // In these columns, JSON would show a blob as text, without all its bytes.
    let reads = [
        "rowid, hex(v) FROM plain",
        "*, hex(a), hex(b) FROM keyed",
        "* FROM words_vocab",
        "* FROM plain_content",
        "name, quote(value) FROM results",
        "name, sql FROM sqlite_schema",
    ]
    .map(|rest| format!("SELECT {rest} ORDER BY 1"));
    let answer = node.post(&format!("/db/query?{parameters}"), json!(reads).to_string());
    assert!(answer.is_success(), "{}", answer.text());
    answer.json()["results"].take()
}

/// Returns the index of the write.
fn write(node: &Node, sql: &str) -> Value {
    let answer = node.post("/db/execute?raft_index", json!([sql]).to_string());
    assert!(answer.is_success(), "{sql}: {}", answer.text());
    answer.json()["raft_index"].take()
}

fn undo(node: &Node, write: &Value, parameters: &str) {
    let answer = node.post(&format!("/db/restore?write={write}{parameters}"), "").text();
    assert!(answer.contains(r#""complete":true"#), "{answer}");
}

#[test]
#[ignore = "needs the extensions: `cargo xtask ci clients` runs it"]
fn every_extension_works_with_the_whole_product() {
    let store = tempdir().unwrap();
    let endpoint = Endpoint::start();
    let flags =
        ["-extensions-path", DIRECTORIES, "-backup", store.path().to_str().unwrap(), "-cdc-config", &endpoint.url];
    let mut cluster = Cluster::form_with(3, &flags);
    let node = &cluster.nodes[0];
    let loaded: BTreeSet<String> = serde_json::from_value(node.status("extensions")["names"].take()).unwrap();
    assert_eq!(loaded, USES.map(|(name, _)| format!("{name}.so")).into());
    write(node, SCHEMA);
    assert_eq!(node.post("/auto-backup", "").status, 200);
    for (name, query) in USES {
        write(node, &format!("INSERT INTO results VALUES ('{name}', (SELECT {query}))"));
    }
    let wanted = content(node, "");

    let captured = || {
        let events = endpoint.transactions().into_iter().flat_map(|it| it["events"].as_array().unwrap().clone());
        BTreeSet::from_iter(events.map(|event| event["table"].as_str().unwrap().to_string()))
    };
    node.wait_until(|_| captured().contains("results"));
    assert!(captured().is_subset(&["plain_content", "results", "rules"].map(String::from).into()), "{:?}", captured());

    let mistake = write(node, "DELETE FROM plain; DELETE FROM keyed; DELETE FROM words; DELETE FROM results");
    node.wait_until(|node| last_write(node)["index"] == mistake);
    let before = last_write(node)["before"].take();
    assert_eq!(content(node, &format!("at={}", before.as_str().unwrap())), wanted);
    undo(node, &mistake, "");

    for format in ["binary", "sql"] {
        let copy = Node::started(&flags[..2]);
        let backup = node.request("GET", &format!("/db/backup?fmt={format}"), &[], Vec::new()).into_body();
        assert_eq!(copy.post("/db/load", backup).status, 200);
        assert_eq!(content(&copy, ""), wanted, "{format}");
    }

    for loses_disks in [false, true] {
        assert_eq!(cluster.nodes[0].post("/auto-backup", "").status, 200);
        cluster.nodes.iter_mut().for_each(Node::kill);
        for node in &mut cluster.nodes {
            if loses_disks {
                fs::remove_dir_all(&node.data_dir).unwrap();
            }
            node.spawn();
        }
        cluster.wait_until_ready();
        assert_eq!(content(&cluster.nodes[0], "level=strong"), wanted);
        cluster.nodes[0].wait_until(|node| node.post("/attest", "").status == 200);
        assert_eq!(cluster.nodes[0].post("/attest", "").json()["different"], json!([]));
    }
}

#[test]
#[ignore = "needs the extensions: `cargo xtask ci clients` runs it"]
fn regexp_stays_the_built_in_one() {
    let node = Node::started(&["-extensions-path", DIRECTORIES]);
    assert_eq!(node.query("SELECT 'my admin' REGEXP '^root|admin', 'b' REGEXP 'a*?b'"), [json!([1, 1])]);
}

/// The judge is a second node, which gets only the later write.
#[test]
#[ignore = "needs the extensions: `cargo xtask ci clients` runs it"]
fn an_undo_in_a_virtual_table_is_exact_and_keeps_later_writes() {
    const ELSEWHERE: &str = "INSERT INTO plain_content VALUES ('later')";
    let [node, judge] = [(); 2].map(|()| Node::started(&["-extensions-path", DIRECTORIES]));
    write(&node, SCHEMA);
    write(&judge, SCHEMA);
    for (mistake, later, parameters) in [
        ("DELETE FROM plain", "INSERT INTO plain(rowid, v) VALUES (99, '[9,9]')", ""),
        ("UPDATE plain SET v = '[0,0]' WHERE rowid = 3", "DELETE FROM plain WHERE rowid = 4", "&table=plain"),
        ("INSERT INTO plain(v) VALUES ('[5,5]')", ELSEWHERE, "&table=plain&table=plain_vector_chunks00"),
        ("DELETE FROM keyed WHERE p = 1", "DELETE FROM keyed WHERE id = 'k2'", "&table=keyed"),
        (
            "UPDATE keyed SET m = 'more than twelve BYTES' WHERE id = 'k5'",
            "UPDATE keyed SET x = 'y' WHERE id = 'k5'",
            "",
        ),
        ("UPDATE keyed SET x = NULL WHERE id = 'k6'", ELSEWHERE, ""),
        ("DELETE FROM words WHERE word = 'psalm'", "INSERT INTO words(word) VALUES ('later')", "&table=words"),
        ("DROP TABLE plain", ELSEWHERE, "&table=plain"),
        ("DROP TABLE keyed; DROP TABLE words; DROP TABLE fuzzy; DROP TABLE near", ELSEWHERE, ""),
        ("ALTER TABLE plain RENAME TO broken", ELSEWHERE, ""),
        ("CREATE VIRTUAL TABLE other USING vec0(id INTEGER PRIMARY KEY, v float[2])", ELSEWHERE, ""),
    ] {
        let index = write(&node, mistake);
        write(&node, later);
        write(&judge, later);
        undo(&node, &index, parameters);
        assert_eq!(content(&node, ""), content(&judge, ""), "{mistake}");
    }
    let listed = node.query("SELECT name FROM pragma_table_list WHERE type = 'table' AND name LIKE 'plain%'");
    assert_eq!(listed, [json!(["plain_content"])]);
    let dump = get(&node, "/db/backup?fmt=sql&tables=plain").text();
    assert!(dump.contains("plain_vector_chunks00") && !dump.contains("plain_content"), "{dump}");
}

#[test]
#[ignore = "needs the extensions: `cargo xtask ci clients` runs it"]
fn an_undo_never_mixes_old_and_new_data_of_a_module() {
    let node = Node::started(&["-extensions-path", DIRECTORIES]);
    write(&node, SCHEMA);
    for (mistake, later) in [
        (
            "DROP TABLE plain; CREATE VIRTUAL TABLE plain USING vec0(v float[3])",
            "INSERT INTO plain(rowid, v) VALUES (99, '[9,9,9]')",
        ),
        ("UPDATE words SET word = 'panana' WHERE rowid = 1", "UPDATE words SET word = 'banana' WHERE rowid = 1"),
    ] {
        let index = write(&node, mistake);
        write(&node, later);
        let wanted = content(&node, "");
        let answer = node.post(&format!("/db/restore?write={index}"), "").text();
        assert!(!answer.contains(r#""complete":true"#), "{answer}");
        assert_eq!(content(&node, ""), wanted, "{answer}");
    }
}

#[test]
#[ignore = "needs the extensions: `cargo xtask ci clients` runs it"]
fn a_row_that_cannot_come_back_keeps_only_its_own_copies_away() {
    for (key, module, insert, id) in [
        ("TEXT", "vec0(id TEXT PRIMARY KEY, v float[1])", "VALUES (new.id, '[1]')", "id"),
        ("INTEGER", "spellfix1", "(rowid, word) VALUES (new.id, new.word)", "rowid"),
    ] {
        let node = Node::started(&["-extensions-path", DIRECTORIES]);
        write(
            &node,
            &format!(
                "CREATE TABLE t(id {key} PRIMARY KEY, word UNIQUE); CREATE VIRTUAL TABLE copies USING {module};
                 CREATE TRIGGER i AFTER INSERT ON t BEGIN INSERT INTO copies {insert}; END;
                 CREATE TRIGGER d AFTER DELETE ON t BEGIN DELETE FROM copies WHERE {id} = old.id; END;
                 INSERT INTO t VALUES (1, 'a'), (2, 'b')"
            ),
        );
        let index = write(&node, "DELETE FROM t");
        write(&node, "INSERT INTO t VALUES (3, 'b')");
        let answer = node.post(&format!("/db/restore?write={index}"), "").text();
        for rows in ["id FROM t".into(), format!("{id} FROM copies")] {
            assert_eq!(node.query(&format!("SELECT 0 + {rows} ORDER BY 1")), [json!([1]), json!([3])], "{answer}");
        }
    }
}
