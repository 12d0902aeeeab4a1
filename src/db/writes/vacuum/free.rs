//! The freelist, SQLite's list of free pages. SQLite takes pages from the beginning of the list, and also adds freed
//! pages there.
//!
//! Each part of a VACUUM sorts the list, with the lowest pages first, so that other writes fill the gaps in the file
//! instead of using pages at its end. The list is stored in *trunks*: free pages that hold the numbers of other free
//! pages. The file is divided into ranges of pages, and each trunk lists only the free pages of its own range, so a
//! part has to rewrite only a few trunks.

use std::ops::Range;

use super::file::{FREE, File, PAGES, Stop, number, set};

/// The free pages.
pub(crate) struct FreePages {
    /// One bit for each page of the file, set if the page is free. A list of page numbers could take a hundred times as
    /// much memory.
    bits: Vec<u64>,
    count: u32,
    /// No page before this one is free.
    lowest: u32,
    /// Number of pages in a range, and the state of each range's trunk.
    range: u32,
    trunks: Vec<Trunk>,
}

#[derive(Clone, Copy, PartialEq)]
enum Trunk {
    /// No page of the range is free.
    Missing,
    /// The trunk in the file is already sorted: it is the first free page of the range, and lists the others in
    /// ascending order. The number is the next trunk to which it points.
    InOrder(u32),
    /// The trunk has to be written.
    Changed,
}

impl FreePages {
    pub(crate) fn read(file: &mut File<'_>) -> Result<Self, Stop> {
        let header = file.read(1)?;
        let mut trunk = number(&header, FREE)?;
        let count = number(&header, FREE + 4)?;
        // A range has as many pages as SQLite itself puts into one trunk at most, plus the trunk.
        let range = (file.usable / 4 - 8) as u32 + 1;
        let trunks = vec![Trunk::Missing; (file.count / range) as usize + 1];
        let bits = vec![0; file.count as usize / 64 + 2];
        let mut free = Self { bits, count: 0, lowest: file.count, range, trunks };
        while trunk != 0 && free.count <= count {
            let page = file.read(trunk)?;
            let next = number(&page, 0)?;
            let mut last = trunk;
            let mut is_in_order = free.trunks.get((trunk / range) as usize) == Some(&Trunk::Missing);
            free.note(file, trunk)?;
            for n in 0..number(&page, 4)? as usize {
                let page = number(&page[..file.usable], 8 + 4 * n)?;
                free.note(file, page)?;
                is_in_order &= last < page && page / range == trunk / range;
                last = page;
            }
            if is_in_order {
                free.trunks[(trunk / range) as usize] = Trunk::InOrder(next);
            }
            trunk = next;
        }
        if free.count == count { Ok(free) } else { Err(Stop::Unfit) }
    }

    /// Whether there is a free page before the *final end*, which is where the file will end once all free pages are
    /// removed. If not, no page needs to move.
    pub(crate) fn has_gaps(&mut self, file: &File<'_>) -> bool {
        if self.count > 0 {
            self.lowest = self.next(self.lowest).expect("there is a free page");
        }
        self.count > 0 && self.lowest <= file.end_without(self.count)
    }

    /// Whether `page` lies beyond the final end of the file, and there is a gap to move it to.
    pub(crate) fn can_move(&mut self, file: &File<'_>, page: u32) -> bool {
        file.end_without(self.count) < page && self.has_gaps(file)
    }

    /// Removes the lowest free page from the list, and returns it.
    pub(crate) fn take_lowest(&mut self) -> u32 {
        let page = self.next(self.lowest).expect("there is a free page");
        self.take(page);
        self.lowest = page + 1;
        page
    }

    fn take(&mut self, page: u32) {
        self.bits[page as usize / 64] &= !(1 << (page % 64));
        self.trunks[(page / self.range) as usize] = Trunk::Changed;
        self.count -= 1;
    }

    /// Frees a page. Its old content is overwritten with zeros, as SQLite does under `secure_delete`.
    pub(crate) fn add(&mut self, file: &mut File<'_>, page: u32) -> Result<(), Stop> {
        self.note(file, page)?;
        file.write(page, &vec![0; file.page_size])
    }

    /// Truncates the free pages at the end of the file, and writes the list. Returns the number of free pages that
    /// remain.
    pub(crate) fn save(mut self, file: &mut File<'_>) -> Result<u32, Stop> {
        let mut end = file.count;
        while end == file.locked || self.has(end) {
            if end != file.locked {
                self.take(end);
            }
            end -= 1;
        }
        let mut next = 0_u32;
        // Each trunk points to the next one, so they are written from the last to the first.
        for (range, state) in self.trunks.iter().enumerate().rev() {
            let first = range as u32 * self.range;
            let mut pages = self.all(first..first.saturating_add(self.range).min(end + 1));
            let Some(trunk) = pages.next() else { continue };
            if *state != Trunk::InOrder(next) {
                let mut page = vec![0; file.page_size];
                let mut count = 0_u32;
                for free in pages {
                    set(&mut page, 8 + 4 * count as usize, &free.to_be_bytes())?;
                    count += 1;
                }
                set(&mut page, 0, &next.to_be_bytes())?;
                set(&mut page, 4, &count.to_be_bytes())?;
                file.write_untracked(trunk, &page)?;
            }
            next = trunk;
        }
        let header = file.read(1)?;
        let mut after = header.clone();
        set(&mut after, PAGES, &end.to_be_bytes())?;
        set(&mut after, FREE, &next.to_be_bytes())?;
        set(&mut after, FREE + 4, &self.count.to_be_bytes())?;
        if after != header {
            file.write(1, &after)?;
        }
        if end < file.count {
            file.cut(end);
        }
        Ok(self.count)
    }

    fn note(&mut self, file: &File<'_>, page: u32) -> Result<(), Stop> {
        if page < 2 || page > file.count || page == file.locked || self.has(page) {
            return Err(Stop::Unfit);
        }
        self.bits[page as usize / 64] |= 1 << (page % 64);
        self.trunks[(page / self.range) as usize] = Trunk::Changed;
        self.count += 1;
        self.lowest = self.lowest.min(page);
        Ok(())
    }

    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// Whether `page` is free. Any number is accepted, because a damaged tree may refer to a page beyond the end of the
    /// file.
    pub(crate) fn has(&self, page: u32) -> bool {
        self.bits.get(page as usize / 64).is_some_and(|bits| bits >> (page % 64) & 1 == 1)
    }

    /// Returns the first free page from `page` on.
    fn next(&self, page: u32) -> Option<u32> {
        let word = page as usize / 64;
        let bit = page % 64;
        let rest = self.bits[word] >> bit << bit;
        let rest = std::iter::once(rest).chain(self.bits[word + 1..].iter().copied());
        (word as u32..).zip(rest).find(|(_, bits)| *bits != 0).map(|(word, bits)| word * 64 + bits.trailing_zeros())
    }

    /// Returns the free pages in `range`, in ascending order.
    fn all(&self, range: Range<u32>) -> impl Iterator<Item = u32> {
        // This doesn't use `next`, which might scan far beyond the range before it finds a free page.
        let words = (range.start / 64..range.end.div_ceil(64)).filter(move |word| self.bits[*word as usize] != 0);
        let pages = words.flat_map(|word| (0..64).map(move |bit| word * 64 + bit));
        pages.filter(move |page| range.contains(page) && self.has(*page))
    }
}
