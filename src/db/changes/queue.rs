//! The writing end of the queue, at which the database's writer records changes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::directory::{Files, Part};
use super::file;
use super::{Change, Reader};
use rqlite_base::world::disk::FREE_MIN;
use rqlite_base::world::{Disk, File, Open};

/// Once a file has reached this size, the next change after a commit begins a new file.
const FILE_BYTES: u64 = 8 << 20;

/// Number of bytes that are collected before they are written.
const PIECE: usize = 256 << 10;

/// Records changes.
pub struct Queue {
    files: Arc<Files>,
    /// Number of the next change.
    next: u64,
    /// The last file, if it takes more changes.
    current: Option<Current>,
    /// Full files that were not synced yet.
    unsynced: Vec<Box<dyn File>>,
    /// Whether the names of some files may not be durable yet.
    has_new_names: bool,
    /// Limit on the bytes of all files.
    max: u64,
    /// Number of the first change that isn't delivered.
    delivered: u64,
    /// Log entry of the last change.
    last_entry: Option<u64>,
    /// Tells the readers the number of the first change that isn't committed yet.
    committed: watch::Sender<u64>,
}

/// The file that is being written.
struct Current {
    /// Number of its first change.
    first: u64,
    file: Box<dyn File>,
    /// Offset at which `buffer` will be written.
    written: u64,
    buffer: Vec<u8>,
}

/// A position in the queue, for [`Queue::cut`].
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    next: u64,
    /// The file that was current at the mark, identified by its first change, and its length then. If a later file is
    /// current by now, all its changes came after the mark.
    file: Option<u64>,
    length: u64,
}

impl Mark {
    /// Number of the next change at this position.
    pub(crate) fn next(self) -> u64 {
        self.next
    }
}

/// Changes that were removed before they were delivered.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Removed {
    pub changes: u64,
    /// The first and the last log entry whose changes were removed. `None`: the file with that change can't be read.
    pub first_entry: Option<u64>,
    pub last_entry: Option<u64>,
}

impl Queue {
    /// Opens the queue in `directory`, which holds at most `max` bytes. `next` is the number of the next change.
    /// Changes with that number or a higher one are removed, because the entries that made them will be applied again.
    pub fn open(disk: &Arc<dyn Disk>, directory: PathBuf, next: u64, max: u64) -> io::Result<Self> {
        disk.create_dir(&directory)?;
        disk.sync_dir(directory.parent().expect("the queue is in the data directory"))?;
        let mut list = Vec::new();
        for first in disk.list(&directory)?.iter().filter_map(|name| file::parse_name(name)) {
            let path = directory.join(file::name(first));
            if first >= next {
                disk.remove(&path)?;
            } else {
                list.push(Part { first, length: disk.stat(&path)?.size });
            }
        }
        if let Some(last) = list.last_mut() {
            let file = disk.open(&directory.join(file::name(last.first)), Open::Write)?;
            let mut end = 0;
            while let Some((change, after)) = file::read(&*file, end, last.length)?
                && change.number < next
            {
                end = after;
            }
            file.set_len(end)?;
            last.length = end;
        }
        // A process that was killed may have left changes that it hadn't synced. They are kept if a snapshot has moved
        // `next` beyond them, and the next checkpoint then relies on them.
        for part in &list {
            disk.open(&directory.join(file::name(part.first)), Open::Write)?.sync()?;
        }
        let has_new_names = !list.is_empty();
        let (committed, receiver) = watch::channel(next);
        let files = Files { disk: disk.clone(), directory, list: Mutex::new(list), committed: receiver };
        Ok(Self {
            files: Arc::new(files),
            next,
            current: None,
            unsynced: Vec::new(),
            has_new_names,
            max,
            delivered: 0,
            last_entry: None,
            committed,
        })
    }

    /// Returns a reader of the committed changes.
    pub fn reader(&self) -> Reader {
        Reader::new(self.files.clone())
    }

    /// Sets how many bytes all files may take.
    pub fn limit(&mut self, max: u64) {
        self.max = max;
    }

    /// Number of the next change.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Records a change, whose number is set here.
    pub fn push(&mut self, mut change: Change) -> io::Result<()> {
        change.number = self.next;
        let current = match &mut self.current {
            Some(current) => current,
            none => {
                let file = self.files.disk.open(&self.files.path(self.next), Open::Create)?;
                self.files.list().push(Part { first: self.next, length: 0 });
                self.has_new_names = true;
                none.insert(Current { first: self.next, file, written: 0, buffer: Vec::new() })
            }
        };
        self.last_entry = Some(change.index);
        file::write(&change, &mut current.buffer);
        self.next += 1;
        if current.buffer.len() >= PIECE { current.flush() } else { Ok(()) }
    }

