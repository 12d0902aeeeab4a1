//! Fuzzes the readers of rqlite's data directory. An input that begins with `{` is used as the `meta.json` of a
//! snapshot, and any other input as `raft.db`.

use rqlite::takeover::survey::Survey;
use rqlite::world::os;

use crate::directory;

pub fn run(bytes: &[u8]) {
    let log = if bytes.starts_with(b"{") {
        for name in ["meta.json", "data.db", "data.db.crc32"] {
            directory::file(&format!("snapshot/wsnapshots/2-3-4/{name}"), bytes);
        }
        directory::file("snapshot/raft.db", include_bytes!("../../../fixtures/fuzz/takeover/raft.db"))
    } else {
        directory::file("log/raft.db", bytes)
    };
    if let Ok(survey) = Survey::read(&*os::world().disk, log.parent().expect("a file has a directory")) {
        assert!(survey.writes <= survey.position.index && survey.members.iter().any(|member| member.is_voter));
    }
}
