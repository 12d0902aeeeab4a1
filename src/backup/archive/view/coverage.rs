//! Works out which recovery points of a timeline can be restored. A recovery point needs a readable base backup, and
//! all segments from there to the point.

use super::spans::Extent;
use crate::access::unpack::Error;

/// What is known of a base backup, and of the log from there to the next one.
pub(crate) struct SpanFacts {
    pub index: u64,
    /// Why the base backup can't be read.
    pub fault: Option<Error>,
    pub extent: Extent,
}

#[derive(Default)]
pub(crate) struct Coverage {
    /// The runs of recovery points without a gap, oldest first, each with the index of its first base backup.
    pub stretches: Vec<(u64, Extent)>,
    /// The faults of base backups with which a stretch would have begun.
    pub unreadable: Vec<Error>,
    /// The other faults. A restore begins with an older base backup instead, which only takes longer.
    pub passed_over: Vec<Error>,
}

impl Coverage {
    /// Whether the log doesn't lead up to the next span.
    pub(crate) fn needs_base(&self) -> bool {
        self.stretches.last().is_none_or(|(_, stretch)| stretch.gap.is_some())
    }

    /// Whether the next span begins with a load, so that no older base backup can replace its own.
    pub(crate) fn is_at_load(&self) -> bool {
        self.stretches.last().is_some_and(|(_, stretch)| stretch.ends_at_load)
    }

    /// Adds the next span.
    pub(crate) fn add(&mut self, SpanFacts { index, fault, extent }: SpanFacts) {
        match (self.needs_base(), fault) {
            (true, Some(fault)) => self.unreadable.push(fault),
            (true, None) => self.stretches.push((index, extent)),
            (false, fault @ Some(_)) if self.is_at_load() => {
                self.stretches.last_mut().expect("a stretch leads here").1.gap = fault
            }
            (false, fault) => {
                self.passed_over.extend(fault);
                let (_, stretch) = self.stretches.last_mut().expect("a stretch leads here");
                *stretch = Extent { last: extent.last.or(stretch.last), ..extent };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::timelines::LastEntry;

    #[test]
    fn a_lost_base_backup_costs_recovery_points_only_after_a_gap() {
        let mut coverage = Coverage::default();
        for (index, is_lost, last) in
            [(10, false, 20), (20, true, 30), (30, false, 34), (40, true, 50), (50, false, 60)]
        {
            let error = || Error::Damaged(index.to_string());
            let gap = (last < index + 10).then(error);
            let extent = Extent::new(Some(LastEntry { term: 1, index: last, time: Default::default() }), gap);
            coverage.add(SpanFacts { index, fault: is_lost.then(error), extent });
        }
        let stretches = coverage.stretches.iter().map(|(first, extent)| (*first, extent.last.unwrap().index));
        assert_eq!(Vec::from_iter(stretches), [(10, 34), (50, 60)]);
        let texts = [coverage.passed_over, coverage.unreadable]
            .map(|errors| String::from_iter(errors.iter().map(Error::to_string)));
        assert_eq!(texts, ["20", "40"]);
    }
}
