//! The format of a file with changes: its name, and its records.
//!
//! ```text
//!   0 length u32 │ 4 CRC32C u32 │ 8 change, as protobuf │ the next record
//! ```
//!
//! The checksum covers the length too. Otherwise a run of zeros would be a valid record with an empty change, and a
//! power failure can leave zeros in a part of the file that wasn't synced.

use std::io;

use bytes::Bytes;
use prost::Message;

use super::Change;
use rqlite_base::world::File;

/// Bytes before a change.
const HEAD: usize = 8;

/// Returns the name of the file whose first change has this number. The number is padded, so that the names sort in
/// numeric order.
pub(crate) fn name(first: u64) -> String {
    format!("{first:020}.changes")
}

/// Returns the number in a file's name. `None`: the node doesn't create files with such names.
pub(crate) fn parse_name(text: &str) -> Option<u64> {
    let first = text.strip_suffix(".changes")?.parse().ok()?;
    (text == name(first)).then_some(first)
}

/// Adds a record with `change` to `buffer`.
pub(crate) fn write(change: &Change, buffer: &mut Vec<u8>) {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; HEAD]);
    change.encode(buffer).expect("a vector has room");
    let length = ((buffer.len() - start - HEAD) as u32).to_le_bytes();
    let crc = checksum(length, &buffer[start + HEAD..]);
    buffer[start..start + 4].copy_from_slice(&length);
    buffer[start + 4..start + HEAD].copy_from_slice(&crc.to_le_bytes());
}

fn checksum(length: [u8; 4], change: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&length), change)
}

/// Reads the record at `offset`, which must not extend beyond `end`. Returns its change, and the offset of the next
/// record. `None`: there is no complete and undamaged record.
pub(crate) fn read(file: &dyn File, offset: u64, end: u64) -> io::Result<Option<(Change, u64)>> {
    let mut head = [0; HEAD];
    if offset + HEAD as u64 > end || file.read_at(&mut head, offset)? < HEAD {
        return Ok(None);
    }
    let number = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four bytes"));
    let start = offset + HEAD as u64;
    let next = start + u64::from(number(0));
    if next > end {
        return Ok(None);
    }
    let mut bytes = vec![0; number(0) as usize];
    if file.read_at(&mut bytes, start)? < bytes.len() || checksum(number(0).to_le_bytes(), &bytes) != number(4) {
        return Ok(None);
    }
    Ok(Change::decode(Bytes::from(bytes)).ok().map(|change| (change, next)))
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;
    use rqlite_base::world::Open;
    use rqlite_os as os;

    #[test]
    fn zeros_are_no_change() {
        let directory = tempfile::tempdir().unwrap();
        let file = os::world().disk.open(&directory.path().join(name(0)), Open::Create).unwrap();
        let first = Change::default();
        let mut buffer = Vec::new();
        write(&first, &mut buffer);
        file.write_at(&buffer, 0).unwrap();
        file.set_len(100).unwrap();
        assert_eq!(read(&*file, 0, 100).unwrap(), Some((first, HEAD as u64)));
        assert_eq!(read(&*file, HEAD as u64, 100).unwrap(), None);
    }
}