    /// The present position.
    pub(crate) fn mark(&self) -> Mark {
        let file = self.current.as_ref().map(|current| current.first);
        Mark { next: self.next, file, length: self.current.as_ref().map_or(0, Current::length) }
    }

    /// Removes the changes after `mark`, because they were rolled back. All of them must belong to the open
    /// transaction.
    pub(crate) fn cut(&mut self, mark: Mark) {
        if mark.next >= self.next {
            return;
        }
        self.next = mark.next;
        if let Some(current) = &mut self.current {
            let length = if mark.file == Some(current.first) { mark.length } else { 0 };
            match length.checked_sub(current.written) {
                Some(rest) => current.buffer.truncate(rest as usize),
                None => {
                    current.buffer.clear();
                    current.written = length;
                }
            }
        }
    }

    /// Makes all recorded changes visible to readers. Called after a commit. Returns the undelivered changes that had
    /// to be removed to make room.
    pub fn publish(&mut self) -> io::Result<Vec<Removed>> {
        let mut removed = Vec::new();
        if *self.committed.borrow() == self.next {
            return Ok(removed);
        }
        if let Some(current) = &mut self.current {
            current.flush()?;
            self.files.list().last_mut().expect("the current file is in the list").length = current.written;
            if current.written >= FILE_BYTES {
                self.end_file()?;
                removed = self.evict_oldest()?;
            }
        }
        self.committed.send_replace(self.next);
        Ok(removed)
    }

    /// Makes all changes durable. After an error the node must stop.
    pub fn sync(&mut self) -> io::Result<()> {
        if let Some(current) = &mut self.current {
            current.flush()?;
            current.file.sync()?;
        }
        for file in self.unsynced.drain(..) {
            file.sync()?;
        }
        if std::mem::take(&mut self.has_new_names) {
            self.files.disk.sync_dir(&self.files.directory)?;
        }
        Ok(())
    }

    /// Removes the files whose changes are all before the one with the number `delivered`.
    pub fn remove_delivered(&mut self, delivered: u64) -> io::Result<()> {
        self.delivered = delivered;
        while self.files.list().get(1).is_some_and(|second| second.first <= delivered) {
            self.remove_first()?;
        }
        Ok(())
    }

    /// Removes all changes.
    pub fn clear(&mut self) -> io::Result<()> {
        self.current = None;
        self.unsynced = Vec::new();
        while !self.files.list().is_empty() {
            self.remove_first()?;
        }
        Ok(())
    }

    fn remove_first(&self) -> io::Result<()> {
        let first = self.files.list().remove(0).first;
        self.files.disk.remove(&self.files.path(first))
    }

    /// Ends the current file. The next change begins a new one.
    fn end_file(&mut self) -> io::Result<()> {
        if let Some(current) = self.current.take() {
            // Truncate the file, because changes that were rolled back may still follow the valid ones.
            current.file.set_len(current.written)?;
            self.unsynced.push(current.file);
        }
        Ok(())
    }

    /// Removes the oldest files while the queue is too large, and returns the removed changes that weren't delivered.
    /// No transaction may be open.
    ///
    /// If the disk is nearly full, the queue is reduced to the whole files that hold its last [`FILE_BYTES`]. Removing
    /// these too would hardly help the disk, but would lose changes that the endpoint has had no time to receive. The
    /// file that is being written is never removed.
    pub fn evict_oldest(&self) -> io::Result<Vec<Removed>> {
        let mut removed = Vec::new();
        loop {
            let list = self.files.list().clone();
            let kept = usize::from(self.current.is_some());
            let free = self.files.disk.free_space(&self.files.directory);
            let max = if free.is_ok_and(|free| free < 2 * FREE_MIN) { self.max.min(FILE_BYTES) } else { self.max };
            let bytes = list.iter().map(|part| part.length).sum::<u64>();
            if list.len() <= kept || bytes <= max {
                return Ok(removed);
            }
            let oldest = list[0];
            let after = list.get(1);
            let end = after.map_or(self.next, |after| after.first);
            if end > self.delivered {
                // Keep the last `FILE_BYTES` of changes, unless the oldest file has grown far too large. Such a file
                // could keep the disk full, so that no newer changes would ever arrive to replace it.
                if bytes - oldest.length < FILE_BYTES && oldest.length <= 2 * FILE_BYTES {
                    return Ok(removed);
                }
                // All changes of an entry are in one file, so the removed file ends before the first entry of the next
                // file.
                let before = |after: &Part| Some(self.files.entry(*after, 0)? - 1);
                removed.push(Removed {
                    changes: end - oldest.first.max(self.delivered),
                    first_entry: self.files.entry(oldest, self.delivered),
                    last_entry: after.map_or(self.last_entry, before),
                });
            }
            self.remove_first()?;
        }
    }
}

