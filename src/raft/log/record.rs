//! Format of one record in a segment. A record holds an entry or a saved commit index.
//!
//! ```text
//!   0 mark u32 │ 4 crc u32 │ 8 prev u32 │ 12 length u32 │ 16 index u64 │ 24 term u64 │ 32 durable_next u64 │
//!   40 kind u32 │ 44 zero │ 48 payload │ zeros up to 8 bytes
//! ```
//!
//! Numbers are little-endian. `crc` is the CRC32C of all bytes after that field. It is seeded with the segment's
//! header, which holds a random salt, and with the record's offset. Each record can therefore be verified by itself,
//! even if earlier records are damaged. And a copy of a record at another offset is never mistaken for a record. Such a
//! copy can come from a client's blob that holds a piece of a log file, or from a faulty disk that writes to the wrong
//! place.
//!
//! `prev` is the CRC of the previous record, which links the records into a chain. A stale record that is left behind a
//! newer record doesn't continue the chain. It is therefore not mistaken for the next record, even if it starts at the
//! right offset.

use rqlite_db::command::BODY_MAX;
use rqlite_peer::connection::FRAME_MAX;

/// Bytes before the payload.
pub(crate) const HEAD: usize = 48;

/// Records start at multiples of this many bytes, so that a search for records has fewer offsets to try.
pub const ALIGN: usize = 8;

/// Largest payload in bytes. A segment must stay below 4 GiB, since offsets in it are kept as `u32`.
pub(crate) const PAYLOAD_MAX: usize = 1 << 30;

// An entry holds the statements of a request. The encoded statements can be larger than the request's body, but the
// memory limit (`src/http/middleware/memory.rs`) keeps them below twice the size of the largest body.
const _: () = assert!(2 * BODY_MAX <= PAYLOAD_MAX);

// Each entry has to fit into a message to the other nodes.
const _: () = assert!(PAYLOAD_MAX < FRAME_MAX);

const MARK: u32 = u32::from_le_bytes(*b"rqRL");

/// What a record holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Blank = 1,
    /// The payload is the command's bytes as they were proposed.
    Normal = 2,
    /// The payload is a protobuf `Membership`.
    Membership = 3,
    /// Not an entry, but a saved commit index, which `index` and `term` name. There is no payload.
    Committed = 4,
}

/// The fields of a record, without its payload and its own CRC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    pub kind: Kind,
    pub index: u64,
    pub term: u64,
    /// The index after the last entry that was durable when this record's batch was written. After a crash, this value
    /// proves that the entries before that index had reached the disk.
    pub durable_next: u64,
    /// CRC of the previous record, or of the segment's header if this is the first record.
    pub prev: u32,
    /// Payload bytes.
    pub length: u32,
}

/// A record found in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Found {
    pub head: Head,
    pub crc: u32,
}

impl Found {
    /// Bytes that the record takes in the segment.
    pub(crate) fn size(&self) -> usize {
        size(self.head.length as usize)
    }
}

/// Bytes that a record with `payload` bytes takes.
pub(crate) fn size(payload: usize) -> usize {
    (HEAD + payload).next_multiple_of(ALIGN)
}

/// Returns the bytes before the payload, and the record's CRC. `seed` is the segment's seed, and `offset` is the
/// record's offset in the segment.
pub fn encode(head: &Head, payload: &[u8], seed: u32, offset: u64) -> ([u8; HEAD], u32) {
    let mut bytes = [0; HEAD];
    bytes[0..4].copy_from_slice(&MARK.to_le_bytes());
    bytes[8..12].copy_from_slice(&head.prev.to_le_bytes());
    bytes[12..16].copy_from_slice(&head.length.to_le_bytes());
    bytes[16..24].copy_from_slice(&head.index.to_le_bytes());
    bytes[24..32].copy_from_slice(&head.term.to_le_bytes());
    bytes[32..40].copy_from_slice(&head.durable_next.to_le_bytes());
    bytes[40..44].copy_from_slice(&(head.kind as u32).to_le_bytes());
    let crc = crc(&bytes, payload, seed, offset);
    bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    (bytes, crc)
}

