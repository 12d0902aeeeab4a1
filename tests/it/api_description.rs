//! Checks `/openapi.json` with Schemathesis. The tool knows only the description, and sends both requests that the
//! description allows and many that it doesn't.

use std::collections::BTreeSet;
use std::process::Command;

use harness::node::{Node, get};

/// `cargo xtask clients` installs Schemathesis at this path.
const SCHEMATHESIS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/python/bin/schemathesis");

/// The errors with a status of 500 or more that this node is expected to return, because rqlite returns them too.
const EXPECTED: [&str; 4] = [
    r#"500 {"error":"need at least one voter in configuration: {[]}"}"#,
    r#"500 {"error":"cannot find peer"}"#,
    r#"500 {"error":"cannot step down to the current Leader"}"#,
    "503 EOF",
];

#[test]
#[ignore = "needs Schemathesis: `cargo xtask ci clients` runs it"]
fn every_answer_is_described() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), &[]);
    node.start();
    let mut command = Command::new(SCHEMATHESIS);
    command.args(["run", &node.url("/openapi.json"), "--seed", "1", "--max-examples", "10", "--no-color"]);
    command.args(["--phases", "examples,coverage,fuzzing", "--continue-on-failure", "--request-timeout", "60"]);
    command.args([
        "--checks",
        "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance",
    ]);
    let output = command.current_dir(directory.path()).output().expect("`cargo xtask clients` installs Schemathesis");
    let report = String::from_utf8(output.stdout).unwrap();
    let description = get(&node, "/openapi.json").json();
    let paths = description["paths"].as_object().unwrap().iter();
    // The tool leaves out the description itself.
    let others = paths.filter(|(path, _)| *path != "/openapi.json");
    let operations: usize = others.map(|(_, methods)| methods.as_object().unwrap().len()).sum();
    assert!(report.contains(&format!("Tested: {operations}")), "{report}{}", String::from_utf8_lossy(&output.stderr));

    let faults: BTreeSet<&str> = report.lines().filter(|line| line.starts_with("- ST")).collect();
    assert_eq!(faults, BTreeSet::from(["- ST101 Server error"]), "{report}");
    let errors = regex_lite::Regex::new(r"\[(5\d\d)\] [^\n]*\n\n    `([^`\n]*)`").unwrap();
    let errors: BTreeSet<String> =
        errors.captures_iter(&report).map(|found| format!("{} {}", &found[1], &found[2])).collect();
    let unexpected: Vec<_> = errors.iter().filter(|error| !EXPECTED.contains(&error.as_str())).collect();
    assert!(!errors.is_empty() && unexpected.is_empty(), "{unexpected:?}\n{report}");
    // The node has survived all these requests.
    node.execute("CREATE TABLE survived(a)");
}
