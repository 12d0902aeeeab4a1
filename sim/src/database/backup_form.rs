//! The formats of a backup, and how to turn each of them back into a plain SQLite database.

use std::io::Read;

use flate2::read::MultiGzDecoder;
use rqlite::world::Event;

use super::scratch::{Database, Scratch};
use crate::random::Random;

/// Format of a backup, as requested from /db/backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Binary,
    Delete,
    Vacuum,
    Sql,
}

/// All options of a backup request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Form {
    pub format: Format,
    pub is_compressed: bool,
    /// The node that is asked may answer from its own data, even if it isn't the leader.
    pub is_noleader: bool,
}

impl Format {
    pub const ALL: [Self; 4] = [Self::Binary, Self::Delete, Self::Vacuum, Self::Sql];

    /// Checks that a backup begins as this format does: as SQL text, or as a database in the right journal mode.
    fn check_start(self, bytes: &[u8]) -> Result<(), String> {
        let is_right = match self {
            Self::Sql => bytes.starts_with(b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n"),
            _ => {
                let version = if self == Self::Binary { 2 } else { 1 };
                bytes.starts_with(b"SQLite format 3\0") && bytes.get(18..20) == Some(&[version, version])
            }
        };
        if is_right {
            Ok(())
        } else {
            Err(format!("isolation: {self:?} begins with {:x?}", &bytes[..bytes.len().min(20)]))
        }
    }
}

impl Form {
    /// A binary backup without further options, as /db/backup returns by default.
    pub const PLAIN: Self = Self { format: Format::Binary, is_compressed: false, is_noleader: false };

    pub fn draw(random: &mut Random) -> Self {
        let format = random.one_of(Format::ALL);
        Self { format, is_compressed: random.chance(1, 3), is_noleader: random.chance(1, 4) }
    }

    /// Path and query of the request.
    pub fn path(self) -> String {
        let mut path = String::from("/db/backup?");
        path += match self.format {
            Format::Binary => "fmt=binary",
            Format::Delete => "fmt=delete",
            Format::Vacuum => "vacuum",
            Format::Sql => "fmt=sql",
        };
        if self.is_compressed {
            path += "&compress";
        }
        if self.is_noleader {
            path += "&noleader";
        }
        path
    }

    /// Returns the events in [`crate::reached`] that a backup of this form counts as.
    pub fn events(self) -> Vec<Event> {
        let mut events = vec![match self.format {
            Format::Binary => Event::BinaryBackup,
            Format::Delete => Event::DeleteModeBackup,
            Format::Vacuum => Event::VacuumBackup,
            Format::Sql => Event::SqlBackup,
        }];
        events.extend(self.is_compressed.then_some(Event::CompressedBackup));
        events.extend(self.is_noleader.then_some(Event::NoLeaderBackup));
        events
    }

    /// Whether the backup keeps all rowids. VACUUM and SQL text keep them only in tables that have an INTEGER PRIMARY
    /// KEY.
    pub fn keeps_rowids(self) -> bool {
        matches!(self.format, Format::Binary | Format::Delete)
    }

    /// Turns a complete backup of this form back into a database. Fails if `bytes` isn't such a backup.
    pub fn restore(self, scratch: &Scratch, bytes: &[u8]) -> Result<Database, String> {
        let mut plain = Vec::new();
        if self.is_compressed {
            let unpacked = MultiGzDecoder::new(bytes).read_to_end(&mut plain);
            unpacked.map_err(|error| format!("isolation: a compressed backup can't be unpacked: {error}"))?;
        }
        let bytes = if self.is_compressed { &plain } else { bytes };
        let unreadable = |error: rusqlite::Error| format!("isolation: a backup can't be read: {error}");
        self.format.check_start(bytes)?;
        if self.format != Format::Sql {
            return scratch.open(bytes).map_err(unreadable);
        }
        let text = std::str::from_utf8(bytes).map_err(|error| format!("isolation: a dump isn't UTF-8: {error}"))?;
        let database = scratch.open(b"").map_err(unreadable)?;
        database.connection.execute_batch(text).map_err(|error| format!("isolation: a dump doesn't run: {error}"))?;
        if !database.connection.is_autocommit() {
            return Err("isolation: a dump doesn't end its transaction".into());
        }
        // Reopen the database, because the connection that has run the dump doesn't know its virtual tables yet.
        scratch.open(&database.into_bytes()).map_err(unreadable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_backup_is_found() {
        rqlite::db::setup::initialize(std::path::Path::new("/nowhere"));
        let scratch = Scratch::new();
        let database = scratch.open(b"").unwrap();
        database.connection.execute_batch("PRAGMA journal_mode=WAL; CREATE TABLE t(a)").unwrap();
        let file = database.into_bytes();
        let dump = b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE t(a);\nCOMMIT;\n";
        let text = Form { format: Format::Sql, ..Form::PLAIN };
        let check = |form: Form, bytes: &[u8]| form.restore(&scratch, bytes).map(drop);

        assert_eq!(check(Form::PLAIN, &file), Ok(()));
        assert_eq!(check(text, dump), Ok(()));
        // These two dumps imitate an error near the end of the backup: the server has either ignored the error and
        // stopped early, or written the error message into the body.
        assert!(check(text, &dump[..dump.len() - 8]).is_err());
        assert!(check(text, &[dump.as_slice(), b"disk I/O error"].concat()).is_err());
        assert!(check(Form { format: Format::Delete, ..Form::PLAIN }, &file).is_err());
        assert!(check(Form { is_compressed: true, ..Form::PLAIN }, &file).is_err());
    }
}
