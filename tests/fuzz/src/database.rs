//! Fuzzes the check of the database files that clients load.

use std::sync::Once;

use rqlite::db::{check, main_file, setup};
use rqlite::world::os;

use crate::directory;

pub fn run(bytes: &[u8]) {
    static SQLITE: Once = Once::new();
    SQLITE.call_once(|| setup::initialize(&std::env::temp_dir()));
    let disk = os::world().disk;
    let path = directory::file("database", bytes);
    if check::check(&*disk, &path).is_ok() {
        check::prepare(&*disk, &path).expect("a checked file can become the database");
        main_file::identity_of_closed(&*disk, &path).expect("the file is there");
    }
}
