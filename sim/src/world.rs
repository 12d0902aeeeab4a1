//! The simulated implementation of `rqlite::world`. The module comment of each file describes how that part fails.
//! [`trace`] records what happens, and [`libc`] intercepts calls that bypass the `World`.

pub mod chaos;
pub mod clock;
pub mod disk;
pub mod entropy;
pub mod gate;
pub mod lanes;
pub mod libc;
pub mod log;
pub mod net;
pub mod share;
pub mod trace;
pub mod vfs;
