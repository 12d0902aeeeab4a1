//! A run fails if it has too few writes. But a run must not fail that way only because its own faults leave no time for
//! writes.

use sim::plan::cluster::Cluster;
use sim::plan::faults::Fault;
use sim::plan::options::Options;
use sim::plan::workload::WRITES;
use sim::run::{self, Manner};

use crate::harness::for_each_seed;

#[test]
fn a_cluster_that_is_always_down_gets_time_for_writes() {
    for_each_seed("0..1", |seed| {
        let mut options = Options {
            clients: 3,
            workload: WRITES,
            faults: vec![(Fault::Kill, 1)],
            fault_gap_ms: (200, 700),
            disk_bytes: None,
            cluster: Cluster { voters: 2, operator_gap_ms: (60_000, 60_001), ..Cluster::default() },
            delivers_changes: false,
            storage: None,
            ..Options::plain(seed)
        };
        options.node.flags = &["-raft-heartbeat-timeout=3s", "-raft-election-timeout=4s"];
        let report = run::run(&options, &Manner { trace: None, is_seeded: true }).unwrap();
        assert_eq!(report.failure, None);
        assert!(report.simulated.as_secs() > 2 * options.seconds, "there were enough writes in spite of the faults");
    });
}
