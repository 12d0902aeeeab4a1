//! Checks SQLite's write-ahead log (WAL) before SQLite opens it.
//!
//! SQLite silently stops reading at the first bad frame, so it would treat a lost or damaged WAL as a shorter or empty
//! one. If `db.state` says that the WAL contains F frames, this module therefore counts and verifies these frames first
//! (`docs/design/hazards.md#h1` and `#h2`).
//!
//! Source: <https://sqlite.org/fileformat2.html#the_write_ahead_log>.

use std::io;

use rqlite_base::world::File;

/// Sizes in bytes of the header of a WAL, and of the header before the page in each of its frames.
pub(crate) const HEADER: u64 = 32;
pub(crate) const FRAME_HEADER: u64 = 24;

/// A position in a WAL, as recorded in `db.state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WalPosition {
    pub(crate) frames: u64,
    /// Salts from the WAL's header. SQLite changes them each time it starts the WAL again from the beginning.
    pub(crate) salts: (u32, u32),
    /// Checksum in the last frame; it covers all frames up to there.
    pub(crate) checksum: (u32, u32),
    /// Size of the database in pages, from the header of the last frame. Only a frame that ends a transaction has it.
    pub(crate) pages: u32,
}

/// Why a WAL can't be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Damage(pub String);

struct Header {
    page_size: u64,
    salts: (u32, u32),
    checksum: (u32, u32),
    big_endian: bool,
}

/// Size in bytes of a WAL with `frames` frames, for pages of `page_size` bytes.
pub(crate) fn length(frames: u64, page_size: u64) -> u64 {
    if frames == 0 { 0 } else { HEADER + frames * (FRAME_HEADER + page_size) }
}

/// Returns the size in bytes of the first `frames` frames of `wal`, with its header.
pub(crate) fn end(wal: &dyn File, frames: u64) -> io::Result<u64> {
    if frames == 0 {
        return Ok(0);
    }
    let header = read_header(wal)?.map_err(|damage| io::Error::new(io::ErrorKind::InvalidData, damage.0))?;
    Ok(length(frames, header.page_size))
}

/// Returns how many transactions end in the first `frames` frames of `wal`, which SQLite has found to be valid.
pub(crate) fn commits(wal: &dyn File, frames: u64) -> io::Result<u64> {
    (1..=frames).try_fold(0, |commits, frame| Ok(commits + u64::from(position(wal, frame)?.pages > 0)))
}

/// Copies one transaction from `wal` to the `main` file: the transaction that follows the first `frames` frames.
/// Returns the number of frames up to the end of that transaction. The frames aren't verified, so SQLite must already
/// have found them to be valid.
pub fn copy_commit(wal: &dyn File, mut frames: u64, main: &dyn File) -> io::Result<u64> {
    let page_size = read_header(wal)?.map_err(|damage| io::Error::new(io::ErrorKind::InvalidData, damage.0))?.page_size;
    let mut frame = vec![0; (FRAME_HEADER + page_size) as usize];
    loop {
        read_exact(wal, &mut frame, HEADER + frames * (FRAME_HEADER + page_size))?;
        frames += 1;
        let page = u64::from(be(&frame));
        let pages = u64::from(be(&frame[4..]));
        main.write_at(&frame[FRAME_HEADER as usize..], page.saturating_sub(1) * page_size)?;
        if pages > 0 {
            return main.set_len(pages * page_size).map(|()| frames);
        }
    }
}

/// Returns the position after frame number `frames`. The frame isn't verified, because the caller has just written and
/// synced it.
pub(crate) fn position(wal: &dyn File, frames: u64) -> io::Result<WalPosition> {
    assert!(frames > 0, "an empty WAL has no last frame");
    let header = read_header(wal)?.map_err(|damage| io::Error::new(io::ErrorKind::InvalidData, damage.0))?;
    let mut frame = [0; FRAME_HEADER as usize];
    read_exact(wal, &mut frame, length(frames, header.page_size) - header.page_size - FRAME_HEADER)?;
    Ok(WalPosition {
        frames,
        salts: header.salts,
        checksum: (be(&frame[16..]), be(&frame[20..])),
        pages: be(&frame[4..]),
    })
}

/// Checks that the first `expected.frames` frames are exactly those for which `expected` was recorded. Returns the
/// length of the file up to their end. `receive` is called with each intact frame and its offset.
pub(crate) fn verify(
    wal: &dyn File,
    expected: &WalPosition,
    mut receive: impl FnMut(&[u8], u64),
) -> io::Result<Result<u64, Damage>> {
    let header = match read_header(wal)? {
        Ok(header) => header,
        Err(damage) => return Ok(Err(damage)),
    };
    if header.salts != expected.salts {
        return Ok(Err(Damage("its salts are not those that db.state names".into())));
    }
    let mut checksum = header.checksum;
    let mut frame = vec![0; (FRAME_HEADER + header.page_size) as usize];
    for n in 0..expected.frames {
        let offset = HEADER + n * frame.len() as u64;
        if wal.read_at(&mut frame, offset)? < frame.len() {
            return Ok(Err(Damage(format!("it ends within frame {} of {}", n + 1, expected.frames))));
        }
        checksum = update(checksum, &frame[..8], header.big_endian);
        checksum = update(checksum, &frame[FRAME_HEADER as usize..], header.big_endian);
        let salts = (be(&frame[8..]), be(&frame[12..]));
        if salts != header.salts || checksum != (be(&frame[16..]), be(&frame[20..])) {
            return Ok(Err(Damage(format!("frame {} of {} is damaged", n + 1, expected.frames))));
        }
        receive(&frame, offset);
    }
    if checksum != expected.checksum {
        return Ok(Err(Damage(format!("frame {} is not the one that db.state names", expected.frames))));
    }
    Ok(Ok(length(expected.frames, header.page_size)))
}

fn read_header(wal: &dyn File) -> io::Result<Result<Header, Damage>> {
    let mut bytes = [0; HEADER as usize];
    if wal.read_at(&mut bytes, 0)? < bytes.len() {
        return Ok(Err(Damage("it has no header".into())));
    }
    let magic = be(&bytes);
    if magic & !1 != 0x377f_0682 {
        return Ok(Err(Damage("its header has no magic number".into())));
    }
    let big_endian = magic & 1 == 1;
    let checksum = update((0, 0), &bytes[..24], big_endian);
    if checksum != (be(&bytes[24..]), be(&bytes[28..])) {
        return Ok(Err(Damage("its header is damaged".into())));
    }
    let page_size = be(&bytes[8..]) as u64;
    Ok(Ok(Header { page_size, salts: (be(&bytes[16..]), be(&bytes[20..])), checksum, big_endian }))
}

/// Does the same as SQLite's `walChecksumBytes`. The length of `bytes` is a multiple of 8.
fn update((mut s0, mut s1): (u32, u32), bytes: &[u8], big_endian: bool) -> (u32, u32) {
    let word = |bytes: &[u8]| {
        let bytes: [u8; 4] = bytes.try_into().expect("four bytes");
        if big_endian { u32::from_be_bytes(bytes) } else { u32::from_le_bytes(bytes) }
    };
    for pair in bytes.chunks_exact(8) {
        s0 = s0.wrapping_add(word(&pair[..4])).wrapping_add(s1);
        s1 = s1.wrapping_add(word(&pair[4..])).wrapping_add(s0);
    }
    (s0, s1)
}

fn be(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(bytes[..4].try_into().expect("four bytes"))
}

fn read_exact(file: &dyn File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    if file.read_at(buffer, offset)? < buffer.len() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}
