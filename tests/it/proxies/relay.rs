//! The network between a proxy and a node. It forwards bytes unchanged, but a test can stall long responses, or drop a
//! response.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;

use harness::node::{Node, free_address};
use harness::wait::eventually;

/// Number of bytes after which a connection stalls.
const STALL_AFTER: usize = 300_000;

pub struct Relay {
    pub address: String,
    state: Arc<Traffic>,
}

#[derive(Default)]
struct Traffic {
    is_stalling: AtomicBool,
    stalled: AtomicUsize,
    loses_answer: AtomicBool,
}

impl Relay {
    pub fn start(node: &Node) -> Self {
        let relay = Self { address: free_address(), state: Arc::default() };
        let listener = TcpListener::bind(&relay.address).unwrap();
        let node = format!("127.0.0.1:{}", node.port());
        let state = relay.state.clone();
        thread::spawn(move || {
            for proxy in listener.incoming().flatten() {
                let Ok(node) = TcpStream::connect(&node) else { continue };
                let from_proxy = proxy.try_clone().unwrap();
                let to_node = node.try_clone().unwrap();
                thread::spawn(move || {
                    let _ = io::copy(&mut &from_proxy, &mut &to_node);
                    let _ = to_node.shutdown(Shutdown::Write);
                });
                let state = state.clone();
                thread::spawn(move || {
                    let _ = state.pass_responses(&node, &proxy);
                    let _ = proxy.shutdown(Shutdown::Write);
                });
            }
        });
        relay
    }

    /// Makes long responses stall midway, until [`Relay::resume`].
    pub fn stall(&self) {
        self.state.is_stalling.store(true, SeqCst);
    }

    /// Returns the number of responses that have had to wait.
    pub fn stalled(&self) -> usize {
        self.state.stalled.load(SeqCst)
    }

    pub fn resume(&self) {
        self.state.is_stalling.store(false, SeqCst);
    }

    /// Drops the node's answer to the next write, and closes that connection.
    pub fn lose_next_write_answer(&self) {
        self.state.loses_answer.store(true, SeqCst);
    }
}

impl Traffic {
    fn pass_responses(&self, mut node: &TcpStream, mut proxy: &TcpStream) -> io::Result<()> {
        let mut buffer = vec![0; 64 << 10];
        let mut passed = 0;
        loop {
            let length = node.read(&mut buffer)?;
            let bytes = &buffer[..length];
            let is_write = memchr::memmem::find(bytes, b"rows_affected").is_some();
            if bytes.is_empty() || (is_write && self.loses_answer.swap(false, SeqCst)) {
                return Ok(());
            }
            proxy.write_all(bytes)?;
            passed += length;
            if passed > STALL_AFTER && self.is_stalling.load(SeqCst) {
                self.stalled.fetch_add(1, SeqCst);
                eventually("the relay is resumed", || !self.is_stalling.load(SeqCst));
            }
        }
    }
}
