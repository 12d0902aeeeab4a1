//! Clusters in containers, started as Kubernetes and Compose start them. The tests use both our files in `packaging/`
//! and the settings of rqlite's own manifests, Helm chart and Compose files, which must work unchanged with our image.

use std::fs;

use harness::wait::eventually;
use serde_json::{Value, json};

use crate::containers::{Container, Network, Running};
use crate::extensions;
use crate::packaging::{read, text};

/// The last number of the first node's address.
const FIRST: u8 = 11;

/// The application's user in our files. Nodes without users ignore it.
const APP: &str = "app:PASSWORD2";

/// A directory that all containers of a network share.
const BACKUPS: &str = "/rqlite/backups";

fn mount_users(network: &Network, container: &str, users: &str) {
    let directory = network.files(container).join("etc/rqlite");
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("users.json"), users).unwrap();
    fs::create_dir(network.files(container).join(&BACKUPS[1..])).unwrap();
}

fn back_up(network: &Network) {
    let url = |path| format!("http://{}:4001{path}", Network::address(FIRST));
    let write = r#"["CREATE TABLE saved(v)"]"#;
    assert_eq!(network.curl(&[&url("/db/execute"), "-d", write]).0, 401);
    assert_eq!(network.curl(&[&url("/db/execute"), "-u", APP, "-d", write]).0, 200);
    let (status, body) = network.curl(&[&url("/auto-backup"), "-m", "60", "-u", "admin:PASSWORD1", "-d", ""]);
    assert_eq!(status, 200, "{body}");
}

/// What a Compose file says about a service.
struct Service<'a> {
    name: &'a str,
    hostname: &'a str,
    environment: Vec<(String, String)>,
    command: Vec<String>,
}

/// What a manifest says about a StatefulSet and its services.
struct Set<'a> {
    name: &'a str,
    /// The services for clients and for the nodes.
    service: &'a str,
    internal: &'a str,
    command: Vec<String>,
    /// `$(POD)` stands for the name of the pod.
    environment: Vec<(String, String)>,
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| word.to_string()).collect()
}

fn variables(variables: &[(&str, &str)]) -> Vec<(String, String)> {
    variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

/// Returns the command that our image runs for `arguments`: its entrypoint, followed by the arguments.
fn image(arguments: &[String]) -> Vec<String> {
    [words(&["/bin/docker-entrypoint.sh"]), arguments.to_vec()].concat()
}

impl Service<'_> {
    fn container(&self, host: u8) -> Container {
        Container {
            name: self.hostname.into(),
            host,
            hosts: format!("127.0.0.1 localhost\n{} {}\n", Network::address(host), self.hostname),
            resolver: "nameserver 10.88.0.1\noptions ndots:0\n".into(),
            environment: self.environment.clone(),
            command: image(&self.command),
        }
    }
}

/// Makes a network in which the services know each other by name.
fn composed(services: &[Service]) -> Network {
    let network = Network::new();
    let names = services.iter().zip(FIRST..).flat_map(|(service, host)| {
        [service.name, service.hostname].map(|name| (name.to_string(), json!([Network::address(host)])))
    });
    network.set_names(&names.collect::<serde_json::Map<_, _>>().into());
    network
}

