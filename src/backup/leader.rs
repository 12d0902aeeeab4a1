//! What full backups and the log archive share on the leader: the rounds of uploads, the name of the backups, and
//! the duties in the schedule.

pub(crate) mod pace;
pub(crate) mod prefix;
pub(crate) mod publisher;
pub(crate) mod publisher_status;
pub(crate) mod requests;
pub(crate) mod round_error;
pub(crate) mod scheduled;
