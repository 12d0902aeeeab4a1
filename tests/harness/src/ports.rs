//! Hands out ports. A node's port is unused while the node is down, and still must not go to anybody else. So each process
//! claims whole blocks of ports, by locks on files, and hands out each port once.

use std::fs::File;
use std::net::TcpListener;
use std::ops::Range;
use std::sync::Mutex;
use std::{env, process};

/// The ports are below those that the system gives to outgoing connections. If a client polls one of those while nobody
/// listens, it can connect to itself, and then the node can't listen there.
const FIRST: u16 = 10_000;
const BLOCKS: u16 = 220;
const BLOCK: u16 = 100;

struct Claims {
    /// The locks end with the process.
    locks: Vec<File>,
    unused: Range<u16>,
}

/// Returns a free address to listen on.
pub fn free_address() -> String {
    static CLAIMS: Mutex<Claims> = Mutex::new(Claims { locks: Vec::new(), unused: 0..0 });
    let mut claims = CLAIMS.lock().unwrap();
    loop {
        match claims.unused.next() {
            Some(port) if TcpListener::bind(("127.0.0.1", port)).is_ok() => return format!("127.0.0.1:{port}"),
            Some(_) => {}
            None => {
                let (lock, first) = claim().expect("no port is free");
                claims.locks.push(lock);
                claims.unused = first..first + BLOCK;
            }
        }
    }
}

/// Locks a block that nobody has, not even this process. Returns the lock and the first port.
fn claim() -> Option<(File, u16)> {
    // A process shouldn't begin with the ports that the last one has just left.
    let start = (process::id() % u32::from(BLOCKS)) as u16;
    (start..BLOCKS).chain(0..start).find_map(|block| {
        let first = FIRST + block * BLOCK;
        let path = env::temp_dir().join(format!("rqlite-ports-{first}"));
        // The file may belong to another user.
        let file = File::create_new(&path).or_else(|_| File::open(&path)).ok()?;
        file.try_lock().ok().map(|()| (file, first))
    })
}