impl Set<'_> {
    fn full(&self, pod: usize) -> String {
        format!("{}-{pod}.{}.default.svc.cluster.local", self.name, self.internal)
    }

    /// Returns the Raft address that a pod advertises: its full DNS name, unless the manifest gives another address.
    fn raft_address(&self, pod: usize) -> String {
        let given = self.environment.iter().find(|(name, _)| name == "RAFT_ADV_ADDR");
        match given {
            Some((_, address)) => address.replace("$(POD)", &format!("{}-{pod}", self.name)),
            None => format!("{}:4002", self.full(pod)),
        }
    }

    fn pod(&self, pod: usize, host: u8) -> Container {
        let name = format!("{}-{pod}", self.name);
        let variable = |(variable, value): &(String, String)| (variable.clone(), value.replace("$(POD)", &name));
        Container {
            hosts: format!("127.0.0.1 localhost\n{} {} {name}\n", Network::address(host), self.full(pod)),
            resolver: "search default.svc.cluster.local svc.cluster.local cluster.local\nnameserver 10.88.0.1\n\
                       options ndots:5\n"
                .into(),
            environment: self.environment.iter().map(variable).collect(),
            command: self.command.clone(),
            host,
            name,
        }
    }

    /// Tells the DNS server the addresses of the pods.
    fn publish(&self, network: &Network, hosts: &[u8]) {
        let mut names = serde_json::Map::new();
        let addresses: Vec<String> = hosts.iter().map(|host| Network::address(*host)).collect();
        for (pod, address) in addresses.iter().enumerate() {
            names.insert(self.full(pod), json!([address]));
        }
        let targets: Vec<String> = (0..hosts.len()).map(|pod| format!("{}:4002", self.full(pod))).collect();
        let internal = format!("{}.default.svc.cluster.local", self.internal);
        names.insert(format!("_raft._tcp.{internal}"), json!(targets));
        names.insert(internal, json!(addresses));
        network.set_names(&names.into());
    }

    /// Starts three pods, which must form a cluster, and probes them as a kubelet does.
    fn form(&self, network: &Network) -> Vec<Running> {
        let hosts = [FIRST, FIRST + 1, FIRST + 2];
        self.publish(network, &hosts);
        let mut pods: Vec<Running> =
            hosts.iter().enumerate().map(|(pod, host)| network.run(&self.pod(pod, *host))).collect();
        for path in ["/readyz?noleader", "/readyz"] {
            pods.iter_mut().zip(hosts).for_each(|(pod, host)| network.wait_until_ready(pod, host, path));
        }
        let members = [0, 1, 2].map(|pod| (format!("{}-{pod}", self.name), self.raft_address(pod)));
        eventually("all three are in the cluster", || self::members(network) == members);
        self.ask(network);
        pods
    }

    /// Writes as a client that calls the service by each of its names.
    fn ask(&self, network: &Network) {
        let url = format!("http://{}:4001/db/execute", Network::address(FIRST));
        for end in ["", ".default", ".default.svc", ".default.svc.cluster.local"] {
            let host = format!("Host: {}{end}:4001", self.service);
            let (status, body) =
                network.curl(&[&url, "-u", APP, "-H", &host, "-d", r#"["CREATE TABLE IF NOT EXISTS t(v)"]"#]);
            assert_eq!((status, body.as_str()), (200, r#"{"results":[{}]}"#), "{host}");
        }
    }
}

/// Returns the ids and the Raft addresses of all members that can be reached.
fn members(network: &Network) -> Vec<(String, String)> {
    let (_, body) = network.curl(&["-u", APP, &format!("http://{}:4001/nodes", Network::address(FIRST))]);
    let members: Value = serde_json::from_str(&body).unwrap_or_default();
    let members = members.as_object().into_iter().flatten().filter(|(_, member)| member["reachable"] == true);
    members.map(|(id, member)| (id.clone(), text(&member["addr"]))).collect()
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs ip: `cargo xtask test` runs it")]
fn rqlites_manifests_form_a_cluster() {
    let arguments = [
        "-disco-mode=dns",
        r#"-disco-config={"name":"rqlite-svc-internal"}"#,
        "-bootstrap-expect",
        "3",
        "-raft-shutdown-stepdown",
        "-join-interval=1s",
        "-join-attempts=120",
    ];
    let set = Set {
        name: "rqlite",
        service: "rqlite-svc",
        internal: "rqlite-svc-internal",
        command: image(&words(&arguments)),
        environment: Vec::new(),
    };
    let network = Network::new();
    let mut pods = set.form(&network);
    // A pod that is replaced gets a new address, but keeps its name and its volume.
    drop(pods.pop());
    let host = FIRST + 10;
    set.publish(&network, &[FIRST, FIRST + 1, host]);
    let mut pod = network.run(&set.pod(2, host));
    network.wait_until_ready(&mut pod, host, "/readyz?sync");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs ip: `cargo xtask test` runs it")]
fn rqlites_chart_forms_a_cluster() {
    // The chart's own script removes a file first, and then passes its arguments to the entrypoint.
    let script = r#"rm -f /rqlite/raft/peers.info; exec /bin/docker-entrypoint.sh "$0" "$@""#;
    let arguments = [
        "-disco-mode=dns-srv",
        r#"-disco-config={"name":"rqlite-headless","service":"raft"}"#,
        "-bootstrap-expect=3",
        "-join-interval=1s",
        "-join-attempts=120",
        "-raft-shutdown-stepdown",
        "-fk=true",
    ];
    let set = Set {
        name: "rqlite",
        service: "rqlite",
        internal: "rqlite-headless",
        command: [words(&["/bin/sh", "-c", script]), words(&arguments)].concat(),
        environment: variables(&[("DATA_DIR", "/rqlite")]),
    };
    let network = Network::new();
    for pod in 0..3 {
        // The volume is a whole file system, so it has `lost+found`.
        fs::create_dir(network.files(&format!("rqlite-{pod}")).join("rqlite/lost+found")).unwrap();
    }
    let _pods = set.form(&network);
    assert!(network.files("rqlite-0").join("rqlite/node.json").exists(), "the data is in the volume");
    // If no users are configured, the chart's probes send an empty `Authorization` header.
    let url = format!("http://{}:4001/readyz", Network::address(FIRST));
    assert_eq!(network.curl(&[&url, "-H", "Authorization;"]).0, 200);
}

/// The first node starts alone, and the others join when it is healthy.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs ip: `cargo xtask test` runs it")]
fn rqlites_compose_file_forms_a_cluster() {
    let service = |name: &'static str, hostname: &'static str, command: &[&str]| Service {
        name,
        hostname,
        environment: variables(&[
            ("NODE_ID", &name.replace("service", "node")),
            ("HTTP_ADDR", &format!("{hostname}:4001")),
            ("RAFT_ADDR", &format!("{hostname}:4002")),
            ("SQLITE_EXTENSIONS", "sqlean,sqlite-vec,misc"),
        ]),
        command: words(command),
    };
    let services = [
        service("myrqlite-service-1", "myrqlite-host-1", &["run"]),
        service("myrqlite-service-2", "myrqlite-host-2", &["-join", "myrqlite-service-1:4002"]),
        service("myrqlite-service-3", "myrqlite-host-3", &["-join", "myrqlite-service-1:4002"]),
    ];
    let network = composed(&services);
    let build = tempfile::tempdir().unwrap();
    let extension = extensions::build(build.path());
    for Service { hostname, .. } in &services {
        let directory = network.files(hostname).join("opt/extensions/misc");
        fs::create_dir(&directory).unwrap();
        fs::copy(&extension, directory.join("twice.so")).unwrap();
    }
    let first = network.run(&services[0].container(FIRST));
    let check = ["wget", "-q", "-O", "/dev/null", "http://myrqlite-host-1:4001/status"];
    eventually("the first node is healthy", || network.exec(&first, &check).0);
    let mut others = [1, 2].map(|n| (network.run(&services[n].container(FIRST + n as u8)), FIRST + n as u8));
    others.iter_mut().for_each(|(container, host)| network.wait_until_ready(container, *host, "/readyz?sync"));
    let member = |n| (format!("myrqlite-node-{n}"), format!("myrqlite-host-{n}:4002"));
    eventually("all three are in the cluster", || members(&network) == [1, 2, 3].map(member));

    assert!(first.log().contains("this image has no sqlean"), "{}", first.log());
    let (_, printed) = network.exec(&first, &["rqlite", "-H", "myrqlite-host-2", ".mode csv", "SELECT twice(21) AS n"]);
    assert_eq!(printed, "n\n42\n");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs python3-yaml: `cargo xtask test` runs it")]
fn our_compose_file_forms_a_cluster() {
    let compose = &read("packaging/compose.yaml")[0];
    let names = ["node1", "node2", "node3"];
    let services = names.map(|name| {
        let service = &compose["services"][name];
        assert_eq!(service["hostname"], name);
        let environment = service["environment"].as_object().unwrap().iter();
        Service {
            name,
            hostname: name,
            environment: environment
                .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.replace("${BACKUP:?}", BACKUPS))))
                .collect(),
            command: service["command"].as_array().unwrap().iter().map(text).collect(),
        }
    });
    let network = composed(&services);
    let users = text(&compose["configs"]["users"]["content"])
        .replace("${ADMIN_PASSWORD:?}", "PASSWORD1")
        .replace("${APP_PASSWORD:?}", "PASSWORD2");
    names.iter().for_each(|name| mount_users(&network, name, &users));
    let mut containers = [0, 1, 2].map(|n| network.run(&services[n].container(FIRST + n as u8)));
    containers
        .iter_mut()
        .zip(FIRST..)
        .for_each(|(container, host)| network.wait_until_ready(container, host, "/readyz"));
    eventually("all three are in the cluster", || {
        members(&network) == [1, 2, 3].map(|n| (n.to_string(), format!("node{n}:4002")))
    });
    let check = text(&compose["services"]["node1"]["healthcheck"]["test"][1]);
    let (is_healthy, printed) = network.exec(&containers[0], &["sh", "-c", &check]);
    assert!(is_healthy, "{printed}");
    back_up(&network);
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs python3-yaml: `cargo xtask test` runs it")]
fn our_manifests_form_a_cluster() {
    let manifests = read("packaging/kubernetes.yaml");
    let set = manifests.iter().find(|manifest| manifest["kind"] == "StatefulSet").unwrap();
    let container = &set["spec"]["template"]["spec"]["containers"][0];
    let variable = |variable: &Value| {
        let value = variable["value"].as_str().unwrap_or("$(POD)").replace("$(NODE_ID)", "$(POD)");
        (text(&variable["name"]), value)
    };
    let set = Set {
        name: "rqlite",
        service: "rqlite",
        internal: set["spec"]["serviceName"].as_str().unwrap(),
        command: image(&container["args"].as_array().unwrap().iter().map(text).collect::<Vec<_>>()),
        environment: container["env"]
            .as_array()
            .into_iter()
            .flatten()
            .map(variable)
            .chain(variables(&[("BACKUP", BACKUPS)]))
            .collect(),
    };
    let network = Network::new();
    let users = include_str!("../../packaging/kubernetes.yaml").lines().filter(|line| line.contains("username"));
    let users: String = users.map(|line| line.trim_start_matches('#')).collect();
    (0..3).for_each(|pod| mount_users(&network, &format!("rqlite-{pod}"), &users));
    let _pods = set.form(&network);
    back_up(&network);
}
