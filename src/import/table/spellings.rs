//! Finds out, in constant memory, whether a column writes one number in two ways, such as the versions 1.1 and 1.10.

use std::collections::BTreeMap;

/// The number of decimals with which the fractions of a column are written.
#[derive(Clone, Debug, Default)]
pub(super) struct Spellings {
    /// By the bits of each number, as far as there is room.
    of_numbers: BTreeMap<u64, usize>,
    /// The other numbers, by their number of decimals without the zeros at the end. Two of them can only collide if
    /// they have that in common and differ in their zeros, as 7.5 and 49.90 do.
    of_precisions: BTreeMap<usize, usize>,
    may_collide: bool,
}

impl Spellings {
    /// Notes a number that is written with these `decimals`. At most `room` numbers are remembered.
    pub(super) fn add(&mut self, number: f64, decimals: &str, room: usize) {
        let length = decimals.len();
        if length == 0 {
            return;
        }
        let has_room = self.of_precisions.is_empty() && self.of_numbers.len() < room;
        let first = if has_room || self.of_numbers.contains_key(&number.to_bits()) {
            self.of_numbers.entry(number.to_bits()).or_insert(length)
        } else {
            self.of_precisions.entry(decimals.trim_end_matches('0').len()).or_insert(length)
        };
        self.may_collide |= *first != length;
    }

    /// False only if no number is written in two ways.
    pub(super) fn may_collide(&self) -> bool {
        self.may_collide
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn may_collide(values: &str) -> bool {
        let mut spellings = Spellings::default();
        for value in values.split(' ') {
            spellings.add(value.parse().unwrap(), value.split_once('.').unwrap().1, 3);
        }
        spellings.may_collide()
    }

    #[test]
    fn no_collision_is_missed_among_more_numbers_than_are_remembered() {
        assert!(may_collide("1.1 1.10"));
        assert!(!may_collide("49.90 7.5 49.90"));
        assert!(may_collide("2.25 3.25 4.25 5.25 1.1 1.10"));
        assert!(may_collide("1.1 2.25 3.25 4.25 5.25 1.10"));
        assert!(!may_collide("0.5 2.50 3.50 4.50 5.50 0.5"));
        assert!(!may_collide("2.25 3.50 4.00 5.25 1.10"));
        assert!(!may_collide("2.25 3.5 4.0 5.25 1.1"));
    }
}
