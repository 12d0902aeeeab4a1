//! Fuzzes the opening of the log, with a segment that has well-formed records in any order, followed by garbage.

use std::sync::LazyLock;
use std::{fs, path::Path};

use arbitrary::{Arbitrary, Unstructured};
use rqlite::raft::log::record::{self, Head, Kind};
use rqlite::raft::log::segment::{self, HEADER, Header};
use rqlite::raft::log::{Log, Options};
use rqlite::world::{World, os, runtime};
use tokio::runtime::{Builder, Runtime};

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_all().build().expect("a runtime"));

/// Small sizes, so that a few records fill several segments.
fn options() -> Options {
    Options { segment_bytes: 4 << 10, cache_bytes: 256, chunk_bytes: 256, pending_bytes: 1 << 20, ..Options::default() }
}

#[derive(Arbitrary, Debug)]
struct Content {
    records: Vec<Record>,
    rubbish: Vec<u8>,
}

#[derive(Arbitrary, Debug)]
struct Record {
    kind: u8,
    /// The difference between the record's index and the index that should come next.
    skips: i8,
    term: u8,
    floor: u8,
    breaks_chain: bool,
    payload: Vec<u8>,
}

pub fn run(bytes: &[u8]) {
    let Ok(content) = Content::arbitrary(&mut Unstructured::new(bytes)) else { return };
    let directory = tempfile::tempdir().expect("there is space for a directory");
    let world = os::world();
    RUNTIME.block_on(runtime::scope(1, async {
        // Create a new log, and then replace its only segment by the input.
        drop(open(&world, directory.path()).expect("an empty log opens"));
        for segment in fs::read_dir(directory.path().join("log")).expect("the log has a directory") {
            let path = segment.expect("readable").path();
            let name = path.file_name().and_then(|name| name.to_str()).expect("the name is ASCII");
            fs::write(&path, encode(&content, segment::parse_name(name).expect("a segment"))).expect("there is space");
        }
        let Ok(log) = open(&world, directory.path()) else { return };
        let last = log.last();
        for index in 0..=last.map_or(0, |last| last.index) {
            let _ = log.entry(index).await;
        }
        drop(log);
        let again = open(&world, directory.path()).expect("a repaired log opens");
        assert_eq!(again.last(), last);
    }));
}

fn open(world: &World, directory: &Path) -> Result<Log, String> {
    Log::open(world, directory, options(), |_| {}).map_err(|error| error.to_string())
}

fn encode(content: &Content, first: u64) -> Vec<u8> {
    let (header, sealed) = Header { first, before: None, chain: 0, salt: 1 }.encode();
    let mut bytes = header.to_vec();
    let mut prev = sealed.crc;
    let mut next = first;
    for Record { kind, skips, term, floor, breaks_chain, payload } in &content.records {
        let kind = [Kind::Blank, Kind::Normal, Kind::Membership, Kind::Committed][usize::from(kind % 4)];
        let index = next.wrapping_add_signed((*skips).into());
        let prev_of_this = if *breaks_chain { 0 } else { prev };
        let term = u64::from(*term);
        let floor_next = u64::from(*floor);
        let length = payload.len() as u32;
        let head = Head { kind, index, term, durable_next: floor_next, prev: prev_of_this, length };
        let (encoded, crc) = record::encode(&head, payload, sealed.seed, bytes.len() as u64);
        bytes.extend_from_slice(&encoded);
        bytes.extend_from_slice(payload);
        bytes.resize(bytes.len().next_multiple_of(record::ALIGN), 0);
        prev = crc;
        next = index.wrapping_add((kind != Kind::Committed).into());
    }
    bytes.extend_from_slice(&content.rubbish);
    bytes.resize(bytes.len().max(HEADER + options().segment_bytes as usize), 0);
    bytes
}
