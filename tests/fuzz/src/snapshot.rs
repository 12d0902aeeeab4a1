//! The replicated state that comes with a snapshot, and the file `db.state`.

use rqlite::db::state;
use rqlite::raft::applied::Applied;
use rqlite::world::os;

use crate::directory;

pub fn run(bytes: &[u8]) {
    if let Ok(applied) = Applied::decode(bytes) {
        let encoded = applied.encode();
        assert_eq!(Applied::decode(&encoded).expect("it was just encoded").encode(), encoded);
    }
    // The header is valid, so that the content is parsed.
    let header = [&b"rqstate\n"[..], &1u32.to_le_bytes(), &crc32c::crc32c(bytes).to_le_bytes()].concat();
    let path = directory::file("db.state", &[&header, bytes].concat());
    let _ = state::read(&*os::world().disk, &path);
}
