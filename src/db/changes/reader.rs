//! The reading end of the queue, which returns the committed changes.

use std::io;
use std::sync::Arc;

use tokio::sync::watch;

use super::Change;
use super::directory::{Files, Part};
use super::file;
use rqlite_base::world::{File, Open};

/// Number of bytes that [`Reader::copy`] returns at a time.
const PIECE: usize = 256 << 10;

/// Reads committed changes in order. Its calls block.
pub struct Reader {
    files: Arc<Files>,
    /// The file that was read last, and the number of its first change.
    open: Option<(u64, Box<dyn File>)>,
}

/// The position at which reading continues.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Position {
    /// Number of the next change.
    pub number: u64,
    /// The file, identified by the number of its first change, and an offset in that file.
    first: u64,
    offset: u64,
}

impl Reader {
    pub(super) fn new(files: Arc<Files>) -> Self {
        Self { files, open: None }
    }

    /// Returns a watch on the number of the first uncommitted change. The value is final once the queue is closed.
    pub fn committed(&self) -> watch::Receiver<u64> {
        self.files.committed.clone()
    }

    /// Returns the position of the change `number`, or of the first one after it that is still there.
    pub fn find(&mut self, number: u64) -> io::Result<Position> {
        let first = self.files.list().iter().rev().find(|part| part.first <= number).map_or(0, |part| part.first);
        let mut position = Position { number: first, first, offset: 0 };
        while position.number < number {
            let before = position;
            match self.next(&mut position)? {
                Some(change) if change.number >= number => return Ok(before),
                Some(_) => {}
                None => break,
            }
        }
        position.number = position.number.max(number);
        Ok(position)
    }

    /// Reads the change at `position`, and advances `position`. Returns `None` if that change isn't committed yet. If
    /// changes were removed or are damaged, returns the next one that can be read.
    pub fn next(&mut self, position: &mut Position) -> io::Result<Option<Change>> {
        loop {
            let (part, after) = {
                let list = self.files.list();
                let at = list.partition_point(|part| part.first < position.first);
                (list.get(at).copied(), list.get(at + 1).copied())
            };
            let Some(Part { first, length }) = part else { return Ok(None) };
            if first != position.first {
                *position = Position { number: first, first, offset: 0 };
            }
            if let Some((change, end)) = file::read(self.file(first)?, position.offset, length)?
                && after.is_none_or(|after| change.number < after.first)
            {
                position.number = change.number + 1;
                position.offset = end;
                return Ok(Some(change));
            }
            match after {
                Some(Part { first, .. }) => *position = Position { number: first, first, offset: 0 },
                None if position.offset < length => return Err(io::Error::other("a recorded change is damaged")),
                None => return Ok(None),
            }
        }
    }

    /// Encodes the next changes whose numbers are below `end`, as a piece of a file for [`super::adopt`], and advances
    /// `position`. An empty piece marks the end.
    pub fn copy(&mut self, position: &mut Position, end: u64) -> io::Result<Vec<u8>> {
        let mut piece = Vec::new();
        while position.number < end
            && piece.len() < PIECE
            && let Some(change) = self.next(position)?.filter(|change| change.number < end)
        {
            file::write(&change, &mut piece);
        }
        Ok(piece)
    }

    fn file(&mut self, first: u64) -> io::Result<&dyn File> {
        if self.open.as_ref().is_none_or(|(open, _)| *open != first) {
            self.open = Some((first, self.files.disk.open(&self.files.path(first), Open::Read)?));
        }
        Ok(&*self.open.as_ref().expect("just opened").1)
    }
}
