//! Compresses a backup on all cores, into one ordinary gzip member.
//!
//! ```text
//!  pieces ─► blocks ─┬─► lane ─┬─► header, the blocks in their order, trailer
//!                    └─► lane ─┘
//! ```
//!
//! Each block is compressed separately, with the end of the previous block as its dictionary, and its output ends at a
//! byte boundary. The outputs can therefore be concatenated. They depend only on the input: not on the number of lanes,
//! nor on which lane is faster.
//!
//! Source: RFC 1952 for the format. The method is that of pigz.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use flate2::{Compress, Compression, Crc, FlushCompress, Status};
use tokio::sync::oneshot;

use rqlite_base::world::Lane;
use rqlite_base::world::lanes::Lanes;
use rqlite_base::world::lanes::result_of;
use rqlite_db::backup::Piece;

/// Level 2, because zlib-rs's level 1 uses only fixed Huffman codes, and its output is much larger than that of `gzip
/// -1`.
const COMPRESSION: Compression = Compression::new(2);

/// Maximum size of a block in bytes. A piece is usually one block; only a dump with a large row has larger pieces.
const BLOCK_MAX: usize = 512 << 10;

/// How far back deflate can refer, in bytes.
const WINDOW: usize = 32 << 10;

/// Maximum number of lanes. More would only wait for the disk or the network.
const LANES_MAX: usize = 8;

/// Number of blocks in flight for each lane, so that a lane has work while a result is sent.
const BLOCKS_PER_LANE: usize = 3;

/// The gzip header: deflate, no file name, no timestamp, the fastest method, an unknown operating system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 4, 255];

/// A compression in progress. The caller pushes pieces while [`Gzip::wants_input`], and then takes the next bytes.
pub(crate) struct Gzip {
    starter: Arc<dyn Lanes>,
    /// A lane is started with its first block, so a small backup needs only one.
    lanes: Vec<Lane<()>>,
    lanes_max: usize,
    /// The part of the last piece that hasn't been given to a lane yet, and whether that piece ends the input.
    input: Option<(Bytes, bool)>,
    has_all_input: bool,
    /// The end of the last block, which is the dictionary for the next block.
    window: Bytes,
    blocks: usize,
    in_flight: VecDeque<oneshot::Receiver<io::Result<Block>>>,
    /// Checksum and size of the uncompressed data of all blocks that were returned so far.
    crc: Crc,
}

/// A compressed block.
struct Block {
    bytes: Vec<u8>,
    crc: Crc,
}

impl Gzip {
    /// Prepares to compress on background lanes, which give way to other work.
    pub(crate) fn new(starter: Arc<dyn Lanes>, cores: usize) -> Self {
        Self {
            starter,
            lanes: Vec::new(),
            lanes_max: cores.clamp(1, LANES_MAX),
            input: None,
            has_all_input: false,
            window: Bytes::new(),
            blocks: 0,
            in_flight: VecDeque::new(),
            crc: Crc::new(),
        }
    }

    /// Whether a lane has room for another piece.
    pub(crate) fn wants_input(&self) -> bool {
        !self.has_all_input && self.has_capacity()
    }

    /// Begins to compress `piece`.
    pub(crate) fn push(&mut self, piece: Piece) {
        assert!(self.input.is_none(), "a piece came before the last one was used up");
        self.has_all_input = piece.is_last;
        self.input = Some((piece.bytes.into(), piece.is_last));
        self.begin_blocks();
    }

    /// Returns the next compressed bytes.
    pub(crate) async fn next_piece(&mut self) -> io::Result<Piece> {
        let block = self.in_flight.pop_front().expect("the caller has pushed all that was wanted");
        let Block { mut bytes, crc } = result_of(block.await)?;
        self.begin_blocks();
        self.crc.combine(&crc);
        let is_last = self.has_all_input && self.in_flight.is_empty();
        if is_last {
            bytes.extend(self.crc.sum().to_le_bytes());
            bytes.extend(self.crc.amount().to_le_bytes());
        }
        Ok(Piece { bytes, is_last })
    }