/// Adds the changes in the file `staged` to the queue in `directory`, which must not be open. [`Reader::copy`] has
/// produced that file's content on another node.
pub fn adopt(disk: &Arc<dyn Disk>, directory: PathBuf, staged: &Path) -> io::Result<()> {
    let file = disk.open(staged, Open::Read)?;
    let mut offset = 0;
    let length = file.len()?;
    let mut queue = None::<Queue>;
    while let Some((change, end)) = file::read(&*file, offset, length)? {
        let queue = match &mut queue {
            Some(queue) => queue,
            none => none.insert(Queue::open(disk, directory.clone(), change.number, u64::MAX)?),
        };
        if change.number != queue.next {
            // The numbers have a gap, because the other node had to remove some changes. Continue in a new file.
            queue.publish()?;
            queue.end_file()?;
            queue.next = change.number;
        }
        queue.push(change)?;
        if queue.current.as_ref().is_some_and(|current| current.length() >= FILE_BYTES) {
            queue.publish()?;
        }
        offset = end;
    }
    queue.map_or(Ok(()), |mut queue| queue.sync())
}

impl Current {
    /// Length of the file with everything that is still to be written.
    fn length(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_at(&self.buffer, self.written)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use rqlite_os as os;

    #[derive(Clone, Debug)]
    enum Step {
        /// Records changes with names of this length, in one transaction.
        Commit(Vec<usize>),
        /// Like `Commit`, but the changes from the given position on are rolled back.
        Undo(Vec<usize>, usize),
        /// Like `Commit`, but the whole transaction is rolled back. Its mark was taken right after the previous change,
        /// before that change was published.
        UndoAll(Vec<usize>),
        Sync,
        /// The process restarts, and continues from the last sync.
        Restart,
        /// The first changes are delivered, up to this fraction of all changes.
        Deliver(f64),
    }

    fn step() -> impl Strategy<Value = Step> {
        let lengths = || prop::collection::vec(prop_oneof![0..50_usize, 0..3_000_000_usize], 0..4);
        prop_oneof![
            4 => lengths().prop_map(Step::Commit),
            2 => (lengths(), 0..4_usize).prop_map(|(lengths, at)| Step::Undo(lengths, at)),
            2 => lengths().prop_map(Step::UndoAll),
            1 => Just(Step::Sync),
            1 => Just(Step::Restart),
            1 => (0.0..1.0).prop_map(Step::Deliver),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn committed_changes_can_be_read_until_they_are_delivered(steps in prop::collection::vec(step(), 1..16)) {
            let directory = tempfile::tempdir().unwrap();
            let disk = os::world().disk;
            let open = |next| Queue::open(&disk, directory.path().join("cdc"), next, u64::MAX).unwrap();
            let mut queue = open(0);
            let mut model = Vec::<usize>::new();
            let mut synced = 0;
            let mut delivered = 0;
            let mut begins = queue.mark();
            for step in steps {
                match step {
                    Step::UndoAll(lengths) => {
                        push(&mut queue, &lengths);
                        queue.cut(begins);
                    }
                    Step::Commit(lengths) => {
                        push(&mut queue, &lengths);
                        model.extend(lengths);
                    }
                    Step::Undo(lengths, at) => {
                        let (kept, undone) = lengths.split_at(at.min(lengths.len()));
                        push(&mut queue, kept);
                        let mark = queue.mark();
                        push(&mut queue, undone);
                        queue.cut(mark);
                        model.extend(kept);
                    }
                    Step::Sync => {
                        queue.sync().unwrap();
                        synced = model.len();
                    }
                    Step::Restart => {
                        drop(queue);
                        queue = open(synced as u64);
                        model.truncate(synced);
                        delivered = delivered.min(synced);
                    }
                    Step::Deliver(part) => {
                        delivered = delivered.max((model.len() as f64 * part) as usize);
                        queue.publish().unwrap();
                        queue.remove_delivered(delivered as u64).unwrap();
                    }
                }
                begins = queue.mark();
                prop_assert!(queue.publish().unwrap().is_empty());
                let mut reader = queue.reader();
                let mut position = reader.find(delivered as u64).unwrap();
                let found: Vec<_> = std::iter::from_fn(|| reader.next(&mut position).unwrap())
                    .map(|change| (change.number as usize, change.table.len()))
                    .collect();
                let expected: Vec<_> = model.iter().copied().enumerate().skip(delivered).collect();
                prop_assert_eq!(found, expected);
            }
        }
    }

    fn push(queue: &mut Queue, lengths: &[usize]) {
        for length in lengths {
            queue.push(Change { table: "x".repeat(*length), ..Change::default() }).unwrap();
        }
    }
}
