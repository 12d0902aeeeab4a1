//! Finds out, in constant memory, whether a column writes one number in two ways, such as the versions 1.1 and 1.10.

use std::collections::BTreeMap;

/// The number of decimals with which the fractions of a column are written.
#[derive(Clone, Debug, Default)]
pub(super) struct Spellings {
    /// By the bits of each number, as far as there is room.
    of_numbers: BTreeMap<u64, usize>,
    /// By the number of decimals without the zeros at their end.
    of_precisions: BTreeMap<usize, usize>,
    has_collision: bool,
    has_forgotten: bool,
    /// Whether two numbers of the same precision differ in their zeros, as 7.5 and 49.90 do. Only then can any collide.
    is_uneven: bool,
}

impl Spellings {
    /// Notes a number that is written with these `decimals`. At most `room` numbers are remembered.
    pub(super) fn add(&mut self, number: f64, decimals: &str, room: usize) {
        let length = decimals.len();
        if length == 0 {
            return;
        }
        self.is_uneven |= *self.of_precisions.entry(decimals.trim_end_matches('0').len()).or_insert(length) != length;
        if !self.has_forgotten {
            self.has_collision |= *self.of_numbers.entry(number.to_bits()).or_insert(length) != length;
            self.has_forgotten = self.of_numbers.len() > room;
        }
    }

    /// False only if no number is written in two ways.
    pub(super) fn may_collide(&self) -> bool {
        self.has_collision || (self.has_forgotten && self.is_uneven)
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
        assert!(!may_collide("2.25 3.50 4.00 5.25 1.10"));
        assert!(!may_collide("2.25 3.5 4.0 5.25 1.1"));
    }
}
