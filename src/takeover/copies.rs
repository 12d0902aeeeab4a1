//! Compares the voters' copies of the database.
//!
//! rqlite runs each statement on each node, so its nodes can drift apart, for example through a default with
//! `random()`. Each voter rebuilds its own copy, and tells the others a checksum of each table.

use std::collections::BTreeMap;

use super::differences::list;
use rqlite_db::rqlite::Contents;

/// Maximum number of tables that get a checksum of their own in a hello. All further tables share one more checksum.
const TABLES_MAX: usize = 1500;

/// The name under which the tables beyond [`TABLES_MAX`] are reported.
const OTHERS: &str = "further tables";

/// What a voter tells the other nodes about its copy of the database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Report {
    /// The voter has no checksums, and won't compute any.
    #[default]
    Unknown,
    /// The voter will rebuild its copy as soon as the takeover can proceed.
    Pending,
    /// The cluster should continue with this voter's copy, but an operator first has to choose its source with
    /// `-takeover-from`.
    Undecided,
    /// One number for each table: the checksum of the table's name in the upper half, and the checksum of its content
    /// in the lower half. The names themselves aren't sent, because anybody can ask for a hello.
    Tables(Vec<u64>),
}

/// A summary of this node's own copy. Maps the checksum of each table's name to the name and the checksum of the
/// content.
pub struct Copy(BTreeMap<u32, (String, u32)>);

impl Copy {
    pub fn of(contents: &Contents) -> Self {
        let mut tables = BTreeMap::<u32, (String, u32)>::new();
        for (n, (name, checksum)) in contents.checksums().enumerate() {
            let name = if n < TABLES_MAX { name } else { OTHERS };
            let (_, sum) = tables.entry(crc32c::crc32c(name.as_bytes())).or_insert_with(|| (name.into(), 0));
            *sum = crc32c::crc32c_append(*sum, &checksum.to_le_bytes());
        }
        Self(tables)
    }

    /// Returns one checksum of all tables.
    pub fn checksum(&self) -> u32 {
        self.numbers().fold(0, |sum, number| crc32c::crc32c_append(sum, &number.to_le_bytes()))
    }

    pub(crate) fn report(&self) -> Report {
        Report::Tables(self.numbers().collect())
    }

    fn numbers(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|(name, (_, content))| u64::from(*name) << 32 | u64::from(*content))
    }

    /// Lists the tables that differ between this copy and another node's, given that node's report `theirs`. Returns
    /// `None` if no table differs.
    pub(crate) fn differences(&self, theirs: &[u64]) -> Option<String> {
        let theirs: BTreeMap<u32, u32> = theirs.iter().map(|number| ((number >> 32) as u32, *number as u32)).collect();
        let differing = self.0.iter().filter(|(name, (_, content))| theirs.get(name) != Some(content));
        let mut names: Vec<_> = differing.map(|(_, (name, _))| name.clone()).collect();
        names.sort();
        match theirs.keys().filter(|name| !self.0.contains_key(name)).count() {
            0 => {}
            count => names.push(format!("{count} that only that node has")),
        }
        (!names.is_empty()).then(|| list(names, ", "))
    }
}
