//! Fuzzes the parsers of the files that an operator writes: automatic backups, users, certificates and `peers.json`.

use rqlite::auth::users::Users;
use rqlite::backup::config;
use rqlite::store::recovery;
use rqlite::trust::{Identity, certificates, client, common_names};
use rqlite::world::os;

use crate::directory;

pub fn run(bytes: &[u8]) {
    let path = directory::file("configuration", bytes);
    let world = os::world();
    let _ = config::backup(&world, &path);
    let _ = config::restore(&world, &path);
    let _ = Users::parse(bytes, &Default::default());
    let _ = recovery::parse(bytes);
    if let Ok(certificates) = certificates(bytes) {
        certificates.iter().for_each(|certificate| drop(common_names(certificate)));
        let _ = client(certificates, false, Identity::parse(bytes, bytes).ok());
    }
}