/// Reads the record at the start of `bytes`, which lie at `offset` in the segment; `None` if there is no complete and
/// valid record.
pub(crate) fn decode(bytes: &[u8], seed: u32, offset: u64) -> Option<Found> {
    let head = peek(bytes)?;
    let (encoded, rest) = bytes.split_first_chunk::<HEAD>()?;
    let payload = rest.get(..head.length as usize)?;
    let crc = crc(encoded, payload, seed, offset);
    (crc == u32_at(encoded, 4)).then_some(Found { head, crc })
}

/// Reads the head of a record without verifying the checksum, so the payload needn't be complete.
pub(crate) fn peek(bytes: &[u8]) -> Option<Head> {
    let head = bytes.first_chunk::<HEAD>()?;
    if u32_at(head, 0) != MARK || u32_at(head, 44) != 0 {
        return None;
    }
    let kind = match u32_at(head, 40) {
        1 => Kind::Blank,
        2 => Kind::Normal,
        3 => Kind::Membership,
        4 => Kind::Committed,
        _ => return None,
    };
    let index = u64_at(head, 16);
    let term = u64_at(head, 24);
    let floor_next = u64_at(head, 32);
    Some(Head { kind, index, term, durable_next: floor_next, prev: u32_at(head, 8), length: u32_at(head, 12) })
}

/// Where the payload of `found` lies within the record's bytes.
pub(crate) fn payload(found: &Found) -> std::ops::Range<usize> {
    HEAD..HEAD + found.head.length as usize
}

fn crc(head: &[u8; HEAD], payload: &[u8], seed: u32, offset: u64) -> u32 {
    let crc = crc32c::crc32c_append(seed, &offset.to_le_bytes());
    let crc = crc32c::crc32c_append(crc, &head[8..]);
    crc32c::crc32c_append(crc, payload)
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HEAD_7: Head = Head { kind: Kind::Normal, index: 7, term: 2, durable_next: 5, prev: 0xABCD, length: 3 };

    fn whole(head: &Head, payload: &[u8], seed: u32, offset: u64) -> Vec<u8> {
        let mut bytes = encode(head, payload, seed, offset).0.to_vec();
        bytes.extend_from_slice(payload);
        bytes
    }

    #[test]
    fn the_format_stays() {
        let hex: String = whole(&HEAD_7, b"abc", 1, 64).iter().map(|byte| format!("{byte:02x}")).collect();
        insta::assert_snapshot!(hex, @"7271524c2a28ce4ccdab0000030000000700000000000000020000000000000005000000000000000200000000000000616263");
    }

    #[test]
    fn what_is_a_record() {
        let good = whole(&HEAD_7, b"abc", 1, 64);
        check("whole", &good, 1, 64, true);
        check("more behind", &[good.clone(), vec![9; 9]].concat(), 1, 64, true);
        check("cut", &good[..good.len() - 1], 1, 64, false);
        check("elsewhere", &good, 1, 72, false);
        check("another segment", &good, 2, 64, false);
        check("zeros", &[0; 64], 1, 64, false);
        check("nothing", &[], 1, 64, false);
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            check("a bit", &bad, 1, 64, false);
        }

        #[track_caller]
        fn check(what: &str, bytes: &[u8], seed: u32, offset: u64, valid: bool) {
            assert_eq!(decode(bytes, seed, offset).is_some(), valid, "{what}");
        }
    }

    #[test]
    fn sizes() {
        for (payload, want) in [(0, 48), (1, 56), (8, 56), (9, 64)] {
            assert_eq!(size(payload), want);
        }
    }

    proptest! {
        #[test]
        fn a_record_comes_back(
            payload in prop::collection::vec(any::<u8>(), 0..200), index: u64, term: u64, floor_next: u64, prev: u32,
            seed: u32, offset: u64, kind in prop::sample::select(vec![Kind::Blank, Kind::Normal, Kind::Membership, Kind::Committed]),
        ) {
            let head = Head { kind, index, term, durable_next: floor_next, prev, length: payload.len() as u32 };
            let bytes = whole(&head, &payload, seed, offset);
            let found = decode(&bytes, seed, offset).expect("valid");
            prop_assert_eq!(found.head, head);
            prop_assert_eq!(&bytes[super::payload(&found)], &payload[..]);
        }
    }
}
