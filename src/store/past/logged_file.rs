//! Reads the file of a load back from its chunks in the log.
//!
//! A base backup reads its pages on a lane, which can't wait for the log or for another voter. So its task fetches the
//! chunks into a buffer before each job of that lane.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::BoxStream;
use parking_lot::Mutex;

use rqlite_db::command::load_chunk;
use rqlite_db::main_file;
use rqlite_raft::archive::Archived;
use rqlite_raft::types::proto::UnarchivedLoad;

pub struct LoggedFile {
    entries: BoxStream<'static, io::Result<Archived>>,
    load_id: u64,
    size: u64,
    fetched: u64,
    unread: Arc<Mutex<VecDeque<u8>>>,
}

impl LoggedFile {
    /// `entries` are those from the beginning of the `load` to its commit.
    pub(super) fn new(load: &UnarchivedLoad, entries: BoxStream<'static, io::Result<Archived>>) -> Self {
        Self { entries, load_id: load.load_id, size: load.size, fetched: 0, unread: Arc::default() }
    }

    /// Fetches the header, and adapts it as the load has done. Returns the size and the number of the pages.
    pub(super) async fn begin(&mut self) -> io::Result<(u32, u32)> {
        self.fetch(1).await?;
        let mut unread = self.unread.lock();
        let header = unread.make_contiguous().first_chunk_mut().ok_or(io::ErrorKind::UnexpectedEof)?;
        let page_count = main_file::adapt_header(header, self.size);
        Ok((main_file::page_size(header) as u32, page_count))
    }

    /// Makes the next `bytes` of the file readable, or all that are left.
    pub async fn fetch(&mut self, bytes: usize) -> io::Result<()> {
        while self.fetched < self.size && self.unread.lock().len() < bytes {
            let entry =
                self.entries.next().await.ok_or_else(|| io::Error::other("the log lacks a part of the load"))??;
            let chunk = entry.command.as_ref().and_then(load_chunk);
            if let Some(chunk) = chunk.filter(|chunk| (chunk.load_id, chunk.offset) == (self.load_id, self.fetched)) {
                self.fetched += chunk.data.len() as u64;
                self.unread.lock().extend(&chunk.data[..]);
            }
        }
        Ok(())
    }

    /// Returns a function that has to be called for every page, in order.
    pub(super) fn reader(&self) -> impl FnMut(u32, &mut [u8]) -> io::Result<()> + use<> {
        let unread = self.unread.clone();
        let mut numbers = 0..;
        move |number, page| {
            assert_eq!(Some(number), numbers.next(), "a page of a load was skipped");
            unread.lock().read_exact(page)
        }
    }
}
