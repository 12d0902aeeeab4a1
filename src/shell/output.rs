//! How results and messages are shown.

pub(crate) mod cell;
pub(crate) mod explain;
pub(crate) mod file;
pub(crate) mod formulas;
pub(crate) mod measure;
pub(crate) mod render;
pub(crate) mod tree;
