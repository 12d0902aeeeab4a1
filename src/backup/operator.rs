//! What an operator can ask of the backups, and what they report.

pub mod named_points;
pub(crate) mod on_demand;
pub mod overview;
pub(crate) mod promotion;
pub mod settings_test;
pub(crate) mod status;
