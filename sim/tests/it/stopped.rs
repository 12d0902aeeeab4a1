//! Processes that end, in order or not: what becomes of queued writes, and of changes that aren't delivered yet.

use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use hyper::Method;
use rqlite::world::Disk;
use sim::clients::http::Client;
use sim::cluster::machine::{HTTP_PORT, Machine};
use sim::cluster::shared::Shared;
use sim::plan::cluster::{self, Cluster};
use sim::plan::options::Options;
use sim::world::clock;
use sim::world::disk::{Counted, Error, Failure};
use sim::world::trace::Trace;
use tokio::time::sleep;

use super::pair::{PATIENCE, WAY, get, hand_over, rows, until};

const CREATE: &str = r#"["CREATE TABLE IF NOT EXISTS t(a)"]"#;
const INSERT: &str = r#"["INSERT INTO t VALUES('recorded')"]"#;

/// The batch is committed, but the leader hasn't applied it yet. Then the leader is killed, or its Raft stops because
/// its disk fails.
#[test]
fn a_queued_write_is_not_sent_again_if_its_leader_ends() {
    run([&[]; 3], async |[mut n1, mut n2, _]| {
        until(&mut n1.client, Method::POST, "/db/execute", CREATE).await;
        for (count, error) in (1..).zip([None, Some(Error::Io), Some(Error::NoSpace)]) {
            hand_over(&mut n1.client, "n1").await;
            until(&mut n2.client, Method::POST, "/db/execute?queue&wait", CREATE).await;
            n1.machine.disk.hold_up("writer", Duration::from_secs(1));
            let queued = n2.client.call(Method::POST, "/db/execute?queue&wait&timeout=20s", INSERT.into(), PATIENCE);
            let (queued, ()) = tokio::join!(queued, async {
                sleep(Duration::from_millis(500)).await;
                let Some(error) = error else { return n1.kill().await };
                n1.machine.disk.arm(Failure { counted: Counted::Writes, path: "-wal".into(), after: 0, error });
            });
            n1.kill().await;
            n1.start().await;
            until(&mut n2.client, Method::POST, "/db/execute?queue&wait", "[]").await;
            assert_eq!(rows(&mut n2.client).await, count, "{error:?}");
            assert_eq!(queued.unwrap().status, 500, "{error:?}");
        }
    });
}

/// The node knows no leader when it is asked to stop, but hears from one half a second later.
#[test]
fn a_node_that_stops_waits_for_a_leader_to_write_its_queue() {
    run([&[]; 3], async |[mut n1, mut n2, _]| {
        until(&mut n2.client, Method::POST, "/db/execute", CREATE).await;
        hand_over(&mut n1.client, "n1").await;
        ["n1", "n3"].into_iter().for_each(|node| turmoil::hold(node, "n2"));
        sleep(Duration::from_secs(3)).await;
        for (path, status) in [("/db/execute?queue", 503), ("/db/execute?queue&noleader", 200)] {
            assert_eq!(n2.client.call(Method::POST, path, INSERT.into(), PATIENCE).await.unwrap().status, status);
        }
        n2.machine.ask_to_stop();
        sleep(Duration::from_millis(500)).await;
        ["n1", "n3"].into_iter().for_each(|node| turmoil::release(node, "n2"));
        while !n2.machine.has_ended() {
            sleep(WAY).await;
        }
        n2.kill().await;
        assert_eq!(rows(&mut n1.client).await, 1);
    });
}

