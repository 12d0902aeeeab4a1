//! Reads a part of a file as a stream, because an entry of rqlite's log may hold a whole database, and needn't fit in
//! memory.

use std::io::{self, Read};

use rqlite_base::world::File;

const BUFFER_MAX: u64 = 64 << 10;

/// The bytes of a file from `at` up to `end`.
#[derive(Clone)]
pub(crate) struct Region<'a> {
    file: &'a dyn File,
    at: u64,
    end: u64,
    /// The bytes that were last read from the file. They begin at the file offset `buffered`.
    buffer: Vec<u8>,
    buffered: u64,
}

impl<'a> Region<'a> {
    pub(crate) fn new(file: &'a dyn File, at: u64, length: u64) -> Self {
        Self { file, at, end: at.saturating_add(length), buffer: Vec::new(), buffered: at }
    }

    /// Returns how many bytes are left.
    pub(crate) fn left(&self) -> u64 {
        self.end - self.at
    }

    /// Returns the next `length` bytes as a region of their own, and advances past them.
    pub(crate) fn split(&mut self, length: u64) -> io::Result<Self> {
        if length > self.left() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.at += length;
        Ok(Self::new(self.file, self.at - length, length))
    }

    pub(crate) fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.read_exact(&mut bytes).map(|()| bytes)
    }
}

impl Read for Region<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.left() == 0 {
            return Ok(0);
        }
        if self.at - self.buffered >= self.buffer.len() as u64 {
            self.buffer.resize(self.left().min(BUFFER_MAX) as usize, 0);
            self.buffered = self.at;
            let read = self.file.read_at(&mut self.buffer, self.at);
            self.buffer.truncate(*read.as_ref().unwrap_or(&0));
            if read? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let length = (&self.buffer[(self.at - self.buffered) as usize..]).read(into)?;
        self.at += length as u64;
        Ok(length)
    }
}
