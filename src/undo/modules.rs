//! How the rows of a virtual table are reverted, which depends on its module.
//!
//! Deleting and inserting rows through the module keeps later writes, but is exact only if the module shows everything
//! that it stores. Reverting the module's own tables is always exact, but later writes may depend on what they have.

use super::schema::{Object, Schema};
use rqlite_base::sql::VirtualTable;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Module {
    /// One of SQLite's full-text indexes and R-trees. Rows are reverted through the module.
    BuiltIn,
    /// sqlite-vec. Rows are reverted through the module.
    Vectors,
    /// spellfix1, which doesn't show how a word sounds. It stores each word in a row of its own, so those rows are
    /// reverted, each as a whole.
    Words,
    /// Its tables are reverted together, and only if none of them has been written to since.
    Other,
}

impl Module {
    /// Returns `None` unless `object` is a virtual table.
    pub(super) fn of(object: &Object) -> Option<Self> {
        (object.is_table() && !object.is_stored()).then(|| {
            match VirtualTable::of(&object.sql).map(|table| table.module).as_deref() {
                Some("fts3" | "fts4" | "fts5" | "geopoly" | "rtree" | "rtree_i32") => Self::BuiltIn,
                Some("vec0") => Self::Vectors,
                Some("spellfix1") => Self::Words,
                _ => Self::Other,
            }
        })
    }
}

impl Schema {
    pub(super) fn module(&self, table: &str) -> Option<Module> {
        Module::of(self.table(table)?)
    }

    /// Whether `table` is a virtual table whose rows are reverted through its module.
    pub(super) fn shows_its_data(&self, table: &str) -> bool {
        matches!(self.module(table), Some(Module::BuiltIn | Module::Vectors))
    }
}
