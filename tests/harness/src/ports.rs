//! Hands out ports. A node's port is unused while the node is down, but must not be given to anybody else in that time.
//! Each process therefore claims whole blocks of ports, by locking files, and hands out each port only once.

use std::fs::File;
use std::net::TcpListener;
use std::ops::Range;
use std::sync::Mutex;
use std::{env, process};

/// The ports are below the ephemeral range, from which the system assigns ports to outgoing connections. If a client
/// polls an ephemeral port while nobody listens there, it can connect to itself, and the node then can't listen on that
/// port.
const FIRST: u16 = 10_000;
const BLOCKS: u16 = 220;
const BLOCK: u16 = 100;

struct Claims {
    /// The locks are held until the process ends.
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

/// Locks a block that no process has claimed, including this process. Returns the lock and the block's first port.
fn claim() -> Option<(File, u16)> {
    // Start at a block that depends on the process id, so that a new process doesn't reuse the ports that the previous
    // process has just released.
    let start = (process::id() % u32::from(BLOCKS)) as u16;
    (start..BLOCKS).chain(0..start).find_map(|block| {
        let first = FIRST + block * BLOCK;
        let path = env::temp_dir().join(format!("rqlite-ports-{first}"));
        // The file may already exist and belong to another user. It is then opened read-only, which is enough to lock
        // it.
        let file = File::create_new(&path).or_else(|_| File::open(&path)).ok()?;
        file.try_lock().ok().map(|()| (file, first))
    })
}
