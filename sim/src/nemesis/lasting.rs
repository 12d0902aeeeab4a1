//! Faults that don't heal. In the liveness check ([`crate::clients::progress`]), each voter outside of a healthy quorum
//! gets one such fault.

use std::time::Duration;

use crate::cluster::machine::Machine;
use crate::cluster::shared::Shared;
use crate::plan::options::Options;
use crate::random::Random;
use crate::world::net::Link;

/// Longer than any check waits.
const FOR_EVER: Duration = Duration::from_secs(1_000);

/// What is wrong with a node.
#[derive(Clone, Copy, Debug)]
pub enum LastingFault {
    Down,
    /// Its process is paused.
    Frozen,
    /// Everything that it sends to other nodes is lost.
    Mute,
    /// Everything that other nodes send to it is lost.
    Deaf,
    /// The node can open connections to other nodes, but they can't open connections to it, as behind a firewall.
    Shielded,
    /// The node's links have this round-trip time, which may be far beyond what the default flags are meant for.
    SlowLinks(Duration),
    /// Each of its fsyncs takes this long.
    SlowDisk(Duration),
    /// Its fsyncs never return.
    HungDisk,
    /// Neither do its writes, so it applies nothing either.
    FrozenFileSystem,
    /// Another program has filled its disk so far that the node refuses writes.
    FullDisk,
}

impl LastingFault {
    pub fn draw(random: &mut Random) -> Self {
        let round_trip = Duration::from_millis(random.one_of([250, 400, 600, 900, 1_200, 3_000]));
        let sync_time = Duration::from_millis(random.one_of([300, 700, 1_500, 4_000]));
        let links = Self::SlowLinks(round_trip);
        let disk = Self::SlowDisk(sync_time);
        random.one_of([
            Self::Down,
            Self::Frozen,
            Self::Mute,
            Self::Deaf,
            Self::Shielded,
            links,
            links,
            disk,
            Self::HungDisk,
            Self::FrozenFileSystem,
            Self::FullDisk,
        ])
    }

    /// Injects this fault into `machine`, one of `all`.
    pub fn begin(self, machine: &Machine, all: &[Machine], shared: &Shared) {
        let name = machine.name();
        shared.trace.line(format_args!("{name} fault for good: {self:?}"));
        let others = all.iter().map(Machine::name).filter(|other| *other != name);
        let link = |one_way| Link { one_way, ..Link::default() };
        match self {
            Self::Down => shared.keep_down(name),
            Self::Frozen => machine.gate.close_after(0),
            Self::Mute => others.for_each(|other| turmoil::partition_oneway(name, other)),
            Self::Deaf => others.for_each(|other| turmoil::partition_oneway(other, name)),
            Self::Shielded => others.for_each(|other| shared.network.set_link(other, name, link(FOR_EVER))),
            Self::SlowLinks(round_trip) => others.for_each(|other| {
                shared.network.set_link(name, other, link(round_trip / 2));
                shared.network.set_link(other, name, link(round_trip / 2));
            }),
            Self::SlowDisk(sync_time) => machine.disk.set_sync_time(sync_time),
            Self::HungDisk => machine.disk.set_sync_time(FOR_EVER),
            Self::FrozenFileSystem => {
                machine.disk.set_sync_time(FOR_EVER);
                machine.disk.slow_down("writer", FOR_EVER);
            }
            Self::FullDisk => machine.disk.set_capacity(Some(machine.disk.used() + 20_000_000)),
        }
    }

    /// Ends the lasting faults on all machines. An operation that is already hanging stays hung, so all nodes must be
    /// restarted next.
    pub fn end_all(all: &[Machine], options: &Options, shared: &Shared) {
        shared.keep_none_down();
        for machine in all {
            let name = machine.name();
            machine.disk.set_sync_time(options.sync_time(name));
            machine.disk.speed_up();
            machine.disk.set_capacity(None);
            for other in all.iter().map(Machine::name).filter(|other| *other != name) {
                turmoil::repair(name, other);
                shared.network.set_link(name, other, options.link(name, other));
            }
        }
    }
}
