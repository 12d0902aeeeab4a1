//! Everything that a node uses outside its own memory.
//!
//! The server reaches the outside only through these traits. In production, the operating system implements them
//! (`rqlite_os`). The simulation implements them with turmoil's network, a paused clock, a faulty disk and a seed.
//! There is no `cfg(sim)`: both run the same server code.
//!
//! ```text
//!   node, http, store, raft, db ──► World { clock, net, disk, entropy, lanes, host, chaos } ──► os | sim
//! ```
//!
//! For monotonic time and timers the server uses tokio, whose clock the simulation pauses. Tasks start only through
//! [`spawn`].

pub mod chaos;
pub mod clock;
pub mod disk;
pub mod entropy;
pub mod event;
pub mod host;
pub mod lanes;
pub mod net;
pub mod panics;
pub mod runtime;
pub mod stack;

use std::sync::Arc;

pub use crate::unix_time::UnixTime;
pub use chaos::{Chaos, LeaseTerm, Look, Origin};
pub use clock::Clock;
pub use disk::{Disk, File, Open, Stat};
pub use entropy::Entropy;
pub use event::Event;
pub use host::Host;
pub use lanes::{Lane, Lanes};
pub use net::{Listener, Net, Stream};
pub use runtime::spawn;

/// What one node uses outside its own memory. Cloning is cheap.
#[derive(Clone)]
pub struct World {
    pub clock: Arc<dyn Clock>,
    pub net: Arc<dyn Net>,
    pub disk: Arc<dyn Disk>,
    pub entropy: Arc<dyn Entropy>,
    pub lanes: Arc<dyn Lanes>,
    pub host: Arc<dyn Host>,
    pub chaos: Arc<dyn Chaos>,
}
