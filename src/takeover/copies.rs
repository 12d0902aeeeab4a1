//! Compares the voters' copies of the database.
//!
//! rqlite runs each statement on each node, so its nodes can drift apart, for example through a default with `random()`. Each voter
//! rebuilds its own copy, and tells the others a checksum of each table.

use std::collections::BTreeMap;

use super::differences::list;
use rqlite_storage::db::rqlite::Contents;

/// A hello has room for this many tables. The last checksum covers all others too.
const TABLES_MAX: usize = 1500;

/// The name under which these are reported.
const OTHERS: &str = "further tables";

/// What a voter can say about its copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Report {
    /// It has nothing to say, and won't.
    #[default]
    Unknown,
    /// It will rebuild its copy as soon as the takeover can go on.
    Pending,
    /// The cluster is to go on with its copy, but an operator has to choose what that is.
    Undecided,
    /// A number for each table, with the checksum of its name in the upper half, and that of its content in the lower one. Anybody can
    /// ask for a hello, so it doesn't have the names themselves.
    Tables(Vec<u64>),
}

/// This node's own copy.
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

    /// Names the tables in which another copy differs, of which `theirs` is the report. Returns `None` if there are none.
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
