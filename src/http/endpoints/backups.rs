//! The endpoints that move whole databases or tables in and out, and that control automatic backups.

pub(crate) mod auto_backup;
pub(crate) mod backup;
pub(crate) mod boot;
pub(crate) mod load;
pub(crate) mod overview;
pub(crate) mod recovery_points;
pub(crate) mod table;