/// Only `n1` would deliver changes, and nobody listens at its endpoint. After their restart, the others can't know
/// which flags `n1` has.
#[test]
fn changes_are_kept_for_a_voter_that_is_down() {
    run([&["-cdc-config=http://n1:9/changes"], &[], &[]], async |[mut n1, mut n2, mut n3]| {
        hand_over(&mut n1.client, "n1").await;
        while get(&mut n1.client, "/status?key=store.cdc.enabled").await != true {}
        for sql in [CREATE, INSERT] {
            until(&mut n1.client, Method::POST, "/db/execute", sql).await;
        }
        n1.kill().await;
        for is_restarted in [false, true] {
            if is_restarted {
                tokio::join!(n2.kill(), n3.kill());
                tokio::join!(n2.start(), n3.start());
            }
            assert_eq!(rows(&mut n2.client).await, 1);
            sleep(Duration::from_secs(5)).await;
            for node in [&mut n2, &mut n3] {
                let is_enabled = get(&mut node.client, "/status?key=store.cdc.enabled").await;
                assert_eq!(is_enabled, true, "restarted: {is_restarted}");
                let (disk, directory) = (&node.machine.disk, Path::new("/data/cdc"));
                let kept = disk.list(directory).unwrap().into_iter();
                let kept: Vec<u8> = kept.filter_map(|name| disk.content(&directory.join(name))).flatten().collect();
                assert!(String::from_utf8_lossy(&kept).contains("recorded"), "restarted: {is_restarted}");
            }
        }
    });
}

/// A voter, and a client of it.
struct Node {
    client: Client,
    machine: Machine,
    orders: mpsc::Sender<(Order, Machine)>,
}

/// What can only be done between two steps of the simulation.
enum Order {
    Kill,
    Start,
}

impl Node {
    async fn kill(&self) {
        self.order(Order::Kill).await;
    }

    async fn start(&self) {
        self.order(Order::Start).await;
    }

    async fn order(&self, order: Order) {
        self.orders.send((order, self.machine.clone())).expect("the simulation runs");
        sleep(WAY).await;
    }
}

/// Runs `n1` to `n3`, each with its own `flags`, until `test` is done. As in [`super::pair`], the run gets a process of
/// its own.
fn run<F: Future<Output = ()> + 'static>(
    flags: [&'static [&'static str]; 3],
    test: impl FnOnce([Node; 3]) -> F + 'static,
) {
    const ALONE: &str = "SIM_TEST_ALONE";
    if std::env::var_os(ALONE).is_some() {
        return run_here(flags, test);
    }
    let closure = std::any::type_name_of_val(&test);
    let name = closure.split_once("::").and_then(|(_, path)| path.split("::{{").next()).expect("a test is in a module");
    let this = std::env::current_exe().expect("the path of this program is known");
    let output = Command::new(this).args(["--exact", name]).env(ALONE, "1").output().expect("it starts again");
    let [said, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success() && said.contains("1 passed"), "{said}\n{errors}");
}

fn run_here<F: Future<Output = ()> + 'static>(
    flags: [&'static [&'static str]; 3],
    test: impl FnOnce([Node; 3]) -> F + 'static,
) {
    let cluster = Cluster { voters: 3, ..Cluster::default() };
    let options =
        Options { cluster, lane_longest_ms: 0, disk_bytes: None, delivers_changes: false, ..Options::draw(1) };
    sim::world::libc::enter(options.seed);
    rqlite::db::engine::initialize(Path::new("/nowhere"));
    let shared = Shared::new(Trace::silent(), 1);
    let mut sim = turmoil::Builder::new()
        .simulation_duration(Duration::from_secs(100))
        .min_message_latency(WAY)
        .max_message_latency(WAY)
        .rng_seed(options.seed)
        .build();
    let (orders, ordered) = mpsc::channel();
    let nodes = [0, 1, 2].map(|at| {
        let name = format!("n{}", at + 1);
        let options = Options { node: cluster::Node { flags: flags[at], ..options.node }, ..options.clone() };
        let machine = Machine::new(&name, &options, &shared, true);
        let client = Client::new("client", &[format!("{name}:{HTTP_PORT}")], &shared.network, shared.trace.clone());
        let node = Node { client, machine: machine.clone(), orders: orders.clone() };
        sim.host(name, move || machine.clone().run_node());
        node
    });
    sim.client("client", async move {
        rqlite::world::runtime::scope(1, test(nodes)).await;
        Ok(())
    });
    while !sim.step().unwrap() {
        clock::publish(sim.elapsed());
        for (order, machine) in ordered.try_iter() {
            match order {
                Order::Kill => {
                    // No destructor may write.
                    machine.disk.cut();
                    sim.crash(machine.name());
                    machine.disk.kill();
                }
                Order::Start => {
                    machine.begin();
                    sim.bounce(machine.name());
                }
            }
        }
    }
}
