//! A standby (`-follow`) keeps its database up to date from the log archive, until it is promoted. It only reads the
//! object store. `docs/design/standby.md` has the reasons.
//!
//! | file | what it does |
//! |---|---|
//! | [`follower`] | installs base backups, and applies segments |
//! | [`survey`], [`route`] | decide which timeline they come from |
//! | [`sightings`] | keeps a wrong clock from stretching the delay |
//! | [`heartbeat`] | watches production's signs of life |
//! | [`report`] | says how far behind the standby is |
//! | [`promotion`] | makes it production |

mod context;
mod follower;
mod heartbeat;
mod promotion;
mod report;
mod route;
mod sightings;
mod survey;

pub use context::{Settings, Standby};
pub use promotion::{Promoted, Refusal};
pub use report::{Production, Report};
