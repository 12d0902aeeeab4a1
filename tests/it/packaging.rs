//! The files in `packaging/` with which others start clusters.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use rqlite::config::flags::FLAGS;
use rqlite::config::go_flag::Default;
use serde_json::Value;
use tempfile::tempdir;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Returns the documents of a YAML file.
pub fn read(file: &str) -> Vec<Value> {
    let script = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(open(sys.argv[1])))))";
    // Only the system's own Python finds Debian's python3-yaml.
    let output = Command::new("/usr/bin/python3").args(["-c", script, file]).current_dir(ROOT).output();
    let output = output.expect("`cargo xtask test` installs Python");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

pub fn text(value: &Value) -> String {
    value.as_str().unwrap().into()
}

/// Runs the entrypoint on a fake machine called `pod-0`, with a stub for `rqlited`. Returns the command line that the
/// entrypoint has started.
fn started(environment: &[(&str, &str)], arguments: &[&str]) -> String {
    let directory = tempdir().unwrap();
    for (name, script) in [
        ("rqlited", "echo rqlited \"$@\""),
        ("hostname", "if [ \"${1-}\" = -f ]; then echo pod-0.nodes.shop.svc.cluster.local; else echo pod-0; fi"),
    ] {
        let program = directory.path().join(name);
        fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let path = format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap());
    let mut entrypoint = Command::new(Path::new(ROOT).join("packaging/entrypoint.sh"));
    let output = entrypoint.args(arguments).envs(environment.iter().copied()).env("PATH", path).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim_end().into()
}

#[test]
fn the_entrypoint_takes_the_arguments_and_variables_of_rqlites_image() {
    let addresses = |http: &str, http_adv: &str, raft: &str, raft_adv: &str| {
        format!("rqlited -http-addr={http} -http-adv-addr={http_adv} -raft-addr={raft} -raft-adv-addr={raft_adv} ")
    };
    let pod = "pod-0.nodes.shop.svc.cluster.local";
    let usual = addresses("0.0.0.0:4001", &format!("{pod}:4001"), "0.0.0.0:4002", &format!("{pod}:4002"));
    let check = |environment: &[(&str, &str)], arguments: &str, want: &str| {
        let arguments: Vec<&str> = arguments.split_whitespace().collect();
        assert_eq!(started(environment, &arguments), want, "{environment:?} {arguments:?}");
    };
    let node = |rest: &str| format!("{usual}{rest}");

    check(&[], "", &node("-node-id=pod-0 /rqlite/file/data"));
    check(&[], "run", &node("-node-id=pod-0 /rqlite/file/data"));
    check(&[], "run -fk", &node("-node-id=pod-0 -fk /rqlite/file/data"));
    check(&[], "-auth /users.json", &node("-node-id=pod-0 -auth /users.json /rqlite/file/data"));
    check(&[], "-auth=/users.json /data", &node("-node-id=pod-0 -auth=/users.json /data"));
    check(&[("NODE_ID", "7"), ("DATA_DIR", "/d")], "", &node("-node-id=7 /d"));
    check(&[("ENABLE_FK", "yes")], "", &node("-fk -node-id=pod-0 /rqlite/file/data"));
    check(&[("ENABLE_FK", "")], "", &node("-node-id=pod-0 /rqlite/file/data"));
    check(
        &[("CUSTOM_SQLITE_EXTENSIONS_PATH", "/x,/y.so")],
        "",
        &node("-extensions-path=/x,/y.so -node-id=pod-0 /rqlite/file/data"),
    );

    // The advertised address gets the port on which the node listens.
    let moved = addresses("0.0.0.0:80", &format!("{pod}:80"), "h:81", "h:81");
    check(&[("HTTP_ADDR", "0.0.0.0:80"), ("RAFT_ADDR", "h:81")], "", &(moved + "-node-id=pod-0 /rqlite/file/data"));
    let moved = addresses(":80", "a:1", "[::]:81", &format!("{pod}:81"));
    let flags = "--http-addr :80 -raft-addr=[::]:81";
    let environment = [("HTTP_ADDR", "b:2"), ("HTTP_ADV_ADDR", "a:1")];
    check(&environment, flags, &format!("{moved}-node-id=pod-0 {flags} /rqlite/file/data"));

    check(&[("BACKUP", "s3://b?x&y")], "", &node("-backup=s3://b?x&y -node-id=pod-0 /rqlite/file/data"));
    check(
        &[("BACKUP", "s3://b")],
        "-auto-restore s3://b",
        &node("-node-id=pod-0 -auto-restore s3://b /rqlite/file/data"),
    );
    for task in ["-drill s3://b", "-restore-from=s3://b -at 1m -query VALUES(1)"] {
        check(&[("BACKUP", "s3://b")], task, &format!("rqlited {task}"));
    }

    // Any other first argument is run as a program.
    check(&[], "rqlited -fk /data", "rqlited -fk /data");
    check(&[], "echo -H host", "-H host");
}

