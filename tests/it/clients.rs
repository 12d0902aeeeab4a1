//! Programs that use rqlite through the libraries of its clients. `cargo xtask clients` installs what they need.

use std::path::Path;
use std::process::Command;

use harness::node::Node;
use tempfile::tempdir;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Runs a program with the address of an empty node. Returns what it prints.
fn run(program: &str, arguments: &[&str], scheme: &str) -> String {
    let path = Path::new(ROOT).join(program);
    assert!(path.exists(), "{program} is missing: `cargo xtask clients` installs it");
    let directory = tempdir().unwrap();
    let mut node = Node::new(directory.path(), &["-fk"]);
    node.start();
    let url = node.url("").replace("http", scheme);
    let output = Command::new(path).args(arguments).arg(url).current_dir(ROOT).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program}: {errors}\n{}", node.log());
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "needs SQLAlchemy and pandas: `cargo xtask ci clients` runs it"]
fn sqlalchemy_and_pandas() {
    insta::assert_snapshot!(run("target/python/bin/python", &["fixtures/clients/orm.py"], "rqlite+pyrqlite"), @r#"
    Enterprise 2
    Rocinante 0
    ['Dr. Crusher', 'Jean-Luc']
    {"error": "UNIQUE constraint failed: ships.name", "error_v2": {"message": "UNIQUE constraint failed: ships.name", "sqlite": {"code": 19, "extended_code": 2067}}}
    ['people', 'ships']
       city   people  area
    0  Bern   269588  51.6
    1  Oslo  1418074   NaN
    "#);
}

#[test]
#[ignore = "needs libSQL: `cargo xtask ci clients` runs it"]
fn the_added_functions_agree_with_those_of_libsql() {
    insta::assert_snapshot!(run("target/python/bin/python", &["fixtures/clients/libsql/functions.py"], "http"), @"
    regexp: 0 of 2000 differ
    generate_series: 0 of 2000 differ
    median: 0 of 2000 differ
    uuid: 0 of 2000 differ
    ");
}

/// The guide's page about client libraries describes these faults.
#[test]
#[ignore = "needs pyrqlite: `cargo xtask ci clients` runs it"]
fn faults_of_pyrqlite() {
    let script = "fixtures/clients/pitfalls.py";
    insta::assert_snapshot!(run("target/python/bin/python", &[script], "rqlite+pyrqlite"), @r#"
    after a rollback: Ada
    one text: {"error": "UNIQUE constraint failed: crew.name", "error_v2": {"message": "UNIQUE constraint failed: crew.name", "sqlite": {"code": 19, "extended_code": 2067}}}; Ada
    one text: no error; Ada,Bo,Cy
    several rows: no error; Ada,Bo,Cy
    several rows, with the handler: {"error": "UNIQUE constraint failed: crew.name", "error_v2": {"message": "UNIQUE constraint failed: crew.name", "sqlite": {"code": 19, "extended_code": 2067}}}; Ada,Bo,Cy
    types: True
    subquery: ['Ada', 'Bo']
    cte: no rows
    "#);
}

#[test]
#[ignore = "needs Go and gorqlite: `cargo xtask ci clients` runs it"]
fn database_sql_and_gorqlite() {
    insta::assert_snapshot!(run("target/clients/gorqlite", &[], "http"), @r#"
    inserted 2 last id 2
    twice: there were 1 statement errors
    UNIQUE constraint failed: crew.name
    1 Ada 1843 true
    2 Grace 0 false
    3 O'Neill 1997 true
    one text: there were 1 statement errors
    UNIQUE constraint failed: crew.name
    large: true
    large as a text: 9007199254740993
    bytes are written as text
    with unhex as blob 00FF
    leader known: true peers: 1
    level none count 2
    level weak count 2
    level linearizable count 2
    level strong count 2
    writes: 1 near "nonsense": syntax error there were 1 statement errors
    near "nonsense": syntax error
    "#);
}
