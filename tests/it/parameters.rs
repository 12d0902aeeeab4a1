//! Which parameters an endpoint takes, ignores and refuses, and which paths lead to it.

use std::collections::BTreeSet;

use harness::node::{Node, get};
use serde_json::{Value, json};

/// The parameters in `/openapi.json` that rqlite doesn't have, except for `name`, which other endpoints ignore.
const OURS: [&str; 23] = [
    "accept", "at", "backup", "beside", "changed", "complete", "deleted", "dry_run", "encoding", "from", "full",
    "next", "node", "own", "partial", "promote", "release", "stored", "table", "text", "until", "write", "zone",
];

/// Returns the status and the body of the response.
fn ask(node: &Node, method: &str, path: &str, body: &str) -> (u16, String) {
    let answer = node.request(method, path, &[], body.into());
    (answer.status().as_u16(), String::from_utf8_lossy(answer.body()).trim_end().into())
}

#[test]
fn a_parameter_of_ours_is_refused_where_it_is_not_described() {
    let node = Node::started(&[]);
    let description = get(&node, "/openapi.json").json();
    let mut described = BTreeSet::new();
    for (path, operations) in description["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            let parameters = operation["parameters"].as_array().unwrap().iter();
            let names: BTreeSet<_> = parameters.map(|parameter| parameter["name"].as_str().unwrap()).collect();
            for name in OURS.iter().filter(|name| !names.contains(*name)) {
                let (status, why) = ask(&node, &method.to_uppercase(), &format!("{path}?{name}=1"), "");
                assert!(status == 400 && why.contains(&format!("parameter \"{name}\"")), "{path}?{name}: {why}");
            }
            described.extend(names);
        }
    }
    // rqlite's own parameters are ignored where they don't apply.
    for name in described.iter().filter(|name| !OURS.contains(name)) {
        let path = format!("/licenses?freshness=0&{name}=0&unknown=");
        assert_eq!(ask(&node, "GET", &path, "").0, 200, "{path}");
    }
}

#[test]
fn a_refused_request_changes_nothing_and_names_the_nearest_parameter() {
    let node = Node::started(&[]);
    let create = json!(["CREATE TABLE t(a)"]).to_string();
    let pipeline = json!({"requests": [{"type": "execute", "stmt": {"sql": "CREATE TABLE t(a)"}}]}).to_string();
    for (path, body, why) in [
        ("/db/execute?at=x/1", create.as_str(), "parameter \"at\" doesn't apply here; this endpoint has pretty, "),
        ("/db/execute?queue&wait&at=x/1", &create, "parameter \"at\" doesn't apply here; "),
        ("/db/request?at=x/1", &create, "at: the past can't be changed"),
        ("/db/load?table=t", "CREATE TABLE t(a);", "parameter \"table\" doesn't apply here; "),
        ("/v2/pipeline?at=x/1", &pipeline, "unknown parameter \"at\"; this endpoint has level, "),
        ("/v3/pipeline?timeuot=1s", &pipeline, "unknown parameter \"timeuot\"; did you mean timeout? "),
        ("/v3/pipeline?level=", &pipeline, "level is empty"),
        ("/console/table?Table=t", "a\n1", "unknown parameter \"Table\"; did you mean table? "),
        ("/console/table?table=", "a\n1", "table is empty"),
        ("/console/table?table=t&columns=a", "a\n1", "columns must be a JSON array"),
        ("/db/open?bakup=latest", "", "unknown parameter \"bakup\"; did you mean backup? "),
        ("/db/open?backup=latest&encoding=utf-8", "", "backup and encoding exclude each other"),
        ("/db/restore?ta=x/1", "", "unknown parameter \"ta\"; did you mean at? "),
        ("/db/restore?at=x/1", "table=t", "this endpoint takes no body"),
        ("/db/open?backup=latest", "CREATE TABLE t(a);", "backup and a body exclude each other"),
        ("/v3/pipeline?level=strnog", &pipeline, "level must be one of weak, "),
        ("/db/restore?at=&write=3", "", "at is empty"),
    ] {
        let (status, text) = ask(&node, "POST", path, body);
        assert!(status == 400 && text.starts_with(why), "{path}: {status} {text}");
    }
    assert_eq!(node.query("SELECT name FROM sqlite_master"), [] as [Value; 0]);
    assert!(ask(&node, "GET", "/db/backup?fmt=sql&table=t", "").1.contains("did you mean tables?"));
    assert!(ask(&node, "GET", "/db/query?node=1", "").1.ends_with(", at"));
    assert_eq!(ask(&node, "GET", "/db/log?table=", ""), (400, "table must name one table".into()));
    assert!(ask(&node, "GET", "/db/log?table=a&table=b", "").1.starts_with("table is given twice"));
}

#[test]
fn paths_match_as_in_rqlite() {
    let node = Node::started(&[]);
    for (path, status) in [
        ("/status", 200),
        ("/status/", 200),
        ("/statuses/of/all", 200),
        ("/%73tatus", 200),
        ("/db%2Fquery?q=SELECT%201", 200),
        ("/metrics/%68our", 200),
        ("/openapi%2ejson", 200),
        ("/status%ff", 400),
        ("/%ff", 400),
        ("/%2573tatus", 404),
        ("/metrics/", 404),
        ("//status", 404),
        ("/Status", 404),
        ("/console/table", 405),
        ("/console/%74able", 405),
    ] {
        assert_eq!(ask(&node, "GET", path, "").0, status, "{path}");
    }
}

#[test]
fn a_head_gets_the_length_but_no_body() {
    let node = Node::started(&[]);
    let [head, get] = ["HEAD", "GET"].map(|method| node.request(method, "/console/", &[], Vec::new()));
    assert_eq!(head.headers()["content-length"], get.headers()["content-length"]);
    assert!(head.body().is_empty() && !get.body().is_empty());
}