/// A container that is replaced can have a new host name, but the node's id must not change. The entrypoint therefore
/// sets no default id if the data directory exists.
#[test]
fn a_node_keeps_its_id_in_a_new_container() {
    let directory = tempdir().unwrap();
    fs::write(directory.path().join("db.state"), "").unwrap();
    let data = directory.path().to_str().unwrap();
    assert!(!started(&[("DATA_DIR", data)], &[]).contains("-node-id"));
    assert!(!started(&[], &["-fk", data]).contains("-node-id"));
    assert!(started(&[("DATA_DIR", data), ("NODE_ID", "7")], &[]).contains("-node-id=7"));
}

/// The entrypoint has to know which flags have a value, to find out whether a data directory follows them.
#[test]
fn the_entrypoint_knows_all_flags() {
    for flag in FLAGS {
        let command = started(&[], &[&format!("-{}", flag.name), "/data"]);
        let has_value = !matches!(flag.default, Default::Bool(_));
        let is_task = flag.help.contains("and exit");
        assert_eq!(command.ends_with("/data /rqlite/file/data"), has_value && !is_task, "-{}: {command}", flag.name);
    }
}

#[test]
#[ignore = "needs kubernetes-validate: `cargo xtask ci clients` runs it"]
fn the_manifests_are_valid() {
    let mut python = Command::new(Path::new(ROOT).join("target/python/bin/python"));
    python.args(["-m", "kubernetes_validate", "--strict", "packaging/kubernetes.yaml"]).current_dir(ROOT);
    let checked = python.output().expect("`cargo xtask clients` installs Python's packages");
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stdout));
}

/// The packaged setups have no TLS, so their ports must be reachable only from explicitly allowed sources.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs python3-yaml: `cargo xtask test` runs it")]
fn the_packages_are_closed() {
    let compose = &read("packaging/compose.yaml")[0];
    let services = compose["services"].as_object().unwrap();
    let ports = services.values().flat_map(|service| service["ports"].as_array().unwrap());
    assert_eq!(ports.map(|port| port.as_str().unwrap()).filter(|port| port.starts_with("127.0.0.1:")).count(), 3);

    let manifests = read("packaging/kubernetes.yaml");
    let policy = manifests.iter().find(|manifest| manifest["kind"] == "NetworkPolicy").unwrap();
    let set = manifests.iter().find(|manifest| manifest["kind"] == "StatefulSet").unwrap();
    assert_eq!(policy["spec"]["podSelector"], set["spec"]["selector"]);
    for rule in policy["spec"]["ingress"].as_array().unwrap() {
        let from = rule["from"].as_array().unwrap();
        let labels: Vec<&Value> = from.iter().map(|from| &from["podSelector"]["matchLabels"]).collect();
        assert!(labels.iter().all(|labels| labels.is_object()), "{rule}");
        let is_raft = rule["ports"].as_array().unwrap().iter().any(|port| port["port"] == 4002);
        assert!(!is_raft || labels.iter().all(|labels| labels["app"] == "rqlite"), "{rule}");
    }
}

/// systemd gives up after five starts within ten seconds, unless the file says otherwise.
#[test]
fn the_service_never_gives_up() {
    let service = fs::read_to_string(Path::new(ROOT).join("packaging/debian/rqlited.service")).unwrap();
    for setting in ["StartLimitIntervalSec=0", "Restart=on-failure"] {
        assert!(service.lines().any(|line| line == setting), "{setting} is missing");
    }
}