    fn has_capacity(&self) -> bool {
        self.in_flight.len() < self.lanes_max * BLOCKS_PER_LANE
    }

    /// Hands the input to the lanes, until it is used up or they have no more room.
    fn begin_blocks(&mut self) {
        while self.has_capacity()
            && let Some((mut rest, ends_input)) = self.input.take()
        {
            let block = rest.split_to(rest.len().min(BLOCK_MAX));
            let flush = if ends_input && rest.is_empty() { FlushCompress::Finish } else { FlushCompress::Sync };
            self.input = (!rest.is_empty()).then_some((rest, ends_input));
            let window = std::mem::replace(&mut self.window, block.slice(block.len().saturating_sub(WINDOW)..));
            let output = if self.blocks == 0 { HEADER.to_vec() } else { Vec::new() };
            if self.lanes.len() < self.lanes_max {
                self.lanes.push(Lane::background(&*self.starter, "compress", ()));
            }
            let lane = &self.lanes[self.blocks % self.lanes_max];
            self.in_flight.push_back(lane.begin(move |()| compress(&window, &block, flush, output)));
            self.blocks += 1;
        }
    }
}

/// Appends the compressed `block` to `output`. `window` is the input right before it.
fn compress(window: &[u8], block: &[u8], flush: FlushCompress, mut output: Vec<u8>) -> io::Result<Block> {
    // Use a new compressor for each block. A reused one could keep state from its previous block, and the output would
    // then depend on the number of lanes.
    let mut deflate = Compress::new(COMPRESSION, false);
    if !window.is_empty() {
        deflate.set_dictionary(window)?;
    }
    loop {
        output.reserve(block.len() + 1024);
        let status = deflate.compress_vec(&block[deflate.total_in() as usize..], &mut output, flush)?;
        // zlib has flushed everything if it leaves room in the output.
        if status == Status::StreamEnd || (flush == FlushCompress::Sync && output.len() < output.capacity()) {
            break;
        }
    }
    assert_eq!(deflate.total_in(), block.len() as u64, "a part of a block was not compressed");
    let mut crc = Crc::new();
    crc.update(block);
    Ok(Block { bytes: output, crc })
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::bufread::GzDecoder;
    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::{RngCore, SeedableRng};

    use super::*;
    use rqlite_os as os;

    async fn compressed(pieces: &[&[u8]], cores: usize) -> Vec<u8> {
        let mut gzip = Gzip::new(os::world().lanes, cores);
        let mut pieces = pieces.iter();
        let mut output = Vec::new();
        loop {
            while gzip.wants_input() {
                gzip.push(Piece { bytes: pieces.next().unwrap().to_vec(), is_last: pieces.len() == 0 });
            }
            assert!(gzip.in_flight.len() <= LANES_MAX * BLOCKS_PER_LANE);
            let piece = gzip.next_piece().await.unwrap();
            output.extend(piece.bytes);
            if piece.is_last {
                return output;
            }
        }
    }

    #[tokio::test]
    async fn any_number_of_cores_makes_the_same_single_member() {
        let text: Vec<u8> = (0..300_000).flat_map(|n| format!("row {} ", n % 7919).into_bytes()).collect();
        let mut noise = vec![0; BLOCK_MAX + 1];
        ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut noise);
        let many: Vec<&[u8]> = text.chunks(50_000).collect();
        let cases: [&[&[u8]]; 6] =
            [&[b""], &[b"a"], &[&text], &many, &[&noise, b"", b"a", &text, &noise], &[&text[..BLOCK_MAX], b""]];
        for (case, pieces) in cases.into_iter().enumerate() {
            let output = compressed(pieces, 1).await;
            for cores in [2, 3, 64] {
                assert!(compressed(pieces, cores).await == output, "case {case} on {cores} cores");
            }
            let mut decoder = GzDecoder::new(&output[..]);
            let mut input = Vec::new();
            decoder.read_to_end(&mut input).unwrap();
            assert!(input == pieces.concat(), "case {case}");
            assert!(decoder.into_inner().is_empty(), "case {case} has more than one member");
        }
    }
}
