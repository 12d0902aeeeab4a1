//! Which writes have been undone. This is replicated state, so that any leader refuses to undo a write twice: the second
//! undo would revert what others have written since the first.

use std::sync::Arc;

use prost::Message;

use super::ids::TimelineId;
use super::types::proto::AppliedUndo;
use rqlite_db::command::Outline;
use rqlite_db::command::undone::{Undone, WriteNumber};

/// The room for undos, which is enough for about 300. Of older ones, only the span of their writes is kept.
const BYTES_MAX: usize = 16 << 10;

/// The index of an [`AppliedUndo`] that stands for older undos. Each write in its span may have been undone.
pub const FORGOTTEN: u64 = 0;

/// The last undos of writes, the oldest first.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Undos(pub(crate) Arc<[AppliedUndo]>);

impl Undos {
    /// Records that the entry at `index` of `timeline` has done what `outline` says.
    pub(crate) fn note(&mut self, timeline: &TimelineId, index: u64, Outline { undone, is_complete, .. }: Outline) {
        if Undone::parse(&undone).is_none() {
            return;
        }
        let mut undos = self.0.to_vec();
        undos.push(AppliedUndo { index, undone, is_complete, timeline: timeline.to_string() });
        while undos.iter().map(Message::encoded_len).sum::<usize>() > BYTES_MAX
            && let Some(oldest) = undos[..undos.len() - 1].iter().position(|undo| undo.index != FORGOTTEN)
        {
            let oldest = undos.remove(oldest);
            forget(&mut undos, oldest);
        }
        self.0 = undos.into();
    }

    /// Returns the undo that has dealt with all of `writes`, wholly or in part, unless it has itself been undone.
    pub fn of(&self, writes: &Undone) -> Option<&AppliedUndo> {
        let writes = self.in_own_log(writes.clone());
        self.in_effect().into_iter().find(|(_, undone)| undone.covers(&writes)).map(|(undo, _)| undo)
    }

    /// Returns the writes of `timeline` that are undone without a rest. `None` means the cluster's own log.
    pub fn reverted(&self, timeline: Option<&str>) -> Vec<Undone> {
        let timeline = timeline.filter(|name| !self.has_had(name));
        let complete = self.in_effect().into_iter().filter(|(undo, _)| undo.is_complete).map(|(_, undone)| undone);
        let mut reverted = Vec::from_iter(complete.filter(|undone| undone.writes.timeline.as_deref() == timeline));
        reverted.iter_mut().for_each(|undone| undone.writes.timeline = None);
        reverted
    }

    /// Returns the undos that haven't been undone themselves, the newest first, each with what it has undone.
    fn in_effect(&self) -> Vec<(&AppliedUndo, Undone)> {
        let mut found: Vec<(&AppliedUndo, Undone)> = Vec::new();
        for undo in self.0.iter().rev() {
            let own = Undone::entry(undo.index);
            if undo.index == FORGOTTEN || !found.iter().any(|(_, later)| later.writes.covers(&own.writes)) {
                found.extend(Undone::parse(&undo.undone).map(|undone| (undo, self.in_own_log(undone))));
            }
        }
        found
    }

    fn has_had(&self, timeline: &str) -> bool {
        self.0.iter().any(|undo| undo.timeline == timeline)
    }

    /// Drops the name of a timeline that this log has had. Clients name a write with it once that timeline has ended.
    fn in_own_log(&self, mut undone: Undone) -> Undone {
        undone.writes.timeline.take_if(|name| self.has_had(name));
        undone
    }
}

/// Widens the span of the forgotten writes in `undos` by those of `undo`. Each timeline has a span of its own.
fn forget(undos: &mut Vec<AppliedUndo>, undo: AppliedUndo) {
    let writes_of = |undo: &AppliedUndo| Undone::parse(&undo.undone).expect("only undos of writes are noted").writes;
    let mut span = writes_of(&undo);
    let is_alike = |other: &AppliedUndo| {
        other.index == FORGOTTEN && other.timeline == undo.timeline && writes_of(other).timeline == span.timeline
    };
    let other = undos.iter().position(is_alike).map_or(span.clone(), |at| writes_of(&undos.remove(at)));
    span.first = WriteNumber { index: span.first.index.min(other.first.index), request: None };
    span.last = WriteNumber { index: span.last.index.max(other.last.index), request: None };
    undos.insert(0, AppliedUndo { index: FORGOTTEN, undone: format!("write={span}"), is_complete: false, ..undo });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undo_counts_until_it_is_undone_whatever_its_timeline_is_called() {
        let mut undos = Undos::default();
        let outline = |write: &str| Outline { undone: format!("write={write}"), ..Outline::default() };
        let found = |undos: &Undos, write| undos.of(&Undone::parse(&outline(write).undone)?).map(|undo| undo.index);
        undos.note(&"a".into(), 9, outline("4..6"));
        assert_eq!(["5", "a/5", "b/5", "7"].map(|write| found(&undos, write)), [Some(9), Some(9), None, None]);
        undos.note(&"c".into(), 12, outline("a/9"));
        assert_eq!(["5", "9"].map(|write| found(&undos, write)), [None, Some(12)]);
        (1_000..2_000).for_each(|write| undos.note(&"c".into(), write + 1_000, outline(&write.to_string())));
        assert_eq!(["999", "1000", "1999"].map(|write| found(&undos, write)), [None, Some(FORGOTTEN), Some(2_999)]);
        assert!((300..1_500).contains(&undos.0.len()), "{}", undos.0.len());
    }
}
