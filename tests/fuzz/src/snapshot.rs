//! Fuzzes the parsers of the replicated state that comes with a snapshot, and of the file `db.state`.

use rqlite::db::state;
use rqlite::raft::applied::Applied;
use rqlite::world::os;

use crate::directory;

pub fn run(bytes: &[u8]) {
    if let Ok(applied) = Applied::decode(bytes) {
        let encoded = applied.encode();
        assert_eq!(Applied::decode(&encoded).expect("it was just encoded").encode(), encoded);
    }
    // Add a valid header, because otherwise the content would be rejected before it is parsed.
    let header = [&b"rqstate\n"[..], &1u32.to_le_bytes(), &crc32c::crc32c(bytes).to_le_bytes()].concat();
    let path = directory::file("db.state", &[&header, bytes].concat());
    let _ = state::read(&*os::world().disk, &path);
}
