//! A set of page numbers, with a bit for each page.

/// A set of page numbers. It takes 32 KiB for each GiB of a database with the usual page size.
#[derive(Clone, Debug, Default)]
pub struct PageSet(Vec<u64>);

impl PageSet {
    /// Adds `page`. Returns true if it wasn't in the set before.
    pub fn insert(&mut self, page: u32) -> bool {
        let word = page as usize / 64;
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        let is_new = !self.contains(page);
        self.0[word] |= 1 << (page % 64);
        is_new
    }

    pub fn remove(&mut self, page: u32) {
        if let Some(word) = self.0.get_mut(page as usize / 64) {
            *word &= !(1 << (page % 64));
        }
    }

    pub fn contains(&self, page: u32) -> bool {
        self.0.get(page as usize / 64).is_some_and(|word| word >> (page % 64) & 1 == 1)
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    /// Returns the lowest page that is at least `page`.
    pub fn next_from(&self, page: u32) -> Option<u32> {
        let first = page as usize / 64;
        let words = self.0.iter().enumerate().skip(first);
        let mut words =
            words.map(|(at, word)| (at, if at == first { word & (u64::MAX << (page % 64)) } else { *word }));
        words.find(|(_, word)| *word != 0).map(|(at, word)| at as u32 * 64 + word.trailing_zeros())
    }

    /// Returns the pages in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u32> {
        std::iter::successors(self.next_from(0), |page| self.next_from(page.checked_add(1)?))
    }
}

impl Extend<u32> for PageSet {
    fn extend<I: IntoIterator<Item = u32>>(&mut self, pages: I) {
        pages.into_iter().for_each(|page| _ = self.insert(page));
    }
}

impl FromIterator<u32> for PageSet {
    fn from_iter<I: IntoIterator<Item = u32>>(pages: I) -> Self {
        let mut set = Self::default();
        set.extend(pages);
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_is_a_set(changes in prop::collection::vec((any::<bool>(), 0..300_u32), 0..200)) {
            let mut set = PageSet::default();
            let mut model = BTreeSet::new();
            for (inserts, page) in changes {
                if inserts {
                    prop_assert_eq!(set.insert(page), model.insert(page));
                } else {
                    set.remove(page);
                    model.remove(&page);
                }
                prop_assert_eq!(set.next_from(page), model.range(page..).next().copied());
            }
            prop_assert_eq!((set.len(), set.is_empty()), (model.len(), model.is_empty()));
            prop_assert!(set.iter().eq(model));
        }
    }
}
